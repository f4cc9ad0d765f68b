//! Builds the rows of a queue's failed jobs, and notes in each row what it has counted.

use std::fmt;

use dchan_report::internal::QueueReport;

use super::{JobRow, ReasonRow};

/// What a row has counted. [`ReasonRow::cursor`] has it as text.
pub(super) struct Cursor {
    pub(super) count: usize,
    /// See [`QueueReport::failed_until`].
    pub(super) until: u64,
}

/// Returns the failed jobs by reason, the most frequent first.
pub(super) fn rows(queue: &QueueReport) -> Vec<ReasonRow> {
    let mut rows = Vec::new();
    for failed in &queue.failed {
        let mut jobs = Vec::new();
        for job in &failed.jobs {
            let mut row = JobRow::new(job.id, job.text.clone(), job.attempts, job.age);
            row.cause = job.cause;
            jobs.push(row);
        }

        let cursor = Cursor { count: failed.count, until: queue.failed_until };
        rows.push(ReasonRow {
            reason: failed.reason.clone(),
            count: failed.count,
            jobs,
            cursor: cursor.to_string(),
        });
    }
    rows
}

#[cfg(feature = "queue")]
impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (count, until) = text.split_once(' ')?;
        Some(Self { count: count.parse().ok()?, until: until.parse().ok()? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.count, self.until)
    }
}
