//! Changes the jobs of a selection, and says how far that has come and what follows from it.

use std::time::Duration;

use anyhow::anyhow;
use dchan::{JobState, JobStatus, Namespace};
use dchan_core::internal::counted;
use dchan_jobs::internal::{
    Change, Client, ClientError, Condition, MAX_FOLLOW_UPS, Scan, ScanProgress, Selection,
    WaitingFollowUp,
};
use futures::{FutureExt, future::join_all};
use tokio::time::sleep;
use tracing::warn;

use super::{count_jobs, near_miss};
use crate::{
    errors::{client_failure, queue_failure},
    escape::Quoted,
    exit::{Exit, Failure},
    log::TARGET,
    output::write_to_stdout,
    progress::Progress,
    stop::Stop,
};

/// How long a command that is to stop waits for an answer. It is less than the grace after a `--timeout`.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an action has not reached the end of its selection.
enum EarlyEnd {
    Stopped,
    /// The command was stopped, and the leader has not answered for the page in flight.
    Unanswered,
    Failed(ClientError),
}

/// How far an action has come.
struct Tally {
    change: Change,
    changed: usize,
    /// The follow-ups that were waiting for the selected jobs.
    follow_ups: Vec<WaitingFollowUp>,
    /// The founders remove the jobs only over time, and a batch counts them as unfinished until then.
    is_removal_lazy: bool,
    ended: Result<(), EarlyEnd>,
}

/// Makes the change, and prints the number of changed jobs, also if it then fails. It obeys `stop` by itself.
pub(super) async fn run(
    client: &Client,
    selection: Selection,
    change: Change,
    stop: &Stop,
) -> Result<(), Failure> {
    let mut scan = Scan::new(client, selection.clone());
    let ended = change_pages(&mut scan, change, stop).await;
    match ended {
        Ok(()) => explain_omissions(client, selection, change, &scan, stop).await,
        Err(EarlyEnd::Failed(error @ ClientError::MixedDelays)) => {
            return Err(client_failure(error));
        }
        Err(_) => {}
    }

    let ScanProgress { changed, follow_ups, .. } = scan.progress().clone();
    let tally = Tally { change, changed, follow_ups, is_removal_lazy: false, ended };
    tally.report(client, stop).await
}

/// Says which jobs a finished change has spared or, if it has found none at all, which one nearly matches.
async fn explain_omissions(
    client: &Client,
    selection: Selection,
    change: Change,
    scan: &Scan<'_>,
    stop: &Stop,
) {
    let has_spared = match change {
        Change::Discard => with_grace(warn_of_running(client, selection.clone(), scan), stop).await,
        Change::RunNow => with_grace(warn_of_scheduled(client, &selection, scan), stop).await,
        Change::Retry if scan.progress().matched == 0 => {
            with_grace(warn_of_held_back(client, selection.clone()), stop).await
        }
        Change::Retry | Change::Cancel => Some(false),
    };

    if scan.progress().matched == 0 && has_spared == Some(false) {
        near_miss::report(client, &selection.and(Condition::Allows(change)), stop).await;
    }
}

/// Like [`run`], but cancels a whole group in one step, because its later jobs would begin between two pages. A scan goes
/// through the group beforehand, to find its follow-ups.
pub(super) async fn cancel_group(
    client: &Client,
    queue: &Namespace,
    group: &str,
    stop: &Stop,
) -> Result<(), Failure> {
    let mut tally = Tally {
        change: Change::Cancel,
        changed: 0,
        follow_ups: Vec::new(),
        is_removal_lazy: true,
        ended: Err(EarlyEnd::Stopped),
    };

    let selection = Selection::new(queue.clone()).and(Condition::Group(group.into()));
    tokio::select! {
        biased;
        () = stop.requested() => return tally.report(client, stop).await,
        found = find_follow_ups(Scan::new(client, selection.clone())) => {
            tally.follow_ups = found.map_err(|error| queue_failure(error.into()))?;
        }
    }

    match with_grace(client.cancel_group(queue, group), stop).await {
        Some(Ok(jobs)) => {
            tally.changed = jobs;
            tally.ended = Ok(());
            if jobs == 0 {
                near_miss::report(client, &selection, stop).await;
            }
        }
        Some(Err(error @ ClientError::Unconfirmed(_))) => {
            tally.ended = Err(EarlyEnd::Failed(error));
        }
        Some(Err(error)) => return Err(queue_failure(error.into())),
        None => tally.ended = Err(EarlyEnd::Unanswered),
    }
    tally.report(client, stop).await
}

/// Returns the follow-ups in other queues that wait for jobs of this one.
pub(super) async fn follow_ups_of_queue(
    client: &Client,
    queue: &Namespace,
) -> Result<Vec<WaitingFollowUp>, ClientError> {
    let scan = Scan::new(client, Selection::new(queue.clone()));
    let mut follow_ups = find_follow_ups(scan).await?;
    follow_ups.retain(|job| job.queue != *queue);
    Ok(follow_ups)
}

async fn find_follow_ups(mut scan: Scan<'_>) -> Result<Vec<WaitingFollowUp>, ClientError> {
    let progress = Progress::of_scan(&scan);
    while !scan.is_over() {
        scan.count_next().await?;
        progress.follow(&scan);
    }
    Ok(scan.progress().follow_ups.clone())
}

impl Tally {
    /// Prints the number of changed jobs, and names the follow-ups. Fails if the action has ended early.
    async fn report(self, client: &Client, stop: &Stop) -> Result<(), Failure> {
        let may_be_more = matches!(
            self.ended,
            Err(EarlyEnd::Unanswered | EarlyEnd::Failed(ClientError::Unconfirmed(_)))
        );
        let bound = if may_be_more { "at least " } else { "" };
        let summary =
            format!("{bound}{} {}", count_jobs(self.changed), past_participle(self.change));
        let printed = write_to_stdout(format!("{summary}\n"), stop).await;

        if removes_jobs(self.change) && (self.changed > 0 || may_be_more) {
            match self.ended {
                Ok(()) | Err(EarlyEnd::Stopped) => self.report_follow_ups(client, stop).await,
                Err(_) => warn_of_follow_ups(&self.follow_ups),
            }
        }

        // The error has the number too, because Ctrl-C also ends a program that reads stdout.
        let partway = format!("stopped with {summary}, and safe to repeat");
        match self.ended {
            Ok(()) => printed,
            Err(EarlyEnd::Stopped | EarlyEnd::Unanswered) => {
                Err(Failure::new(Exit::Interrupted, anyhow!(partway)))
            }
            Err(EarlyEnd::Failed(error)) if self.changed == 0 => Err(client_failure(error)),
            Err(EarlyEnd::Failed(error)) => {
                Err(Failure::new(Exit::Broken, client_failure(error).error.context(partway)))
            }
        }
    }

    /// Says what has become of the follow-ups that were waiting for removed jobs.
    async fn report_follow_ups(&self, client: &Client, stop: &Stop) {
        let follow_ups = &self.follow_ups;
        let asking = follow_ups.iter().map(|job| with_grace(self.describe_fate(client, job), stop));
        for (job, fate) in follow_ups.iter().zip(join_all(asking).await) {
            let fate = match fate {
                Some(Ok(fate)) => fate,
                Some(Err(error)) => format!("{}: {error}", possible_fate(job)),
                None => possible_fate(job).into(),
            };
            warn!(target: TARGET, "{} {fate}", name_of(job));
        }
        warn_if_more(follow_ups);
    }

    async fn describe_fate(
        &self,
        client: &Client,
        job: &WaitingFollowUp,
    ) -> Result<String, ClientError> {
        // The selection may have included the follow-up itself.
        if client.job_status(&job.queue, job.id).await? == JobStatus::Cancelled {
            return Ok("is removed too".into());
        }
        if !job.even_if_incomplete {
            return Ok(format!(
                "fails, because the batch is incomplete: after the end of the batch, `--retry {}` runs it anyway",
                job.id
            ));
        }

        let unended = client.batch_counts(job.batch).await?.filter(|counts| !counts.has_ended);
        Ok(match unended {
            None => "is released, because the batch has ended".into(),
            Some(_) if self.is_removal_lazy => {
                "is about to be released, unless its batch has other unfinished jobs".into()
            }
            Some(counts) => {
                format!("begins after the end of {}", counted(counts.unfinished(), "more job"))
            }
        })
    }
}

async fn change_pages(scan: &mut Scan<'_>, change: Change, stop: &Stop) -> Result<(), EarlyEnd> {
    let progress = Progress::of_scan(scan);
    while !scan.is_over() {
        if stop.requested().now_or_never().is_some() {
            return Err(EarlyEnd::Stopped);
        }

        // Only the answer for the page in flight makes the number exact.
        let answer =
            with_grace(scan.change_next(change), stop).await.ok_or(EarlyEnd::Unanswered)?;
        answer.map_err(EarlyEnd::Failed)?;
        progress.follow(scan);
    }
    Ok(())
}

/// Waits for `work`, but only for [`STOP_TIMEOUT`] once the command is to stop.
async fn with_grace<T>(work: impl Future<Output = T>, stop: &Stop) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = stop.requested().then(|()| sleep(STOP_TIMEOUT)) => None,
    }
}

/// Names the follow-ups that wait for jobs whose removal is not certain.
pub(super) fn warn_of_follow_ups(follow_ups: &[WaitingFollowUp]) {
    for job in follow_ups {
        warn!(target: TARGET, "{} {}", name_of(job), possible_fate(job));
    }
    warn_if_more(follow_ups);
}

/// Says what the removal of members can do to a follow-up.
fn possible_fate(job: &WaitingFollowUp) -> &'static str {
    if job.even_if_incomplete {
        "may be released"
    } else {
        "may fail"
    }
}

fn warn_if_more(follow_ups: &[WaitingFollowUp]) {
    if follow_ups.len() >= MAX_FOLLOW_UPS {
        warn!(target: TARGET, "only the first {MAX_FOLLOW_UPS} follow-ups are named");
    }
}

fn name_of(job: &WaitingFollowUp) -> String {
    format!("the follow-up {} in {} of the batch {}", job.id, Quoted(job.queue.as_str()), job.batch)
}

/// Says how many jobs of the selection the scan of a discard has left out, because they are running. Returns whether
/// there are any.
pub(super) async fn warn_of_running(
    client: &Client,
    selection: Selection,
    discard: &Scan<'_>,
) -> bool {
    if !selection.states().contains(&JobState::Running) {
        return false;
    }

    // `--cancel all` needs a selection.
    let remedy = if selection.conditions.is_empty() {
        "`--state running --cancel all` stops all running jobs"
    } else {
        "`--cancel all` also stops those that are selected"
    };

    let mut scan = Scan::new(client, selection.and(Condition::State(JobState::Running)));
    if let Some(bookmark) = discard.bookmark() {
        // The discard has also spared the jobs that have begun meanwhile.
        scan = scan.resume_at(bookmark.rewound().with_later_states());
    }

    let running = count_spared(scan, "running jobs match, which a discard spares").await;
    if running > 0 {
        warn!(target: TARGET, "the discard spares {}: {remedy}", counted(running, "running job"));
    }
    running > 0
}

/// Says how many failed jobs match although a retry has found none: they are follow-ups of incomplete batches. Returns
/// whether there are any.
async fn warn_of_held_back(client: &Client, selection: Selection) -> bool {
    let scan = Scan::new(client, selection.and(Condition::State(JobState::Failed)));
    let held_back = count_spared(scan, "follow-ups match, which a retry spares").await;
    if held_back > 0 {
        let jobs = counted(held_back, "follow-up");
        warn!(target: TARGET, "the retry spares {jobs} whose batch is incomplete: retry its members, or force it with --retry ID");
    }
    held_back > 0
}

/// Says how many delayed jobs the scan of `--run-now` has left out, because they are no retries. Returns whether there are
/// any.
pub(super) async fn warn_of_scheduled(
    client: &Client,
    selection: &Selection,
    run_now: &Scan<'_>,
) -> bool {
    let Some(spared) = selection.spared_by_run_now() else {
        return false;
    };
    let mut scan = Scan::new(client, spared);
    if let Some(bookmark) = run_now.bookmark() {
        scan = scan.resume_at(bookmark.rewound());
    }

    let scheduled =
        count_spared(scan, "jobs match that are no retries, such as snoozed ones").await;
    if scheduled > 0 {
        let jobs = counted(scheduled, "scheduled job");
        warn!(target: TARGET, "--run-now spares {jobs}, pushed or snoozed for later: --scheduled selects those");
    }
    scheduled > 0
}

/// Counts the matches of a scan. If that fails, warns that it is unknown `whether` there are any, and returns 0.
async fn count_spared(mut scan: Scan<'_>, whether: &str) -> u64 {
    while !scan.is_over() {
        if let Err(error) = scan.count_next().await {
            warn!(target: TARGET, "it is unknown whether {whether}: {error}");
            return 0;
        }
    }
    scan.progress().matched as u64
}

/// Returns whether a change can end a batch.
pub(super) fn removes_jobs(change: Change) -> bool {
    matches!(change, Change::Discard | Change::Cancel)
}

pub(super) fn past_participle(change: Change) -> &'static str {
    match change {
        Change::Retry => "requeued",
        Change::RunNow => "made ready",
        Change::Discard => "discarded",
        Change::Cancel => "cancelled",
    }
}
