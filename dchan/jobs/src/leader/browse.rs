//! Lists and finds jobs for people. Viewers repeat these questions, so their cost does not grow with the number of jobs.

use std::{sync::Arc, time::Duration};

use dchan_core::{JobId, Namespace, internal::environment};
use tokio::time::Instant;

use super::{Leader, agenda::Agenda, lending::Lending, queries::describe};
use crate::{
    entry::{JobNumber, Millis},
    info::listed::{FoundJob, JobList, JobView, Listing, MAX_COUNTED},
    protocol::Answer,
    state::{Job, Phase, QueueNumber, State, raft_time},
};

/// The maximum number of jobs in one answer.
const PAGE_LEN: usize = 50;
/// The time after which no more excerpts are read for a page.
const READ_TIME: Duration = Duration::from_millis(50);

/// Answers with one page of jobs and their excerpts. Returns `None` if the runtime is shutting down.
pub(super) async fn list(leader: Arc<Leader>, listing: &Listing) -> Option<Answer> {
    let now = raft_time(leader.raft.now());
    let Some(mut list) = leader.with(|agenda, state| select(agenda, state, listing, now)) else {
        return Some(Answer::Browsed(None));
    };

    let reading = environment::spawn_reading(move || {
        add_excerpts(&leader, &mut list.jobs);
        Answer::Browsed(Some(list))
    });
    reading.await.ok()
}

/// Looks for an id in one queue, or in all.
pub(super) fn find(leader: &Leader, queue: Option<&Namespace>, id: JobId) -> Vec<FoundJob> {
    let now = raft_time(leader.raft.now());
    leader.with(|agenda, state| match queue {
        Some(name) => {
            let found =
                state.number_of(name).and_then(|queue| find_in(agenda, state, queue, id, now));
            Vec::from_iter(found)
        }
        None => state
            .queues_after(None)
            .filter_map(|queue| find_in(agenda, state, queue, id, now))
            .take(PAGE_LEN)
            .collect(),
    })
}

/// Returns what a queue knows of an id: its unfinished job, or else how its last job has ended.
fn find_in(
    agenda: &mut Agenda,
    state: &State,
    queue: QueueNumber,
    id: JobId,
    now: Millis,
) -> Option<FoundJob> {
    let view = match state.jobs().by_id(queue, id) {
        Some((number, _)) => view(agenda.queues.entry(queue).or_default(), state, number, now),
        None => None,
    };
    let status = match &view {
        Some(view) => view.job.state.into(),
        None => state.end_of(queue, id, now)?.into(),
    };

    Some(FoundJob { queue: state.queue(queue)?.name.clone(), status, view })
}

/// Returns a page of jobs without their excerpts, or `None` if there is no such queue.
fn select(agenda: &mut Agenda, state: &State, listing: &Listing, now: Millis) -> Option<JobList> {
    let queue = state.number_of(&listing.queue)?;
    let lending = agenda.queues.entry(queue).or_default();
    let first = listing.after.map_or(0, |after| after.saturating_add(1));
    let shown = [listing.state];

    // One job more than a page tells whether another page follows.
    let (numbers, counts) = match &listing.group {
        Some(group) => {
            let listed = |phase| state.jobs().of_group(queue, group, phase, first);
            let numbers = lending.list_among(state, listed, &shown, PAGE_LEN + 1);

            // The jobs of a group are counted one by one, under the locks, so the counts have a limit.
            let counted = |phase| state.jobs().of_group(queue, group, phase, 0).take(MAX_COUNTED);
            let counts =
                lending.count_among(state, counted(Phase::Lent), |phase| counted(phase).count());
            (numbers, counts)
        }
        None => {
            (lending.list(state, queue, &shown, first, PAGE_LEN + 1), lending.counts(state, queue))
        }
    };

    let next = (numbers.len() > PAGE_LEN).then(|| numbers[PAGE_LEN - 1]);
    let jobs = numbers
        .into_iter()
        .take(PAGE_LEN)
        .filter_map(|job| view(lending, state, job, now));
    Some(JobList { jobs: jobs.collect(), counts, next })
}

pub(super) fn view(
    lending: &Lending,
    state: &State,
    number: JobNumber,
    now: Millis,
) -> Option<JobView> {
    let job = state.jobs().get(number)?;
    let since = |time| Duration::from_millis(now.saturating_sub(time));

    Some(JobView {
        job: describe(state, number, job, lending.state_of(number, job), now),
        // `u32::MAX` attempts mean that the job never gives up.
        max_attempts: Some(state.retry_policy(number, job).attempts)
            .filter(|most| *most < u32::MAX),
        runtime: lending.loans.running_since(number).map(raft_time).map(since),
        failed_ago: (job.phase == Phase::Failed).then(|| since(job.time)),
        excerpt: None,
        stamp: lending.loans.is_running(number).then(|| job.stamp(number)),
    })
}

/// Reads the excerpts of as many jobs as the time allows, and blocks for that. It leaves out large jobs, whose excerpts cost
/// as much as decoding them.
fn add_excerpts(leader: &Leader, views: &mut [JobView]) {
    let began = Instant::now();
    for view in views {
        if began.elapsed() >= READ_TIME {
            break;
        }

        let number = view.job.number;
        let is_large =
            leader.raft.read(|state| state.jobs().get(number).is_some_and(Job::has_parts));
        if !is_large {
            view.excerpt = leader.excerpt(number).unwrap_or_else(|error| Some(error.to_string()));
        }
    }
}
