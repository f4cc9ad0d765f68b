//! The gate that stops a router from accepting new messages, when it is closed or its memory budget is exhausted.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use super::selection::Unassigned;

const OPEN: u8 = 0;
/// Jobs that are waiting for their key, or for a retry, have exhausted the memory budget.
const FULL: u8 = 1;
/// The router is closed. The gate never leaves this state.
const CLOSED: u8 = 2;

/// Whether a router accepts new messages. It is read for every message.
#[derive(Debug, Default)]
pub(super) struct Gate(AtomicU8);

impl Gate {
    /// Refuses all messages from now on.
    pub(super) fn close(&self) {
        self.0.store(CLOSED, SeqCst);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.load(SeqCst) == CLOSED
    }

    /// Whether messages must wait until there is memory.
    pub(super) fn is_full(&self) -> bool {
        self.0.load(SeqCst) == FULL
    }

    /// Makes messages wait for memory, unless the gate is closed.
    pub(super) fn set_full(&self) {
        let _was_open = self.0.compare_exchange(OPEN, FULL, SeqCst, SeqCst);
    }

    /// Ends the wait for memory. Returns whether the gate was full, so that the caller must wake waiting senders.
    #[must_use]
    pub(super) fn clear_full(&self) -> bool {
        self.0.compare_exchange(FULL, OPEN, SeqCst, SeqCst).is_ok()
    }

    /// Whether a message may be accepted now, or else why not.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Unassigned> {
        match self.0.load(SeqCst) {
            OPEN => Ok(()),
            FULL => Err(Unassigned::Full),
            _ => Err(Unassigned::Closed),
        }
    }
}
