//! The gate that stops a router from accepting new messages, when it is closed or its memory budget is exhausted.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use super::selection::Unassigned;

const OPEN: u8 = 0;
/// Jobs that are waiting for their key, or for a retry, have exhausted the memory budget.
const FULL: u8 = 1;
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

    /// Sets whether messages must wait for memory. Returns whether they need not any more.
    pub(super) fn set_full(&self, is_full: bool) -> bool {
        let (from, to) = if is_full { (OPEN, FULL) } else { (FULL, OPEN) };
        self.0.compare_exchange(from, to, SeqCst, SeqCst).is_ok() && !is_full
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
