//! Tracks which delivery failures a sender has already reported.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{channel::FlushError, lane::Ledger};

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

    /// Returns the failures since the last report, if there are any, and marks them as reported.
    pub(super) fn take_new(&self, ledger: &Ledger) -> Option<FlushError> {
        let unknown = advance(&self.unknown, ledger.unknown);
        let dropped = advance(&self.dropped, ledger.dropped.for_senders());

        if unknown == 0 && dropped == 0 {
            return None;
        }
        Some(FlushError { unknown, dropped })
    }
}

/// Raises `reported` to `count`, and returns by how much. A concurrent flush may have raised it further already.
fn advance(reported: &AtomicU64, count: u64) -> u64 {
    let before = reported.fetch_max(count, Ordering::Relaxed);
    count.saturating_sub(before)
}

impl Clone for FailureCursor {
    fn clone(&self) -> Self {
        Self {
            unknown: self.unknown.load(Ordering::Relaxed).into(),
            dropped: self.dropped.load(Ordering::Relaxed).into(),
        }
    }
}
