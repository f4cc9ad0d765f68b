//! Answers questions about queues and jobs, from the state and from what the leader knows of running jobs.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use dchan_core::{JobCounts, JobId, Namespace, NodeId, internal::environment};
use dchan_report::internal::ByteSize;

use super::{Leader, agenda::Agenda, browse, feeder::NO_FURTHER_ATTEMPT};
use crate::{
    JobState, QueueJob, QueueStatus,
    entry::{JobNumber, Millis},
    info::{
        JobPage,
        status::{JobEnd, JobStatus},
    },
    options::retry::Retries,
    protocol::{Answer, ContentPart, Copies, Query, Void},
    state::{End, Job, Options, Phase, QueueNumber, State, group_time},
    view::budget::Budget,
};

/// The maximum number of queues or jobs in one answer. A job has up to 8 KiB of text.
const MAX_LISTED: usize = 250;

const CUT_SHORT: &str =
    "its last attempt was handed out when the job was exported, and may have succeeded";

/// Returns `None` if this member cannot read its files.
pub(super) async fn answer(leader: &Arc<Leader>, query: Query) -> Option<Answer> {
    let now = group_time(leader.group.now());
    Some(match query {
        Query::Queues { after } => Answer::Queues(leader.with(|agenda, state| {
            let queues = state.queues_after(after.as_ref()).take(MAX_LISTED);
            queues.filter_map(|queue| queue_status(agenda, state, queue)).collect()
        })),
        Query::Generation => Answer::Generation(leader.group.read(State::generation)),
        Query::Queue(name) => Answer::Queues(leader.with(|agenda, state| {
            state
                .number_of(&name)
                .and_then(|queue| queue_status(agenda, state, queue))
                .into_iter()
                .collect()
        })),
        Query::Jobs { queue, state, after, most } => list(leader, &queue, None, state, after, most),
        Query::GroupJobs { queue, group, state, after, most } => {
            list(leader, &queue, Some(&group), state, after, most)
        }
        Query::Browse(selection) => return browse::list(leader.clone(), &selection).await,
        Query::Find { queue, job } => Answer::Found(browse::find(leader, queue.as_ref(), job)),
        Query::GroupCounts { queue, group } => Answer::Counts(leader.with(|agenda, state| {
            let Some(queue) = state.number_of(&queue) else {
                return JobCounts::default();
            };
            let of = |phase| state.jobs().of_group(queue, &group, phase, 0);
            agenda
                .queues
                .entry(queue)
                .or_default()
                .count_among(state, of(Phase::Lent), |phase| of(phase).count())
        })),
        Query::Status { queue, job } => {
            Answer::Status(leader.with(|agenda, state| job_status(agenda, state, &queue, job, now)))
        }
        Query::Read { queue, job, part } => return read(leader, &queue, job, part).await,
        Query::Excerpt { queue, job } => return excerpt(leader.clone(), &queue, job).await,
        Query::AllJobs { queue, .. } if is_restoring(leader, &queue) => Answer::Refused(
            "the queue has only a part of its backup: repeat the restore first".into(),
        ),
        Query::AllJobs { queue, after } => Answer::AllJobs(
            leader.with(|agenda, state| all_jobs(agenda, state, &queue, after, now)),
        ),
        Query::Ends(jobs) => ends(leader, &jobs),
        Query::NextEnds(jobs) => {
            super::watches::wait_for_any(leader, &jobs).await;
            // After its term, this member may have dropped its state.
            return Some(ends(leader, &jobs)).filter(|_| leader.term.has_lease());
        }
        Query::Schedules { queue, after } => Answer::Schedules(leader.with(|agenda, state| {
            let all =
                state.number_of(&queue).into_iter().flat_map(|queue| state.schedules_of(queue));
            let page = all.filter(|(key, _)| Some(&key.name) > after.as_ref()).take(MAX_LISTED);
            page.map(|(key, schedule)| leader.describe_schedule(agenda, state, key, schedule))
                .collect()
        })),
        Query::Loans(loans) => Answer::Loans(leader.with(|agenda, state| {
            loans
                .iter()
                .map(|(queue, job, stamp)| why_void(agenda, state, queue, *job, *stamp, now))
                .collect()
        })),
        Query::WhyUnfit(node) => Answer::WhyUnfit(why_unfit(leader, node).await),
        Query::Copies => {
            let all = leader.group.status().borrow().copies.clone();
            Answer::Copies(Copies { leader: leader.node.id(), all })
        }
    })
}

/// Returns why a node could not keep a copy of the queues as they are now.
async fn why_unfit(leader: &Leader, node: NodeId) -> Option<String> {
    let format = leader.group.read(State::format);
    match leader.group.is_understood_by(node, format as u32).await {
        Ok(true) => {}
        Ok(false) => {
            return Some(format!(
                "they use features of dchan {}, so upgrade it first",
                format.release()
            ));
        }
        Err(error) => return Some(format!("it does not answer their leader ({error})")),
    }

    let budget = Budget::of(leader.node.view().borrow().nodes.get(&node)?)?;
    let used = leader.group.read(State::total_usage).memory;
    (used > budget.capacity()).then(|| {
        format!(
            "they take {} of memory, and its limit of {} leaves {} for them",
            ByteSize(used),
            ByteSize(budget.limit),
            ByteSize(budget.capacity())
        )
    })
}

fn list(
    leader: &Leader,
    queue: &Namespace,
    group: Option<&str>,
    shown: JobState,
    after: Option<JobNumber>,
    most: usize,
) -> Answer {
    let now = group_time(leader.group.now());
    let first = after.map_or(0, |after| after.saturating_add(1));
    let most = most.min(MAX_LISTED);
    Answer::Jobs(leader.with(|agenda, state| {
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
            .filter_map(|number| {
                Some(describe(state, number, state.jobs().get(number)?, shown, now))
            })
            .collect()
    }))
}

fn is_restoring(leader: &Leader, queue: &Namespace) -> bool {
    leader
        .group
        .read(|state| state.number_of(queue).is_some_and(|queue| state.is_restoring(queue)))
}

fn all_jobs(
    agenda: &mut Agenda,
    state: &State,
    queue: &Namespace,
    after: Option<JobNumber>,
    now: Millis,
) -> JobPage {
    let Some(queue) = state.number_of(queue) else {
        return JobPage::default();
    };
    let lending = agenda.queues.entry(queue).or_default();
    let first = after.map_or(0, |after| after.saturating_add(1));
    let numbers = lending.list(state, queue, &JobState::ALL, first, MAX_LISTED);
    let retries = numbers.iter().map(|job| (*job, state.jobs().retries(*job).clone()));
    let retries = retries.filter(|(_, retries)| *retries != Retries::NONE).collect();
    let jobs = numbers.into_iter().filter_map(|number| {
        let job = state.jobs().get(number)?;
        Some(describe_for_export(state, number, job, lending.state_of(number, job), now))
    });
    JobPage { jobs: jobs.collect(), end: state.jobs().end(), retries }
}

async fn excerpt(leader: Arc<Leader>, queue: &Namespace, id: JobId) -> Option<Answer> {
    let found = leader.group.read(|state| {
        let (number, _) = state.jobs().by_id(state.number_of(queue)?, id)?;
        Some(number)
    });
    let Some(job) = found else {
        return Some(Answer::Excerpt(None));
    };
    let text = environment::spawn_reading(move || leader.excerpt(job)).await.ok()?.ok()?;
    Some(Answer::Excerpt(text))
}

pub(super) fn queue_status(
    agenda: &mut Agenda,
    state: &State,
    number: QueueNumber,
) -> Option<QueueStatus> {
    let queue = state.queue(number)?;
    Some(QueueStatus {
        name: queue.name.clone(),
        jobs: agenda.queues.entry(number).or_default().counts(state, number),
        is_paused: queue.is_paused,
        attempts: Some(queue.settings.retry_policy(&Retries::NONE).attempts),
        fault: None,
        is_closed: false,
        is_paused_everywhere: queue.is_paused,
        is_replicated: true,
        limits: state.describe_limits(number),
        schedules: state.schedules_of(number).count(),
        restore: state.restore(number),
        at_most: state.bound(number),
        memory: state.usage(number).memory,
        disk: state.usage(number).disk,
    })
}

/// Describes a job that is in the state `shown`, at the time `now` of the group.
pub(crate) fn describe(
    state: &State,
    number: JobNumber,
    job: &Job,
    shown: JobState,
    now: Millis,
) -> QueueJob {
    let mut described = describe_as_stored(state, number, job, shown, now);

    // Formats 1 and 2 can fail a job only by ending an attempt, so only the reason tells that this one never began.
    if job.phase == Phase::Failed
        && job.reason().is_some_and(|reason| reason.starts_with(NO_FURTHER_ATTEMPT))
    {
        described.attempts = described.attempts.saturating_sub(1);
    }
    described
}

fn describe_as_stored(
    state: &State,
    number: JobNumber,
    job: &Job,
    shown: JobState,
    now: Millis,
) -> QueueJob {
    let Options { priority, ref group, expires, .. } = *state.jobs().options(number);
    let due_in = if job.phase == Phase::Delayed {
        job.time.saturating_sub(now)
    } else {
        0
    };
    QueueJob {
        id: job.id(),
        state: shown,
        attempts: state.jobs().attempts(number, job) + u32::from(shown == JobState::Running),
        pushed_at: UNIX_EPOCH + Duration::from_secs(job.pushed_at.into()),
        due_in: Duration::from_millis(due_in),
        reason: job.reason().map(String::from),
        unique: job.unique().map(String::from),
        priority,
        group: group.as_deref().map(String::from),
        expires_in: (expires != Options::NEVER)
            .then(|| Duration::from_millis(expires.saturating_sub(now))),
        number,
    }
}

/// Like [`describe`], for a copy of the job. A last attempt that is running has failed there, so that no import repeats it.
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
    }
    described
}

fn ends(leader: &Leader, jobs: &[(Namespace, JobId)]) -> Answer {
    let now = group_time(leader.group.now());
    Answer::Ends(
        leader.group.read(|state| {
            jobs.iter().map(|(queue, job)| job_end(state, queue, *job, now)).collect()
        }),
    )
}

/// Returns `None` while the job is waiting, delayed or running.
fn job_end(state: &State, queue: &Namespace, id: JobId, now: Millis) -> Option<JobEnd> {
    let Some(queue) = state.number_of(queue) else {
        return Some(JobEnd::Unknown);
    };
    if let Some((_, job)) = state.jobs().by_id(queue, id) {
        return (job.phase == Phase::Failed)
            .then(|| JobEnd::Failed(job.reason().unwrap_or_default().into()));
    }
    Some(match state.end_of(queue, id, now) {
        Some(End::Done) => JobEnd::Done,
        Some(End::Cancelled) => JobEnd::Cancelled,
        Some(End::Expired) => JobEnd::Expired,
        None => JobEnd::Unknown,
    })
}

/// Returns why the loan with this stamp is of no use any more, if that is certain.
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
    let is_at_worker = agenda.queues.get(&queue)?.loans.is_at_worker(number);
    (is_at_worker && job.stamp(number) != stamp).then_some(Void::Superseded)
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
    match (state.jobs().by_id(queue, id), state.end_of(queue, id, now)) {
        (Some((number, job)), _) => {
            agenda.queues.entry(queue).or_default().state_of(number, job).into()
        }
        (None, end) => end.map_or(JobStatus::Unknown, Into::into),
    }
}

async fn read(leader: &Leader, queue: &Namespace, id: JobId, part: usize) -> Option<Answer> {
    let found = leader.group.read(|state| {
        let (number, job) = state.jobs().by_id(state.number_of(queue)?, id)?;
        Some((number, job.blobs(number).count(), job.blobs(number).nth(part)?))
    });
    let Some((job, parts, blob)) = found else {
        return Some(Answer::Read(None));
    };
    let content = leader.group.read_blobs(vec![blob], 0).await.ok()?.pop()?;
    Some(Answer::Read(content.map(|content| ContentPart { job, parts, content })))
}
