//! Lets messages that are bound to one receiver overdraw the credit of its lane.

use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Semaphore;

/// The state for messages that only this lane's receiver may get, and that may be accepted ahead of the lane's credit.
#[derive(Debug)]
pub(crate) struct Ahead {
    /// The single permit belongs to the next such message, so that these messages are accepted in FIFO order.
    pub(crate) next: Semaphore,
    /// The router's count of served senders that had waited for any receiver, as of the last message that went ahead,
    /// or 0 if none has. It lets the two kinds of message alternate (protocol rule 33).
    pub(crate) line_served: AtomicU64,
    /// One more than the number of the last broadcast that entered the lane, or 0 if there was none. It is changed
    /// under the lock of the router's state.
    pub(crate) next_copy: AtomicU64,
    /// The receiver may have missed the last broadcast. It is changed under the lock of the router's state too.
    pub(crate) has_missed: AtomicBool,
}

impl Default for Ahead {
    fn default() -> Self {
        Self {
            next: Semaphore::new(1),
            line_served: AtomicU64::new(0),
            next_copy: AtomicU64::new(0),
            has_missed: AtomicBool::new(false),
        }
    }
}
