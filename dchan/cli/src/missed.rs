//! Reports how many messages a tap or a receiver of broadcasts has skipped.

use std::time::Duration;

use dchan_core::internal::counted;
use tokio::time::Instant;
use tracing::warn;

use crate::log::TARGET;

/// The minimum time between two reports, which makes five per minute like other warnings.
const REPORT_INTERVAL: Duration = Duration::from_secs(12);

/// Counts missed messages, and logs their number now and then. The rest is logged when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct MissedReport {
    unreported: u64,
    /// The earliest time for the next report. `None` before the first.
    next_report: Option<Instant>,
}

impl MissedReport {
    /// Counts missed messages, and logs all unreported ones if a report is due. Adding 0 only does the latter.
    pub(crate) fn add(&mut self, missed: u64) {
        self.unreported = self.unreported.saturating_add(missed);

        let now = Instant::now();
        if self.unreported > 0 && self.next_report.is_none_or(|next| next <= now) {
            self.report();
            self.next_report = Some(now + REPORT_INTERVAL);
        }
    }

    fn report(&mut self) {
        let missed = std::mem::take(&mut self.unreported);
        let messages = counted(missed, "message");
        warn!(target: TARGET, "missed {messages}: the output was too slow, or this node was unreachable");
    }
}

impl Drop for MissedReport {
    fn drop(&mut self) {
        if self.unreported > 0 {
            self.report();
        }
    }
}
