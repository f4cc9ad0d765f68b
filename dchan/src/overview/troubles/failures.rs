//! Detects failing jobs, and decides whether a worker or the jobs are to blame.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::JobId;
use dchan_report::internal::{FailureReport, are_reasons_alike, group_reasons};

use super::{CRITICAL, Trouble, WARNING, count, quoted};
use crate::overview::{ChannelRow, WorkerRow, parts::ChannelParts, units::short};

/// A worker is examined after this many consecutive failures. A failure rate would not do, because the circuit breaker
/// gives such a worker few jobs.
const MANY_FAILURES: u64 = 5;
/// Failures are a problem of a worker, or of all jobs, only if this many different jobs have them.
const MANY_JOBS: usize = 5;
/// A worker with this many consecutive failures is blamed even if healthy workers report the same reason at times.
const LONG_STREAK: u64 = 20;
/// Jobs that wait for a retry are reported from this number on.
const MANY_RETRIES: usize = 10;
/// The number of reasons that a problem quotes.
const MAX_QUOTED_REASONS: usize = 2;

/// A worker with its last failed attempts.
#[derive(Clone, Copy)]
struct Worker<'a> {
    row: &'a WorkerRow,
    /// Empty for a worker of release 0.3.
    failures: &'a [FailureReport],
}

/// `has_unreadable`: jobs that no worker can decode are reported already. They also wait for a retry.
pub(super) fn find(
    row: &ChannelRow,
    parts: Option<&ChannelParts<'_>>,
    has_unreadable: bool,
) -> Vec<Trouble> {
    let (failing, others): (Vec<_>, Vec<_>) =
        workers(row, parts).into_iter().partition(|worker| worker.is_failing());
    let critical = blame(row, &failing, &others);
    if !critical.is_empty() {
        return critical;
    }
    let retried = retried(row, parts).filter(|_| !has_unreadable);
    retried
        .or_else(|| bad_jobs(row, &failing))
        .into_iter()
        .chain(failed(row))
        .collect()
}

/// Pairs the rows of workers with their reports. The rows are in the order of the reports, after a stable sort by node.
fn workers<'a>(row: &'a ChannelRow, parts: Option<&ChannelParts<'a>>) -> Vec<Worker<'a>> {
    let mut reports = parts.map(|parts| parts.workers.clone()).unwrap_or_default();
    reports.retain(|(_, report)| report.places > 0);
    reports.sort_by_key(|(node, _)| *node);
    let mut failures = reports.into_iter().map(|(_, report)| &report.failures[..]);
    let rows = row.workers.iter().filter(|worker| worker.places > 0);
    rows.map(|row| Worker { row, failures: failures.next().unwrap_or_default() })
        .collect()
}

/// If many jobs fail and no worker succeeds, the cause is something that all jobs need. If others succeed, a worker is
/// to blame for the jobs that do not fail there, too.
fn blame(row: &ChannelRow, failing: &[Worker<'_>], others: &[Worker<'_>]) -> Vec<Trouble> {
    let all = || failing.iter().chain(others).copied();
    if !all().any(Worker::succeeds) {
        let are_many = different_jobs(failing, |_| true) >= MANY_JOBS;
        return are_many.then(|| all_fail(row, failing)).into_iter().collect();
    }
    let mut nodes = BTreeMap::<&str, Vec<Worker<'_>>>::new();
    for worker in failing {
        let is_other = |other: &Worker<'_>| !std::ptr::eq(other.row, worker.row);
        let healthy: Vec<_> = all().filter(|other| is_other(other) && other.succeeds()).collect();
        let is_own = |failure: &FailureReport| worker.is_to_blame(failure, &healthy);
        if !healthy.is_empty() && different_jobs(&[*worker], is_own) >= MANY_JOBS {
            nodes.entry(&worker.row.node).or_default().push(*worker);
        }
    }
    nodes
        .into_iter()
        .map(|(node, workers)| worker_fails(row, node, &workers))
        .collect()
}

/// Counts the jobs among the consecutive failures of these workers. A failure of an unknown job counts as another job.
fn different_jobs(workers: &[Worker<'_>], counts: impl Fn(&FailureReport) -> bool) -> usize {
    let failures = workers.iter().flat_map(|worker| worker.streak()).filter(|one| counts(one));
    let jobs: Vec<_> = failures.map(|failure| failure.job).collect();
    let known: BTreeSet<JobId> = jobs.iter().flatten().copied().collect();
    let unreported = workers.iter().filter(|worker| worker.failures.is_empty()).count() * MANY_JOBS;
    known.len() + jobs.iter().filter(|job| job.is_none()).count() + unreported
}

impl<'a> Worker<'a> {
    fn is_failing(self) -> bool {
        self.row.fails > 0.0 && self.row.fails_in_row >= MANY_FAILURES
    }

    /// Whether it has completed a job within about a minute.
    fn succeeds(self) -> bool {
        self.row.done >= 0.5
    }

    /// The reported failures since its last completed job.
    fn streak(self) -> impl Iterator<Item = &'a FailureReport> {
        self.failures.iter().filter(|failure| failure.reason.is_some())
    }

    fn is_to_blame(self, failure: &FailureReport, healthy: &[Worker<'_>]) -> bool {
        let reason = failure.reason.as_deref().unwrap_or_default();
        let shares = |other: &Worker<'_>| {
            let has_job = other.failures.iter().any(|it| it.job.is_some() && it.job == failure.job);
            let has_reason = other.row.fails > 0.0 && are_reasons_alike(&other.row.reason, reason);
            has_job || has_reason && self.row.fails_in_row < LONG_STREAK
        };
        !failure.is_deliberate && !healthy.iter().any(shares)
    }
}

fn all_fail(row: &ChannelRow, failing: &[Worker<'_>]) -> Trouble {
    Trouble::new(CRITICAL, "all-fail", format!("all jobs of {} are failing", row.name))
        .on("channel", &row.name)
        .cells(&["failed", "later", "fails"])
        .why(in_a_row(failing) + &used_up(row))
        .todo(format!("Fix the reported error{}.", then_retry(row)))
}

fn worker_fails(row: &ChannelRow, node: &str, workers: &[Worker<'_>]) -> Trouble {
    Trouble::new(CRITICAL, "worker-fails", format!("{node} fails every job of {}", row.name))
        .on("channel", &row.name)
        .on("node", node)
        .cells(&["failed", "later", "fails"])
        .why(format!("Other workers succeed. {}{}", in_a_row(workers), used_up(row)))
        .todo(format!("Fix or restart that worker{}.", then_retry(row)))
}

/// Reports repeated failures for which no worker is to blame, as long as there are jobs to retry.
fn bad_jobs(row: &ChannelRow, failing: &[Worker<'_>]) -> Option<Trouble> {
    let has_jobs = row.waiting > 0 || row.later > Some(0) || row.running > Some(0);
    if failing.is_empty() || !has_jobs {
        return None;
    }
    let todo = if row.queue {
        format!("Inspect the jobs with `dchan jobs {}`.", row.name)
    } else {
        "Check the jobs, and fix the reported error.".into()
    };
    let trouble =
        Trouble::new(WARNING, "jobs-fail", format!("some jobs of {} keep failing", row.name));
    Some(
        trouble
            .on("channel", &row.name)
            .cells(&["later", "fails"])
            .why(in_a_row(failing))
            .todo(todo),
    )
}

/// Describes the consecutive failures of workers, as sentences.
fn in_a_row(workers: &[Worker<'_>]) -> String {
    let mut reasons = Vec::new();
    for worker in workers {
        reasons.extend(worker.streak().filter_map(|one| Some((one.reason.as_deref()?, 1, ()))));
        if worker.failures.is_empty() {
            // Release 0.3 tells only the last reason.
            reasons.push((&worker.row.reason, worker.row.fails_in_row as usize, ()));
        }
    }
    let groups: Vec<_> =
        group_reasons(reasons).into_iter().map(|one| (one.reason, one.count)).collect();
    let known = groups.iter().map(|(_, count)| *count).fold(0, usize::saturating_add);
    let fails = workers
        .iter()
        .map(|worker| worker.row.fails_in_row)
        .fold(0, u64::saturating_add);
    let last = if (known as u64) < fails {
        format!(". The last {known}")
    } else {
        String::new()
    };
    format!("{} failures in a row{last}: {}.", short(fails as f64), by_reason(&groups, known))
}

/// Quotes the most frequent reasons of `all` failures, each with its own count unless it is the only one.
fn by_reason(groups: &[(String, usize)], all: usize) -> String {
    if let [(reason, count)] = groups
        && *count >= all
    {
        return quoted(reason);
    }
    let (mut parts, mut rest) = (Vec::new(), all);
    for (reason, count) in groups.iter().take(MAX_QUOTED_REASONS) {
        parts.push(format!("{} with {}", short(*count as f64), quoted(reason)));
        rest = rest.saturating_sub(*count);
    }
    if rest > 0 && !parts.is_empty() {
        parts.push(format!("and {} more", short(rest as f64)));
    }
    parts.join(", ")
}

/// The end of the advice if there are failed jobs to retry. Only a queue keeps them.
fn then_retry(row: &ChannelRow) -> &'static str {
    if row.queue && row.failed > 0 {
        ", then retry the failed jobs"
    } else {
        ""
    }
}

fn used_up(row: &ChannelRow) -> String {
    match row.failed {
        0 => String::new(),
        1 => " 1 job has exhausted its attempts.".into(),
        failed => format!(" {} jobs have exhausted their attempts.", short(failed as f64)),
    }
}

fn failed(row: &ChannelRow) -> Option<Trouble> {
    let verb = if row.failed == 1 {
        "has exhausted its"
    } else {
        "have exhausted their"
    };
    let what = format!("{} of {} {verb} attempts", count(row.failed, "job"), row.name);
    let trouble = Trouble::new(WARNING, "failed", what)
        .on("channel", &row.name)
        .cells(&["failed"]);
    let trouble = if row.queue {
        let groups: Vec<_> =
            row.reasons.iter().map(|one| (one.reason.clone(), one.count)).collect();
        trouble
            .why(by_reason(&groups, row.failed as usize))
            .todo(format!("Inspect and retry them with `dchan jobs {}`.", row.name))
    } else {
        trouble
            .why("Their senders stopped retrying them within the last hour.")
            .todo("Check the sender's log or its dead-letter channel.")
    };
    (row.failed > 0).then_some(trouble)
}

fn retried(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let retried = parts?.queues.iter().filter_map(|(_, queue)| queue.retried.as_ref());
    let most = group_reasons(retried.map(|(reason, jobs)| (&**reason, *jobs, ())))
        .into_iter()
        .next()?;
    let jobs = count(most.count as u64, "job");
    let what = format!("{jobs} of {} are waiting for a retry", row.name);
    let trouble = Trouble::new(WARNING, "later", what)
        .on("channel", &row.name)
        .cells(&["later"])
        .why(quoted(&most.reason))
        .todo("Fix the reported error. The jobs stay in the queue and are retried.");
    (most.count >= MANY_RETRIES).then_some(trouble)
}
