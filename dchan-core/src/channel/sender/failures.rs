//! Tracks which delivery failures a sender has already reported.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::lane::Ledger;

/// The counts of unknown and dropped messages at the time of the last report.
pub(super) struct FailureCursor {
    unknown: AtomicU64,
    dropped: AtomicU64,
}

impl FailureCursor {
    /// Starts at the current counts, so that a sender reports only failures from now on.
    pub(super) fn of(ledger: &Ledger) -> Self {
        Self { unknown: ledger.unknown.into(), dropped: ledger.dropped.for_senders().into() }
    }

    /// Returns by how much the counts of unknown and dropped messages have grown since the last report, and marks these
    /// failures as reported.
    pub(super) fn take_new(&self, ledger: &Ledger) -> (u64, u64) {
        let more = |seen: &AtomicU64, now| now - seen.fetch_max(now, Ordering::Relaxed).min(now);
        (more(&self.unknown, ledger.unknown), more(&self.dropped, ledger.dropped.for_senders()))
    }
}

impl Clone for FailureCursor {
    fn clone(&self) -> Self {
        let copy = |count: &AtomicU64| count.load(Ordering::Relaxed).into();
        Self { unknown: copy(&self.unknown), dropped: copy(&self.dropped) }
    }
}
