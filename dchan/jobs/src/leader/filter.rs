//! Decides whether the conditions of a selection hold for a job, as far as the state tells. It reads no contents.

use std::time::Duration;

use dchan_report::internal::reason_matches;

use super::lending::Lending;
use crate::{
    JobState,
    entry::{JobNumber, Role, Step},
    info::selection::{Change, Condition, Field, Selection, Start},
    state::{Job, Phase, QueueNumber, State, raft_time},
};

/// A selection, applied to its queue at one moment.
pub(super) struct Filter<'a> {
    pub(super) selection: &'a Selection,
    pub(super) start: Start,
    pub(super) state: &'a State,
    pub(super) queue: QueueNumber,
    pub(super) lending: &'a Lending,
}

impl<'a> Filter<'a> {
    /// Returns the next `most` jobs that the indexes of states and groups leave to be looked at.
    pub(super) fn candidates(&self, first: JobNumber, most: usize) -> Vec<JobNumber> {
        let states = self.selection.states();
        let group = self.selection.conditions.iter().find_map(|condition| match condition {
            Condition::Group(name) => Some(name),
            _ => None,
        });

        let mut numbers = match group {
            Some(group) => {
                let of_group = |phase| self.state.jobs().of_group(self.queue, group, phase, first);
                self.lending.list_among(self.state, of_group, &states, most)
            }
            None => self.lending.list(self.state, self.queue, &states, first, most),
        };
        numbers.retain(|number| *number < self.start.end);
        numbers
    }

    /// Returns the number of jobs in the states that are selected.
    pub(super) fn count_in_states(&self) -> usize {
        let counts = self.lending.counts(self.state, self.queue);
        let count_of = |state| match state {
            JobState::Waiting => counts.waiting,
            JobState::Delayed => counts.delayed,
            JobState::Running => counts.running,
            JobState::Failed => counts.failed,
        };
        self.selection.states().into_iter().map(count_of).sum()
    }

    /// Returns the job with this number if it matches, provided that it contains the texts that are searched for.
    pub(super) fn matching(&self, number: JobNumber) -> Option<&'a Job> {
        let jobs = self.state.jobs();
        let job = jobs.get(number)?;

        let is_gone = jobs.is_dead(number) || jobs.options(number).is_cancelled;
        if is_gone || job.queue != self.queue || number >= self.start.end {
            return None;
        }

        let shown = self.lending.state_of(number, job);
        let mut conditions = self.selection.conditions.iter();
        conditions
            .all(|condition| condition.admits(shown) && self.holds(condition, number, job))
            .then_some(job)
    }

    /// Returns the steps that change those of these jobs that still match.
    pub(super) fn steps(&self, change: Change, numbers: &[JobNumber]) -> Vec<Step> {
        let queue = &self.selection.queue;

        // Only retries and removals have steps for many jobs.
        let mut steps = Vec::new();
        let mut idle = Vec::new();
        for &number in numbers {
            let Some(job) = self.matching(number) else {
                continue;
            };
            let id = job.id();

            match (change, self.lending.state_of(number, job)) {
                (Change::RunNow, _) => steps.push(Step::RunNow(queue.clone(), id)),
                (Change::Cancel, JobState::Running) => {
                    steps.push(Step::Cancel { queue: queue.clone(), id, running: Some(number) });
                }
                (_, JobState::Running) => {}
                _ => idle.push(number),
            }
        }

        match change {
            Change::Retry => steps.push(Step::Retry(idle, None)),
            Change::Discard | Change::Cancel => steps.push(Step::Discard(idle, None)),
            Change::RunNow => {}
        }
        steps
    }

    /// Returns whether a condition holds for a job whose state it admits.
    fn holds(&self, condition: &Condition, number: JobNumber, job: &Job) -> bool {
        if self.may_have_begun_to_hold(condition, number, job) {
            return false;
        }

        let reason = job.reason().unwrap_or_default();
        match condition {
            Condition::Counted { reason: pattern, until } => {
                job.time <= *until && reason_matches(pattern, reason)
            }
            Condition::Retrying => self.is_retrying(number, job),
            Condition::Scheduled => job.awaited_batch().is_none() && !self.is_retrying(number, job),
            Condition::Allows(Change::RunNow) if self.selection.runs_only_retries() => {
                self.is_retrying(number, job)
            }
            Condition::Allows(Change::RunNow) => job.awaited_batch().is_none(),
            Condition::Allows(Change::Retry) => !job.is_held_back(),
            Condition::Id(_)
            | Condition::Group(_)
            | Condition::Reason(_)
            | Condition::Resembles(..) => {
                let group = self.state.jobs().options(number).group.as_deref();
                condition.admits_names(job.id(), group, reason)
            }
            Condition::Batch(id) => job.role() == Some(&Role::Member(*id)),
            Condition::OlderThan(least) | Condition::FailedFor(least) => {
                self.age(number, job) >= *least
            }
            Condition::NewerThan(limit) => self.age(number, job) < *limit,
            Condition::State(_) | Condition::Allows(_) | Condition::Contains(_) => true,
        }
    }

    /// Returns whether a job may fulfil a condition only because it has changed since the scan began. Such a job must not
    /// take the place of one that a person has counted.
    fn may_have_begun_to_hold(&self, condition: &Condition, number: JobNumber, job: &Job) -> bool {
        let Start { states_until, raft_time: began, is_repeat, .. } = self.start;
        let returned_at = self.lending.redeliveries.returned_at(job.id()).unwrap_or(0);
        let has_moved = self.state.jobs().since(number, job).max(returned_at) > states_until;

        match condition {
            Condition::State(JobState::Running) => {
                // No entry tells when a job is handed out, so that is unknown if an earlier leader has done it.
                match self.lending.loans.running_since(number) {
                    Some(since) => raft_time(since) > began.max(states_until),
                    None => has_moved,
                }
            }
            Condition::State(_)
            | Condition::Retrying
            | Condition::Scheduled
            | Condition::FailedFor(_)
            | Condition::Allows(Change::Retry | Change::RunNow) => has_moved,
            Condition::Allows(Change::Discard) if job.phase == Phase::Failed => has_moved,
            // These can hold through many attempts, and the state does not tell since when. So a single scan takes a job
            // that has had another attempt, and only a repeat leaves it alone.
            Condition::Reason(_)
            | Condition::Resembles(Field::Reason, _)
            | Condition::OlderThan(_)
            | Condition::NewerThan(_)
            | Condition::Allows(Change::Discard) => {
                is_repeat && has_moved && (job.was_lent() || job.phase == Phase::Failed)
            }
            Condition::Counted { .. }
            | Condition::Id(_)
            | Condition::Group(_)
            | Condition::Batch(_)
            | Condition::Contains(_)
            | Condition::Resembles(..)
            | Condition::Allows(Change::Cancel) => false,
        }
    }

    fn is_retrying(&self, number: JobNumber, job: &Job) -> bool {
        self.state.is_retrying(number, job, self.start.raft_time)
    }

    /// Returns the age that a job had when the scan began: the time since its failure, or else since its push.
    fn age(&self, number: JobNumber, job: &Job) -> Duration {
        if job.phase == Phase::Failed {
            Duration::from_millis(self.state.jobs().failed_for(number, job, self.start.raft_time))
        } else {
            Duration::from_secs(self.start.wall.saturating_sub(job.pushed_at.into()))
        }
    }
}
