//! Reports what a receiver has missed. A flood takes few lines, and they still count all of it.

use std::time::Duration;

use dchan_core::internal::counted;
use tokio::time::Instant;
use tracing::warn;

use crate::log::TARGET;

/// Counts missed messages or gaps, and logs their number now and then. The rest is logged when this is dropped.
#[derive(Debug)]
pub(crate) struct MissedReport {
    kind: Missed,
    unreported: u64,
    /// The earliest time for the next report. `None` before the first.
    next_report: Option<Instant>,
}

/// What a [`MissedReport`] counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Missed {
    /// The messages that a tap or a receiver of broadcasts has skipped.
    Messages,
    /// The places where an unknown number of messages may be missing.
    Gaps { causes: &'static str },
}

impl MissedReport {
    pub(crate) fn new(kind: Missed) -> Self {
        Self { kind, unreported: 0, next_report: None }
    }

    /// Adds to the count, and logs all that is unreported if a report is due. Adding 0 only does the latter.
    pub(crate) fn add(&mut self, missed: u64) {
        self.unreported = self.unreported.saturating_add(missed);

        let now = Instant::now();
        if self.has_unreported() && self.next_report.is_none_or(|next| next <= now) {
            self.report();
            self.next_report = Some(now + self.kind.report_interval());
        }
    }

    pub(crate) fn has_unreported(&self) -> bool {
        self.unreported > 0
    }

    fn report(&mut self) {
        let count = std::mem::take(&mut self.unreported);
        match self.kind {
            Missed::Messages => {
                let messages = counted(count, "message");
                warn!(target: TARGET, "missed {messages}: the output was too slow, or this node was unreachable");
            }
            Missed::Gaps { causes } => {
                let gaps = if count == 1 {
                    "a gap".into()
                } else {
                    format!("{count} gaps")
                };
                warn!(target: TARGET, "{gaps}, in which messages may be missing: {causes}");
            }
        }
    }
}

impl Drop for MissedReport {
    fn drop(&mut self) {
        if self.has_unreported() {
            self.report();
        }
    }
}

impl Missed {
    /// Returns the minimum time between two reports.
    fn report_interval(self) -> Duration {
        match self {
            // That makes five per minute, like other warnings.
            Self::Messages => Duration::from_secs(12),
            // A script may reload its state at each gap, so it must learn of one soon. But an output that stays too slow
            // has a gap after each message.
            Self::Gaps { .. } => Duration::from_secs(1),
        }
    }
}
