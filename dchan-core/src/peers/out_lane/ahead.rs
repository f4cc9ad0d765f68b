//! Lets messages that are bound to one receiver overdraw the credit of its lane.
//!
//! Such a message, for example one with a key, cannot go to another lane that has credit. It is accepted
//! *ahead* of the credit, and waits in the lane. Messages for any receiver wait in the router's *line* instead.

use std::sync::atomic::{AtomicBool, AtomicU64};

/// The state for messages that only this lane's receiver may get, and that may be accepted ahead of the lane's credit.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    /// How many senders the line had served when the last message went ahead, or 0 if none has gone ahead. While
    /// senders wait in line, the next one goes only after that count has changed, so that neither kind of message
    /// starves the other.
    pub(crate) line_served: AtomicU64,
    /// One more than the number of the last broadcast that entered the lane, or 0 if there was none. It is changed
    /// under the lock of the router's state.
    pub(crate) next_copy: AtomicU64,
    /// The receiver may have missed the last broadcast. It is changed under the lock of the router's state too.
    pub(crate) has_missed: AtomicBool,
}
