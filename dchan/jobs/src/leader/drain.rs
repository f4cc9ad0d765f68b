//! Tells a test cluster which work is left, while it waits for the queues to run empty.

use std::time::Duration;

use dchan_core::Namespace;

use super::{Leader, queries::describe};
use crate::{
    JobState, QueueJob,
    entry::JobNumber,
    state::{Phase, State, group_time},
};

/// A job that never gives up counts as stuck after so many attempts.
const MAX_ENDLESS_ATTEMPTS: u32 = 100;

pub struct WorkLeft {
    /// Describes each queue with jobs that wait, run or are to be retried.
    pub queues: Vec<String>,
    /// The time until the next backoff ends or a rate allows more, if no job is running.
    pub idle_for: Option<Duration>,
    /// A job keeps failing, and never gives up.
    pub is_endless: bool,
}

impl Leader {
    pub fn work_left(&self) -> WorkLeft {
        let now = self.group.now();
        let view = self.node.view().borrow().clone();
        self.with(|agenda, state| {
            let jobs = state.jobs();
            let mut queues = Vec::new();
            let mut times = Vec::new();
            let mut is_endless = false;
            for (&number, lending) in &agenda.queues {
                let Some(queue) = state.queue(number) else {
                    continue;
                };
                let mut counts = lending.counts(state, number);
                // This includes the cancelled jobs, whose handlers a test must be able to wait for.
                counts.running = lending.loans.running_count();
                let delayed =
                    jobs.in_phase(number, Phase::Delayed, 0).filter_map(|job| jobs.get(job));
                let retried: Vec<_> = delayed.filter(|job| job.was_lent()).collect();
                if counts.waiting + counts.running + retried.len() == 0 {
                    continue;
                }
                times.extend(retried.iter().map(|job| Duration::from_millis(job.time)));
                times.extend(lending.rate_due(now).filter(|_| counts.waiting > 0));

                let mut text = format!(
                    "{:?} has {} waiting, {} running and {} to be retried",
                    queue.name.as_str(),
                    counts.waiting,
                    counts.running,
                    retried.len()
                );
                if queue.is_paused {
                    text += ", and is paused";
                } else if view.receivers_of(&queue.name).next().is_none() {
                    text += ", and no worker";
                }
                let lent = jobs.in_phase(number, Phase::Lent, 0).filter_map(|job| jobs.get(job));
                if let Some(reason) = retried.into_iter().chain(lent).find_map(|job| job.reason()) {
                    text += &format!(" (an attempt has failed: {reason})");
                }
                if jobs.in_phase(number, Phase::Delayed, 0).any(|job| fails_for_ever(state, job)) {
                    text += &format!(
                        ", and a job that never gives up has failed {MAX_ENDLESS_ATTEMPTS} times"
                    );
                    is_endless = true;
                }
                queues.push(text);
            }
            let due = times.into_iter().min().filter(|_| agenda.running().next().is_none());
            WorkLeft { queues, is_endless, idle_for: due.map(|due| due.saturating_sub(now)) }
        })
    }

    /// Lists the failed jobs of all queues.
    pub fn failed_jobs(&self) -> Vec<(Namespace, QueueJob)> {
        let now = group_time(self.group.now());
        self.group.read(|state| {
            let numbers = state
                .queues_after(None)
                .flat_map(|queue| state.jobs().in_phase(queue, Phase::Failed, 0));
            let with_queue = |number| {
                let job = state.jobs().get(number)?;
                Some((
                    state.queue(job.queue)?.name.clone(),
                    describe(state, number, job, JobState::Failed, now),
                ))
            };
            numbers.filter_map(with_queue).collect()
        })
    }
}

fn fails_for_ever(state: &State, number: JobNumber) -> bool {
    state.jobs().get(number).is_some_and(|job| {
        state.jobs().attempts(number, job) >= MAX_ENDLESS_ATTEMPTS
            && state.retry_policy(number, job).attempts == u32::MAX
    })
}
