//! Tells a test cluster which work is left, while it waits for the queues to run empty.

use std::time::Duration;

use dchan_core::{Namespace, internal::quoted};

use super::{Leader, queries::describe};
use crate::{
    JobState, QueueJob,
    entry::{JobNumber, Role},
    state::{Job, Phase, State, raft_time},
};

/// A job that never gives up counts as stuck after so many attempts.
const MAX_ENDLESS_ATTEMPTS: u32 = 100;

/// What keeps the queues of a test cluster from being empty.
pub struct WorkLeft {
    /// Describes each queue with jobs that wait, run or are to be retried, and a batch that cannot end.
    pub queues: Vec<String>,
    /// The time until the next backoff ends or a rate allows more, if no job is running.
    pub idle_for: Option<Duration>,
    /// A job keeps failing, and never gives up.
    pub is_endless: bool,
    /// A job waits or runs, or its delay is over.
    pub has_due_jobs: bool,
}

impl Leader {
    /// Returns the work that is left. A job that was pushed with a delay, and has never been lent, counts only if a
    /// follow-up waits for it. That follow-up counts from the commit that ends its batch.
    pub fn work_left(&self) -> WorkLeft {
        let now = self.raft.now();
        let view = self.node.view().borrow().clone();

        self.with(|agenda, state| {
            let jobs = state.jobs();
            let mut queues = Vec::new();
            // The Raft times at which a retry or a rate lets a job begin.
            let mut due_times = Vec::new();
            let mut is_endless = false;
            let mut has_due_jobs = false;

            for (&number, lending) in &agenda.queues {
                let Some(queue) = state.queue(number) else {
                    continue;
                };

                let mut counts = lending.counts(state, number);
                // This includes the cancelled jobs, whose handlers a test must be able to wait for.
                counts.running = lending.loans.running_count();
                let delayed: Vec<_> = jobs
                    .in_phase(number, Phase::Delayed, 0)
                    .filter_map(|job| jobs.get(job))
                    .filter(|job| job.awaited_batch().is_none())
                    .collect();
                has_due_jobs |= counts.waiting + counts.running > 0
                    || delayed.iter().any(|job| job.time <= raft_time(now));

                let pending: Vec<_> = delayed
                    .into_iter()
                    .filter(|job| job.was_lent() || is_awaited(state, job))
                    .collect();
                if counts.waiting + counts.running + pending.len() == 0 {
                    continue;
                }

                due_times.extend(pending.iter().map(|job| Duration::from_millis(job.time)));
                if counts.waiting > 0 {
                    due_times.extend(lending.rate_due(now));
                }

                let mut text = format!(
                    "{} has {} waiting, {} running and {} to be retried",
                    quoted(queue.name.as_str()),
                    counts.waiting,
                    counts.running,
                    pending.len()
                );
                if queue.is_paused {
                    text += ", and is paused";
                } else if view.receivers_of(&queue.name).next().is_none() {
                    text += ", and no worker";
                }

                let lent = jobs.in_phase(number, Phase::Lent, 0).filter_map(|job| jobs.get(job));
                if let Some(reason) = pending.into_iter().chain(lent).find_map(|job| job.reason()) {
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

            if let Some((id, _)) = state.batches().idle().next() {
                queues.push(format!("the batch {id} was never closed with `after_batch`"));
            }
            if let Some((id, _)) = state.batches().restored().next() {
                queues.push(format!("the batch {id} waits for `resume_restored`"));
            }

            let is_idle = agenda.running().next().is_none();
            let idle_for = match due_times.into_iter().min() {
                Some(due) if is_idle => Some(due.saturating_sub(now)),
                _ => None,
            };
            WorkLeft { queues, is_endless, idle_for, has_due_jobs }
        })
    }

    /// Lists the failed jobs of all queues.
    pub fn failed_jobs(&self) -> Vec<(Namespace, QueueJob)> {
        self.list_all(Phase::Failed, JobState::Failed, |_| true)
    }

    /// Lists the jobs of all queues that wait for another attempt.
    pub fn jobs_to_retry(&self) -> Vec<(Namespace, QueueJob)> {
        self.list_all(Phase::Delayed, JobState::Delayed, Job::was_lent)
    }

    fn list_all(
        &self,
        phase: Phase,
        shown: JobState,
        is_wanted: fn(&Job) -> bool,
    ) -> Vec<(Namespace, QueueJob)> {
        let now = raft_time(self.raft.now());
        self.raft.read(|state| {
            let mut listed = Vec::new();
            for queue in state.queues_after(None) {
                for number in state.jobs().in_phase(queue, phase, 0) {
                    if let Some(job) = state.jobs().get(number)
                        && let Some(stored) = state.queue(queue)
                        && is_wanted(job)
                    {
                        let described = describe(state, number, job, shown, now);
                        listed.push((stored.name.clone(), described));
                    }
                }
            }
            listed
        })
    }
}

/// Returns whether a job is a member of a closed batch.
fn is_awaited(state: &State, job: &Job) -> bool {
    let Some(Role::Member(id)) = job.role() else {
        return false;
    };
    state.batches().get(*id).is_some_and(|batch| batch.counts().is_closed)
}

fn fails_for_ever(state: &State, number: JobNumber) -> bool {
    state.jobs().get(number).is_some_and(|job| {
        state.jobs().attempts(number, job) >= MAX_ENDLESS_ATTEMPTS
            && state.retry_policy(number, job).attempts == u32::MAX
    })
}
