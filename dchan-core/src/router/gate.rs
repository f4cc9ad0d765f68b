//! The gate that stops a router from accepting new messages, when it is closed or its memory budget is exhausted.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use tokio::time::{Duration, Instant};

use super::{Router, State, selection::Unassigned};
use crate::budget::Allowance;

const OPEN: u8 = 0;
/// Jobs that are waiting for their key, or for a retry, have exhausted the memory budget.
const FULL: u8 = 1;
const CLOSED: u8 = 2;

/// How often a full gate checks the budget again. Other channels may release memory without notifying this router.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    fn set_full(&self, is_full: bool) -> bool {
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

impl Router {
    /// Blocks new messages while the job budget is exhausted and this router holds messages without a lane. Each
    /// channel may always hold as much as the minimum allowance of one lane.
    pub(super) fn update_gate(&self, state: &State) {
        let held = state.requeued.held() + state.delayed.held();
        let is_full = held > Allowance::MINIMUM && self.peers.shared.job_budget.is_used_up();
        if self.gate.set_full(is_full) {
            self.wake_first_in_line();
        }
        if is_full {
            self.look_again_at(Instant::now() + RECHECK_INTERVAL);
        }
    }
}
