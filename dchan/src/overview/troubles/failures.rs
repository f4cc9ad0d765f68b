//! Detects failing jobs, and decides whether a worker or the jobs are to blame.
//!
//! A worker's *streak* is its failed attempts since the last job that it completed, and `fails_in_row` is its length.
//! `fails` and `done` count the last minute. A worker is *failing* if it has a streak of `MANY_FAILURES` and has failed
//! within that minute, and *healthy* if it has completed a job in it. It can be both.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::JobId;
use dchan_report::internal::{
    FailureReport, JobCause, QueueReport, are_reasons_alike, group_reasons, reason_matches,
};

use super::{Kind, Trouble, count, jobs_command, quoted};
use crate::overview::{ChannelRow, ReasonRow, WorkerRow, parts::ChannelParts, units::short};

/// A worker is examined after this many consecutive failures. A failure rate would not do, because senders have a
/// circuit breaker, which gives such a worker few jobs.
const MANY_FAILURES: u64 = 5;
/// Failures are a problem of a worker, or of all jobs, only if this many different jobs have them.
const MANY_JOBS: usize = 5;
/// A worker with this many consecutive failures is blamed even if healthy workers report the same reason at times.
const LONG_STREAK: u64 = 20;
/// Jobs that wait for a retry are reported from this number on.
const MANY_RETRIES: usize = 10;
/// The number of reasons that a problem quotes.
const MAX_QUOTED_REASONS: usize = 3;

/// A worker with its last failed attempts.
#[derive(Clone, Copy)]
struct Worker<'a> {
    row: &'a WorkerRow,
    failures: &'a [FailureReport],
}

/// The critical problems of a queue, with the workers whose failures they quote.
struct Blame<'a> {
    troubles: Vec<Trouble>,
    workers: Vec<Worker<'a>>,
}

/// The jobs that wait for a retry after one kind of error.
struct Retries {
    reason: String,
    jobs: usize,
}

/// Returns the problems that failed attempts cause. One stands in for another only if it has the same reasons.
pub(super) fn find(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Vec<Trouble> {
    let (failing, others): (Vec<_>, Vec<_>) =
        workers(row, parts).into_iter().partition(|worker| worker.is_failing());
    let retries = parts.and_then(|parts| Retries::most_frequent(parts.queue?));

    let Some(Blame { mut troubles, workers }) = blame(row, &failing, &others) else {
        return warnings(row, &failing, retries.as_ref());
    };

    let reasons = streak_reasons(&workers);
    let is_other = |reason: &str| !reasons.iter().any(|(own, _)| are_reasons_alike(own, reason));
    if let Some(retries) = retries.filter(|retries| is_other(&retries.reason)) {
        troubles.push(retries.trouble(row));
    }
    if row.reasons.iter().any(|group| is_other(&group.reason)) {
        troubles.extend(failed(row));
    }
    troubles
}

/// Returns the problems of a queue in which neither all jobs fail nor a worker is to blame.
fn warnings(row: &ChannelRow, failing: &[Worker<'_>], retries: Option<&Retries>) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    troubles.extend(retries.map(|retries| retries.trouble(row)));

    let are_streaks_reported = retries.is_some_and(|retries| {
        streak_reasons(failing)
            .iter()
            .all(|(reason, _)| are_reasons_alike(reason, &retries.reason))
    });
    if !are_streaks_reported {
        troubles.extend(bad_jobs(row, failing));
    }

    troubles.extend(failed(row));
    troubles
}

/// Pairs the rows of workers with their reports. The rows are in the order of the reports, after a stable sort by node.
fn workers<'a>(row: &'a ChannelRow, parts: Option<&ChannelParts<'a>>) -> Vec<Worker<'a>> {
    // Plain receivers have rows too, but no slots. Both sides leave out whatever has no slots, so that they match.
    let mut reports = parts.map(|parts| parts.workers.clone()).unwrap_or_default();
    reports.retain(|(_, report)| report.places > 0);
    reports.sort_by_key(|(node, _)| *node);

    let mut failures = reports.into_iter().map(|(_, report)| &report.failures[..]);
    let rows = row.workers.iter().filter(|worker| worker.places > 0);
    rows.map(|row| Worker { row, failures: failures.next().unwrap_or_default() })
        .collect()
}

/// Returns the critical problems, if any. If many jobs fail and no worker succeeds, the cause is something that all
/// jobs need. If other workers succeed, a failing worker is to blame once it has failed at many jobs that do not fail
/// there. A job that is refused or postponed on purpose counts for neither.
fn blame<'a>(row: &ChannelRow, failing: &[Worker<'a>], others: &[Worker<'a>]) -> Option<Blame<'a>> {
    let all = || failing.iter().chain(others).copied();
    if !all().any(Worker::succeeds) {
        if different_jobs(failing, |failure| !failure.is_deliberate) < MANY_JOBS {
            return None;
        }
        return Some(Blame { troubles: vec![all_fail(row, failing)], workers: failing.to_vec() });
    }

    // The workers that are to blame, by node: each node gets one problem.
    let mut nodes = BTreeMap::<&str, Vec<Worker<'a>>>::new();
    for worker in failing {
        let healthy: Vec<_> = all()
            .filter(|other| !std::ptr::eq(other.row, worker.row) && other.succeeds())
            .collect();
        if healthy.is_empty() {
            continue;
        }

        let blamed_jobs =
            different_jobs(&[*worker], |failure| worker.is_to_blame(failure, &healthy));
        if blamed_jobs >= MANY_JOBS {
            nodes.entry(&worker.row.node).or_default().push(*worker);
        }
    }

    if nodes.is_empty() {
        return None;
    }

    let troubles = nodes.iter().map(|(node, workers)| worker_fails(row, node, workers)).collect();
    Some(Blame { troubles, workers: nodes.into_values().flatten().collect() })
}

/// Counts the different jobs in the streaks of these workers. Only the failures that `include` accepts count.
fn different_jobs(workers: &[Worker<'_>], include: impl Fn(&FailureReport) -> bool) -> usize {
    let mut known = BTreeSet::<JobId>::new();
    let mut unknown = 0;
    for worker in workers {
        for failure in worker.streak().filter(|failure| include(failure)) {
            match failure.job {
                Some(job) => {
                    known.insert(job);
                }
                // Each failure without an id counts as another job.
                None => unknown += 1,
            }
        }
    }
    known.len() + unknown
}

impl<'a> Worker<'a> {
    fn is_failing(self) -> bool {
        self.row.fails > 0.0 && self.row.fails_in_row >= MANY_FAILURES
    }

    /// Whether the worker has completed a job within about a minute. `done` is a rate, so one job may give less than 1.
    fn succeeds(self) -> bool {
        self.row.done >= 0.5
    }

    /// The reported failures since the worker's last completed job. Only these have a reason.
    fn streak(self) -> impl Iterator<Item = &'a FailureReport> {
        self.failures.iter().filter(|failure| failure.reason.is_some())
    }

    /// Whether the streak consists of refused jobs, which the problem `failed` reports.
    fn has_only_refused(self, queue: &ChannelRow) -> bool {
        let is_reported = |failure: &FailureReport| {
            let reason = failure.reason.as_deref().unwrap_or_default();
            failure.is_deliberate
                && queue.reasons.iter().any(|row| reason_matches(&row.reason, reason))
        };
        self.streak().all(is_reported)
    }

    /// Whether a failure is this worker's fault. It is not if the worker has refused or postponed the job on purpose,
    /// or if a healthy worker has failed at the same job. Nor is it if a healthy worker has just failed for a like
    /// reason, unless this worker's streak is long.
    fn is_to_blame(self, failure: &FailureReport, healthy: &[Worker<'_>]) -> bool {
        if failure.is_deliberate {
            return false;
        }

        let reason = failure.reason.as_deref().unwrap_or_default();
        let is_shared = healthy.iter().any(|other| {
            let has_job = failure.job.is_some()
                && other.failures.iter().any(|theirs| theirs.job == failure.job);
            let has_reason = other.row.fails > 0.0 && are_reasons_alike(&other.row.reason, reason);
            has_job || (has_reason && self.row.fails_in_row < LONG_STREAK)
        });
        !is_shared
    }
}

fn all_fail(row: &ChannelRow, failing: &[Worker<'_>]) -> Trouble {
    Trouble::new(Kind::AllFail, format!("all jobs of {} are failing", row.name))
        .on("channel", &row.name)
        .cells(&["failed", "later", "fails"])
        .why(describe_streaks(failing) + &describe_failed(row))
        .todo(format!("Fix the reported error{}.", then_retry(row)))
}

fn worker_fails(row: &ChannelRow, node: &str, workers: &[Worker<'_>]) -> Trouble {
    Trouble::new(Kind::WorkerFails, format!("{node} fails every job of {}", row.name))
        .on("channel", &row.name)
        .on("node", node)
        .cells(&["failed", "later", "fails"])
        .why(format!(
            "Other workers succeed. {}{}",
            describe_streaks(workers),
            describe_failed(row)
        ))
        .todo(format!("Fix or restart that worker{}.", then_retry(row)))
}

/// Reports repeated failures for which no worker is to blame, as long as there are jobs to retry.
fn bad_jobs(row: &ChannelRow, failing: &[Worker<'_>]) -> Option<Trouble> {
    // `later` counts the delayed jobs, including those that wait for a retry.
    let has_jobs = row.waiting > 0 || row.later > Some(0) || row.running > Some(0);
    if !has_jobs || failing.iter().all(|worker| worker.has_only_refused(row)) {
        return None;
    }

    let todo = if row.queue {
        format!("Inspect the jobs with `{}`.", jobs_command(&row.name, &[]))
    } else {
        "Check the jobs, and fix the reported error.".into()
    };
    let what = format!("some jobs of {} keep failing", row.name);
    let trouble = Trouble::new(Kind::JobsFail, what)
        .on("channel", &row.name)
        .cells(&["later", "fails"])
        .why(describe_streaks(failing))
        .todo(todo);
    Some(trouble)
}

/// Returns the reasons of the consecutive failures of workers, each with its count, the most frequent first.
fn streak_reasons(workers: &[Worker<'_>]) -> Vec<(String, usize)> {
    let mut reasons = Vec::new();
    for worker in workers {
        // `group_reasons` merges reasons that differ only in names and numbers. It takes each reason with its number of
        // failures, and with a value to keep, which is not needed here.
        reasons.extend(
            worker.streak().filter_map(|failure| Some((failure.reason.as_deref()?, 1, ()))),
        );
    }
    group_reasons(reasons)
        .into_iter()
        .map(|group| (group.reason, group.count))
        .collect()
}

/// Describes the consecutive failures of workers, as sentences.
fn describe_streaks(workers: &[Worker<'_>]) -> String {
    let groups = streak_reasons(workers);

    // A worker reports only its last failures, so the reasons may cover only the end of a streak.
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

    let mut parts = Vec::new();
    let mut rest = all;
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
    if row.queue && row.failed > 0 && !row.reasons.iter().any(may_kill_workers) {
        ", then retry the failed jobs"
    } else {
        ""
    }
}

fn describe_failed(row: &ChannelRow) -> String {
    match row.failed {
        0 => String::new(),
        1 => " 1 job has failed.".into(),
        failed => format!(" {} jobs have failed.", short(failed as f64)),
    }
}

/// Reports the jobs that get no further attempt.
fn failed(row: &ChannelRow) -> Option<Trouble> {
    if row.failed == 0 {
        return None;
    }

    let verb = if row.failed == 1 { "has" } else { "have" };
    let what = format!("{} of {} {verb} failed", count(row.failed, "job"), row.name);
    let trouble = Trouble::new(Kind::Failed, what).on("channel", &row.name).cells(&["failed"]);

    let trouble = if row.queue {
        let groups: Vec<_> =
            row.reasons.iter().map(|group| (group.reason.clone(), group.count)).collect();
        trouble
            .why(by_reason(&groups, row.failed as usize))
            .todo(advice_for_failed(row))
    } else {
        trouble
            .why("Their senders stopped retrying them within the last hour.")
            .todo("Check the sender's log or its dead-letter channel.")
    };
    Some(trouble)
}

fn advice_for_failed(row: &ChannelRow) -> String {
    let name = &row.name;
    let Some(lost) = row.reasons.iter().find(|reason| may_kill_workers(reason)) else {
        let mut advice = format!("Inspect and retry them with `{}`.", jobs_command(name, &[]));
        let mut jobs = row.reasons.iter().flat_map(|reason| &reason.jobs);
        if jobs.any(|job| job.cause == Some(JobCause::IncompleteBatch)) {
            advice += " A follow-up waits again when a failed member of its batch is retried. A retry by its own id runs \
                       it without the missing members.";
        }
        return advice;
    };

    // Among several such jobs, most may only have been running beside the one that is to blame.
    let [job] = &lost.jobs[..] else {
        return format!(
            "A job whose worker has died may kill the next one too. Inspect them with `{}`, and retry them one at a time.",
            jobs_command(name, &["--state", "failed"])
        );
    };

    // Nothing here tells a job that has killed its worker from one that was running during a deploy or a power cut.
    let command = jobs_command(name, &["--retry", &job.id]);
    format!(
        "Find out why its worker has died. If this job was the cause, fix that first. Then run `{command}`."
    )
}

/// Returns whether these jobs have failed because their workers died. A worker that dies as the leader leaves its job
/// missing, but so can one ordinary failover.
fn may_kill_workers(row: &ReasonRow) -> bool {
    row.jobs.iter().any(|job| match job.cause {
        Some(JobCause::WorkerLost) => true,
        Some(JobCause::Failover) => job.attempts > 1,
        _ => false,
    })
}

impl Retries {
    /// Returns the most frequent reason for which jobs wait for a retry, if many do.
    fn most_frequent(queue: &QueueReport) -> Option<Self> {
        let (reason, jobs) = queue.retried.clone()?;
        (jobs >= MANY_RETRIES).then_some(Self { reason, jobs })
    }

    fn trouble(&self, row: &ChannelRow) -> Trouble {
        let jobs = count(self.jobs as u64, "job");
        let what = format!("{jobs} of {} are waiting for a retry", row.name);
        Trouble::new(Kind::Later, what)
            .on("channel", &row.name)
            .cells(&["later"])
            .why(quoted(&self.reason))
            .todo("Fix the reported error. The jobs stay in the queue and are retried.")
    }
}
