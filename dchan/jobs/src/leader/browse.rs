//! Lists and finds jobs for people. Viewers repeat these questions, so their cost does not grow with the number of jobs.

use std::{sync::Arc, time::Duration};

use dchan_core::{JobId, Namespace, internal::environment};
use tokio::time::Instant;

use super::{Leader, agenda::Agenda, lending::Lending, queries::describe};
use crate::{
    entry::{JobNumber, Millis},
    info::listed::{FoundJob, JobList, JobView, MAX_COUNTED, Selection},
    protocol::Answer,
    state::{Job, Phase, State, group_time},
};

/// The maximum number of jobs in one answer.
const PAGE_LEN: usize = 50;
/// The time after which no more excerpts are read for a page.
const READ_TIME: Duration = Duration::from_millis(50);

/// Returns `None` if the runtime is shutting down.
pub(super) async fn list(leader: Arc<Leader>, selection: &Selection) -> Option<Answer> {
    let now = group_time(leader.group.now());
    let Some(mut list) = leader.with(|agenda, state| select(agenda, state, selection, now)) else {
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
    let now = group_time(leader.group.now());
    leader.with(|agenda, state| {
        let look_in = |queue| {
            let view = state.jobs().by_id(queue, id).and_then(|(number, _)| {
                view(agenda.queues.entry(queue).or_default(), state, number, now)
            });
            let status = match &view {
                Some(view) => view.job.state.into(),
                None => state.end_of(queue, id, now)?.into(),
            };
            Some(FoundJob { queue: state.queue(queue)?.name.clone(), status, view })
        };
        match queue {
            Some(name) => state.number_of(name).and_then(look_in).into_iter().collect(),
            None => state.queues_after(None).filter_map(look_in).take(PAGE_LEN).collect(),
        }
    })
}

fn select(
    agenda: &mut Agenda,
    state: &State,
    selection: &Selection,
    now: Millis,
) -> Option<JobList> {
    let queue = state.number_of(&selection.queue)?;
    let lending = agenda.queues.entry(queue).or_default();
    let first = selection.after.map_or(0, |after| after.saturating_add(1));
    let shown = [selection.state];
    let numbers;
    let counts;
    if let Some(group) = &selection.group {
        let of = |phase, first| state.jobs().of_group(queue, group, phase, first);
        let counted = |phase| of(phase, 0).take(MAX_COUNTED);
        numbers = lending.list_among(state, |phase| of(phase, first), &shown, PAGE_LEN + 1);
        counts = lending.count_among(state, counted(Phase::Lent), |phase| counted(phase).count());
    } else {
        numbers = lending.list(state, queue, &shown, first, PAGE_LEN + 1);
        counts = lending.counts(state, queue);
    }
    let next = (numbers.len() > PAGE_LEN).then(|| numbers[PAGE_LEN - 1]);
    let jobs = numbers
        .into_iter()
        .take(PAGE_LEN)
        .filter_map(|job| view(lending, state, job, now));
    Some(JobList { jobs: jobs.collect(), counts, next })
}

fn view(lending: &Lending, state: &State, number: JobNumber, now: Millis) -> Option<JobView> {
    let job = state.jobs().get(number)?;
    let since = |time| Duration::from_millis(now.saturating_sub(time));
    Some(JobView {
        job: describe(state, number, job, lending.state_of(number, job), now),
        max_attempts: Some(state.retry_policy(number, job).attempts)
            .filter(|most| *most < u32::MAX),
        runtime: lending.loans.running_since(number).map(group_time).map(since),
        failed_ago: (job.phase == Phase::Failed).then(|| since(job.time)),
        excerpt: None,
    })
}

/// Blocks. It leaves out large jobs, whose excerpts cost as much as decoding them.
fn add_excerpts(leader: &Leader, views: &mut [JobView]) {
    let began = Instant::now();
    for view in views.iter_mut().take_while(|_| began.elapsed() < READ_TIME) {
        let number = view.job.number;
        if !leader.group.read(|state| state.jobs().get(number).is_some_and(Job::has_parts)) {
            view.excerpt = leader.excerpt(number).unwrap_or_else(|error| Some(error.to_string()));
        }
    }
}
