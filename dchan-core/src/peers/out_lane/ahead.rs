use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Semaphore;

/// Messages that only one receiver may get, and that go ahead of the credit of its lane.
#[derive(Debug)]
pub(crate) struct Ahead {
    /// Its one permit belongs to the next of them. They go in the order in which they came.
    pub(crate) next: Semaphore,
    /// How many senders that wait for any receiver had been served when the last message went ahead. 0: none did.
    pub(crate) line_served: AtomicU64,
    /// The number of the broadcast after the last one that has gone into the lane. 0: none did. Changed under the lock of
    /// the router's state.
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
