//! Answers questions about queues and jobs, from the state and from what the leader knows of running jobs.
//!
//! `state` is the replicated state, which knows only the `Phase` of a job. `shown` is the `JobState` that users see: a
//! job in the phase `Lent` is shown as running or as waiting, which only the leader can tell.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use dchan_core::{JobCounts, JobId, Namespace, NodeId, internal::environment};
use dchan_report::internal::ByteSize;

use super::{Leader, agenda::Agenda, browse, contents, scanner, search, watches};
use crate::{
    JobState, QueueJob, QueueStatus, ScheduleStatus, SubscriptionStatus,
    entry::{JobCause, JobNumber, Millis, Role},
    info::{
        exported::CUT_SHORT,
        status::{JobEnd, JobStatus},
    },
    options::retry::Retries,
    protocol::{Action, Answer, Command, ContentPart, Copies, Query, Void},
    state::{Batch, End, Job, Options, Phase, QueueNumber, State, raft_time},
    view::budget::Budget,
};

/// The maximum number of queues or jobs in one answer. A job has up to 8 KiB of text.
const MAX_LISTED: usize = 250;

/// Answers a query. Returns `None` if this member cannot read its files, or has lost its majority while it held the query.
pub(super) async fn answer(leader: &Arc<Leader>, query: Query) -> Option<Answer> {
    if let Some(reason) = search::why_incomplete(leader, &query) {
        return Some(Answer::NotYet(reason));
    }

    let now = raft_time(leader.raft.now());
    let answer = match query {
        Query::Queues { after } => Answer::Queues(queues_after(leader, after.as_ref())),
        Query::Probe => Answer::Leads,
        Query::Queue(name) => {
            let status =
                leader.with(|agenda, state| queue_status(agenda, state, state.number_of(&name)?));
            Answer::Queues(Vec::from_iter(status))
        }
        Query::Jobs { queue, state, after, most } => list(leader, &queue, None, state, after, most),
        Query::GroupJobs { queue, group, state, after, most } => {
            list(leader, &queue, Some(&group), state, after, most)
        }
        Query::Browse(selection) => browse::list(leader.clone(), &selection).await?,
        Query::Select(page) => Box::pin(scanner::answer(leader, *page)).await?,
        Query::Find { queue, job } => Answer::Found(browse::find(leader, queue.as_ref(), job)),
        Query::GroupCounts { queue, group } => Answer::Counts(group_counts(leader, &queue, &group)),
        Query::Status { queue, job } => {
            Answer::Status(leader.with(|agenda, state| job_status(agenda, state, &queue, job, now)))
        }
        Query::Read { queue, job, part } => read(leader, &queue, job, part).await?,
        Query::Excerpt { queue, job } => excerpt(leader.clone(), &queue, job).await?,
        Query::Contents { queue, jobs, extent } => {
            Box::pin(contents::answer(leader, &queue, &jobs, extent)).await?
        }
        Query::Ends(jobs) => ends(leader, &jobs),
        Query::NextEnds(jobs) => {
            watches::wait_for_any(leader, &jobs).await;
            let answer = ends(leader, &jobs);

            // If the term has ended during the wait, this member may have dropped the state that it has just read.
            if !leader.term.has_majority() {
                return None;
            }
            answer
        }
        Query::Schedules { queue, after } => {
            Answer::Schedules(schedules_after(leader, &queue, after.as_deref()))
        }
        Query::Loans(loans) => Answer::Loans(leader.with(|agenda, state| {
            loans
                .iter()
                .map(|(queue, job, stamp)| why_void(agenda, state, queue, *job, *stamp, now))
                .collect()
        })),
        Query::Subscriptions { queue, after } => {
            let page =
                leader.raft.read(|state| subscriptions_after(state, &queue, after.as_deref()));
            Answer::Subscriptions(page)
        }
        Query::BatchCounts(id) => Answer::BatchCounts(
            leader.raft.read(|state| state.batches().get(id).map(Batch::counts)),
        ),
        Query::InEffect(commands) => {
            Answer::InEffect(leader.raft.read(|state| {
                commands.iter().map(|command| is_in_effect(state, command)).collect()
            }))
        }
        Query::WhyUnfit(node) => Answer::WhyUnfit(why_unfit(leader, node)),
        Query::Copies => {
            let all = leader.raft.status().borrow().copies.clone();
            Answer::Copies(Copies { leader: leader.node.id(), all })
        }
    };
    Some(answer)
}

/// Returns one page of the queues whose names follow `after`.
fn queues_after(leader: &Leader, after: Option<&Namespace>) -> Vec<QueueStatus> {
    leader.with(|agenda, state| {
        let queues = state.queues_after(after).take(MAX_LISTED);
        queues.filter_map(|queue| queue_status(agenda, state, queue)).collect()
    })
}

/// Returns one page of the schedules of a queue whose names follow `after`.
fn schedules_after(leader: &Leader, queue: &Namespace, after: Option<&str>) -> Vec<ScheduleStatus> {
    leader.with(|agenda, state| {
        let Some(queue) = state.number_of(queue) else {
            return Vec::new();
        };

        state
            .schedules_of(queue)
            .filter(|(key, _)| after.is_none_or(|after| *key.name > *after))
            .take(MAX_LISTED)
            .map(|(key, schedule)| leader.describe_schedule(agenda, state, key, schedule))
            .collect()
    })
}

/// Returns one page of the subscriptions of a queue whose patterns follow `after`.
fn subscriptions_after(
    state: &State,
    queue: &Namespace,
    after: Option<&str>,
) -> Vec<SubscriptionStatus> {
    let Some(queue) = state.number_of(queue) else {
        return Vec::new();
    };

    state
        .subscriptions()
        .of(queue)
        .filter(|(pattern, _)| after.is_none_or(|after| *pattern > after))
        .take(MAX_LISTED)
        .map(|(pattern, subscription)| SubscriptionStatus {
            pattern: pattern.into(),
            may_miss: subscription.may_miss,
            missed: subscription.missed,
        })
        .collect()
}

fn group_counts(leader: &Leader, queue: &Namespace, group: &str) -> JobCounts {
    leader.with(|agenda, state| {
        let Some(queue) = state.number_of(queue) else {
            return JobCounts::default();
        };

        let in_phase = |phase| state.jobs().of_group(queue, group, phase, 0);
        let lending = agenda.queues.entry(queue).or_default();
        lending.count_among(state, in_phase(Phase::Lent), |phase| in_phase(phase).count())
    })
}

/// Returns whether a command only creates a queue that exists, and sets options to the values that they have.
fn is_in_effect(state: &State, command: &Command) -> bool {
    let Some(number) = state.number_of(&command.queue) else {
        return false;
    };

    match &command.action {
        Action::Open(settings) => state.queue(number).is_some_and(|queue| {
            let mut changed = queue.settings.clone();
            changed.set(settings);
            changed == queue.settings
        }),
        Action::Limit { limits, group_rate, clears } => {
            let present_limits = state.throttle(number).limits;
            let present_rate = state.group_rates().get(number);
            if *clears {
                return *limits == present_limits && *group_rate == present_rate;
            }

            let mut changed = present_limits;
            changed.set(*limits);
            changed == present_limits && group_rate.or(present_rate) == present_rate
        }
        Action::SetBound(bound) => *bound == state.bound(number),
        Action::Subscribe { pattern, may_miss } => {
            let present = state.subscriptions().get(number, pattern);
            present.is_some_and(|present| present.may_miss == *may_miss)
        }
        _ => false,
    }
}

/// Returns why a node could not keep a replica of the queues as they are now.
fn why_unfit(leader: &Leader, node: NodeId) -> Option<String> {
    // A node that announces no limit on its memory is taken to have enough.
    let budget = Budget::of(leader.node.view().borrow().nodes.get(&node)?)?;
    let used = leader.raft.read(State::total_usage).memory;
    if used <= budget.capacity() {
        return None;
    }

    Some(format!(
        "they take {} of memory, and its limit of {} leaves {} for them",
        ByteSize(used),
        ByteSize(budget.limit),
        ByteSize(budget.capacity())
    ))
}

/// Answers with the jobs of a queue or a group that are in the state `shown`, and whose numbers follow `after`.
fn list(
    leader: &Leader,
    queue: &Namespace,
    group: Option<&str>,
    shown: JobState,
    after: Option<JobNumber>,
    most: usize,
) -> Answer {
    let now = raft_time(leader.raft.now());
    let first = after.map_or(0, |after| after.saturating_add(1));
    let most = most.min(MAX_LISTED);

    let jobs = leader.with(|agenda, state| {
        let Some(queue) = state.number_of(queue) else {
            return Vec::new();
        };

        let lending = agenda.queues.entry(queue).or_default();
        let numbers = match group {
            Some(group) => lending.list_among(
                state,
                |phase| state.jobs().of_group(queue, group, phase, first),
                &[shown],
                most,
            ),
            None => lending.list(state, queue, &[shown], first, most),
        };

        numbers
            .into_iter()
            .filter_map(|job| browse::view(lending, state, job, now))
            .collect()
    });
    Answer::Jobs(jobs)
}

/// Answers with the start of a job as text. Returns `None` if that cannot be read.
async fn excerpt(leader: Arc<Leader>, queue: &Namespace, id: JobId) -> Option<Answer> {
    let found = leader.raft.read(|state| {
        let (number, _) = state.jobs().by_id(state.number_of(queue)?, id)?;
        Some(number)
    });
    let Some(job) = found else {
        return Some(Answer::Excerpt(None));
    };

    let read = environment::spawn_reading(move || leader.excerpt(job)).await.ok()?;
    let text = read.ok()?;
    Some(Answer::Excerpt(text))
}

pub(super) fn queue_status(
    agenda: &mut Agenda,
    state: &State,
    number: QueueNumber,
) -> Option<QueueStatus> {
    let queue = state.queue(number)?;
    let policy = queue.settings.retry_policy(&Retries::NONE);
    Some(QueueStatus {
        name: queue.name.clone(),
        jobs: agenda.queues.entry(number).or_default().counts(state, number),
        is_paused: queue.is_paused,
        attempts: policy.attempts,
        retry_after: policy.backoff.first..=policy.backoff.longest,
        limits: state.describe_limits(number),
        schedules: state.schedules_of(number).count(),
        restore: state.restore(number),
        at_most: state.bound(number),
        memory: state.usage(number).memory,
        disk: state.usage(number).disk,
        subscriptions: state.subscriptions().of(number).count(),
        sought: agenda.queues.entry(number).or_default().count_sought(state),
    })
}

/// Describes a job that is in the state `shown`, at the Raft time `now`.
pub(crate) fn describe(
    state: &State,
    number: JobNumber,
    job: &Job,
    shown: JobState,
    now: Millis,
) -> QueueJob {
    let mut described = describe_as_stored(state, number, job, shown, now);

    // The log can fail a job only by ending an attempt, so the state counts one that never began.
    if job.phase == Phase::Failed && job.cause() == Some(JobCause::NoFurtherAttempt) {
        described.attempts = described.attempts.saturating_sub(1);
    }
    described
}

/// Describes those of the jobs that exist, all of which are in the state `shown`.
pub(super) fn describe_all(
    state: &State,
    numbers: Vec<JobNumber>,
    shown: JobState,
    now: Millis,
) -> Vec<QueueJob> {
    let mut jobs = Vec::new();
    for number in numbers {
        if let Some(job) = state.jobs().get(number) {
            jobs.push(describe(state, number, job, shown, now));
        }
    }
    jobs
}

/// Like [`describe`], with the attempts that the state counts.
fn describe_as_stored(
    state: &State,
    number: JobNumber,
    job: &Job,
    shown: JobState,
    now: Millis,
) -> QueueJob {
    let Options { priority, ref group, expires, .. } = *state.jobs().options(number);
    let batch = match job.role() {
        Some(Role::Member(batch)) => Some(*batch),
        _ => None,
    };
    let after_batch = job.awaited_batch();
    let due_in = if job.phase == Phase::Delayed && after_batch.is_none() {
        job.time.saturating_sub(now)
    } else {
        0
    };

    QueueJob {
        id: job.id(),
        state: shown,
        // The state counts only the attempts that have ended.
        attempts: state.jobs().attempts(number, job) + u32::from(shown == JobState::Running),
        pushed_at: UNIX_EPOCH + Duration::from_secs(job.pushed_at.into()),
        due_in: Duration::from_millis(due_in),
        reason: job.reason().map(String::from),
        cause: job.cause(),
        unique: job.unique().map(String::from),
        priority,
        group: group.as_deref().map(String::from),
        expires_in: (expires != Options::NEVER)
            .then(|| Duration::from_millis(expires.saturating_sub(now))),
        number,
        topic: job.topic().map(String::from),
        batch,
        after_batch,
    }
}

/// Like [`describe`], for a copy of the job. In the copy, a last attempt that is running has failed, so that no import
/// repeats it.
pub(crate) fn describe_for_export(
    state: &State,
    number: JobNumber,
    job: &Job,
    shown: JobState,
    now: Millis,
) -> QueueJob {
    // An import stores the attempts and the reason as they are, so `describe` must not have corrected them.
    let mut described = describe_as_stored(state, number, job, shown, now);
    if shown == JobState::Running && state.is_last_loan(number, job) {
        described.state = JobState::Failed;
        described.reason = Some(CUT_SHORT.into());
        described.cause = Some(JobCause::Failed);
    }
    described
}

fn ends(leader: &Leader, jobs: &[(Namespace, JobId)]) -> Answer {
    let now = raft_time(leader.raft.now());
    let ends = leader
        .raft
        .read(|state| jobs.iter().map(|(queue, job)| job_end(state, queue, *job, now)).collect());
    Answer::Ends(ends)
}

/// Returns `None` while the job is waiting, delayed or running.
fn job_end(state: &State, queue: &Namespace, id: JobId, now: Millis) -> Option<JobEnd> {
    let Some(queue) = state.number_of(queue) else {
        return Some(JobEnd::Unknown);
    };

    if let Some((_, job)) = state.jobs().by_id(queue, id) {
        if job.phase != Phase::Failed {
            return None;
        }
        return Some(JobEnd::Failed(job.reason().unwrap_or_default().into()));
    }

    Some(match state.end_of(queue, id, now) {
        Some(End::Done) => JobEnd::Done,
        Some(End::Cancelled) => JobEnd::Cancelled,
        Some(End::Expired) => JobEnd::Expired,
        None => JobEnd::Unknown,
    })
}

/// Returns why a worker should stop a job, or `None` unless that is certain. `stamp` identifies the loan under which
/// the worker has got the job, and changes whenever the job is lent again.
fn why_void(
    agenda: &Agenda,
    state: &State,
    queue: &Namespace,
    id: JobId,
    stamp: u64,
    now: Millis,
) -> Option<Void> {
    let queue = state.number_of(queue)?;
    let Some((number, job)) = state.jobs().by_id(queue, id) else {
        return match state.end_of(queue, id, now)? {
            End::Done => Some(Void::Done),
            End::Cancelled => Some(Void::Cancelled),
            End::Expired => None,
        };
    };
    if state.jobs().options(number).is_cancelled {
        return Some(Void::Cancelled);
    }

    // A later loan alone is no reason to stop, as long as no worker has the job under it.
    let is_at_worker = agenda.queues.get(&queue)?.loans.is_at_worker(number);
    if is_at_worker && job.stamp(number) != stamp {
        return Some(Void::Superseded);
    }
    None
}

fn job_status(
    agenda: &mut Agenda,
    state: &State,
    queue: &Namespace,
    id: JobId,
    now: Millis,
) -> JobStatus {
    let Some(queue) = state.number_of(queue) else {
        return JobStatus::Unknown;
    };

    match state.jobs().by_id(queue, id) {
        Some((number, job)) => agenda.queues.entry(queue).or_default().state_of(number, job).into(),
        None => state.end_of(queue, id, now).map_or(JobStatus::Unknown, Into::into),
    }
}

/// Answers with one part of the content of a job. Returns `None` if that cannot be read.
async fn read(leader: &Leader, queue: &Namespace, id: JobId, part: usize) -> Option<Answer> {
    let found = leader.raft.read(|state| {
        let (number, job) = state.jobs().by_id(state.number_of(queue)?, id)?;
        let blobs: Vec<_> = job.blobs(number).collect();
        Some((number, blobs))
    });
    let Some((job, blobs)) = found else {
        return Some(Answer::Read(None));
    };
    let Some(&blob) = blobs.get(part) else {
        return Some(Answer::Read(None));
    };

    // The first blob of a read is read whatever the limit in bytes.
    let content = leader.raft.read_blobs(vec![blob], 0).await.ok()?.pop()?;
    let part = content.map(|content| ContentPart { job, parts: blobs.len(), content });
    Some(Answer::Read(part))
}
