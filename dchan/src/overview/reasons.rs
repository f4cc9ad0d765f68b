//! Merges the failed jobs of all nodes with a queue into rows, and notes in each row what it has counted.

use std::{collections::BTreeMap, fmt};

use dchan_report::internal::{QueueReport, ReasonCounter};

use super::{JobRow, ReasonRow};

/// What one queue has contributed to a row. [`ReasonRow::cursor`] has a line for each share.
pub(super) struct Share<'a> {
    /// The address of the node that has reported the jobs.
    pub(super) node: &'a str,
    pub(super) is_replicated: bool,
    pub(super) count: usize,
    /// See [`QueueReport::failed_until`].
    pub(super) until: Option<u64>,
}

/// Returns the failed jobs by reason, the most frequent first. Each queue comes with the address of its node.
pub(super) fn rows(queues: &[(&str, &QueueReport)]) -> Vec<ReasonRow> {
    // The nodes have limited their reports already.
    let mut counter = ReasonCounter::new(usize::MAX, usize::MAX);
    for (queue, (_, report)) in queues.iter().enumerate() {
        for (index, failed) in report.failed.iter().enumerate() {
            counter.add(&failed.reason, failed.count, [(queue, index)]);
        }
    }

    let mut rows = Vec::new();
    for group in counter.into_rows(usize::MAX) {
        let mut jobs = Vec::new();
        let mut shares = BTreeMap::new();
        for (queue, index) in group.members {
            let (node, report) = queues[queue];
            let failed = &report.failed[index];
            for job in &failed.jobs {
                jobs.push(JobRow::new(job.id, job.text.clone(), job.attempts, job.age));
            }

            let share = shares.entry(queue).or_insert(Share {
                node,
                is_replicated: report.is_replicated,
                count: 0,
                until: report.failed_until,
            });
            share.count = share.count.saturating_add(failed.count);
        }

        let lines: Vec<_> = shares.values().map(Share::to_string).collect();
        rows.push(ReasonRow {
            reason: group.reason,
            count: group.count,
            jobs,
            cursor: lines.join("\n"),
        });
    }
    rows
}

#[cfg(feature = "queue")]
impl<'a> Share<'a> {
    /// Reads a line of a cursor.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.splitn(4, ' ');
        let count = fields.next()?.parse().ok()?;
        let until = match fields.next()? {
            "-" => None,
            until => Some(until.parse().ok()?),
        };
        let is_replicated = fields.next()?.parse().ok()?;
        Some(Self { node: fields.next()?, is_replicated, count, until })
    }
}

impl fmt::Display for Share<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, is_replicated, count, until } = self;
        match until {
            Some(until) => write!(f, "{count} {until} {is_replicated} {node}"),
            None => write!(f, "{count} - {is_replicated} {node}"),
        }
    }
}
