//! Lets messages that are bound to one receiver overdraw the credit of its lane.

use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Semaphore;

/// The state for messages that only this lane's receiver may get, and that may be accepted ahead of the lane's credit.
#[derive(Debug)]
pub(crate) struct Ahead {
    /// Its single permit belongs to the next such message, so they are accepted in FIFO order.
    pub(crate) next: Semaphore,
    /// How many senders that wait for any receiver had been served when the last message went ahead. 0: none did.
    pub(crate) line_served: AtomicU64,
    /// One more than the number of the last broadcast that entered the lane, or 0 if there was none. It is changed
    /// under the lock of the router's state.
    pub(crate) next_copy: AtomicU64,
    /// The receiver may have missed the last broadcast. Changed under the same lock.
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
