//! Tracks the jobs that are delivered again because they returned to their queue without an outcome.

use std::{collections::HashMap, time::Duration};

use dchan_core::{
    JobId,
    internal::{LentJob, environment, retry::ExponentialBackoff},
};

use crate::entry::{JobNumber, Millis};

/// The first and the longest delay before a job that no worker could decode is offered again. A
/// worker of the new version may be about to start, or may only be busy.
const UNREADABLE_BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// The jobs of a queue whose worker was lost, could not decode them, or has handed them back. It only
/// contains jobs that are still in the queue.
#[derive(Default)]
pub(crate) struct Redeliveries {
    /// Jobs whose lost worker may still acknowledge them. Each has its number, which tells it from a later job with the
    /// same id.
    lost: HashMap<JobId, (JobNumber, LentJob)>,
    /// For each job, the number of consecutive times that no worker could decode it.
    unreadable: HashMap<JobId, u32>,
    /// The Raft time at which each job was last handed back. The state has it as waiting since before it ran.
    returned: HashMap<JobId, Millis>,
}

impl Redeliveries {
    /// Records that the worker of a job is lost.
    pub(crate) fn on_lost(&mut self, id: JobId, number: JobNumber, lent: LentJob) {
        self.unreadable.remove(&id);
        self.lost.insert(id, (number, lent));
    }

    /// Removes the entry of a job whose worker was lost, and returns it if its number matches.
    pub(crate) fn take_lost(&mut self, id: JobId, number: JobNumber) -> Option<LentJob> {
        let (lent_number, lent) = self.lost.remove(&id)?;
        (lent_number == number).then_some(lent)
    }

    /// Records that no worker could decode a job. Returns its next delay: exponential backoff with
    /// jitter.
    pub(crate) fn on_unreadable(&mut self, id: JobId) -> Duration {
        let times = self.unreadable.entry(id).or_default();
        *times = times.saturating_add(1);

        let delay = UNREADABLE_BACKOFF.after(*times);
        let jitter = environment::jitter() / 4.0;
        delay.mul_f64(1.0 - jitter)
    }

    /// Returns the number of jobs that no worker could decode when they were last offered.
    pub(crate) fn unreadable(&self) -> usize {
        self.unreadable.len()
    }

    /// Stops counting the undecodable jobs that are not going to be offered again.
    pub(crate) fn retain_unreadable(&mut self, is_pending: impl Fn(JobId) -> bool) {
        self.unreadable.retain(|id, _| is_pending(*id));
    }

    pub(crate) fn on_returned(&mut self, id: JobId, now: Millis) {
        self.returned.insert(id, now);
    }

    pub(crate) fn returned_at(&self, id: JobId) -> Option<Millis> {
        self.returned.get(&id).copied()
    }

    /// Forgets the jobs that were handed back, and have since expired or been removed.
    pub(crate) fn retain_returned(&mut self, is_stored: impl Fn(JobId) -> bool) {
        self.returned.retain(|id, _| is_stored(*id));
    }

    /// Forgets the jobs for which `is_over` holds.
    pub(crate) fn forget_if(&mut self, is_over: impl Fn(JobId) -> bool) {
        self.lost.retain(|id, _| !is_over(*id));
        self.unreadable.retain(|id, _| !is_over(*id));
        self.returned.retain(|id, _| !is_over(*id));
    }

    /// Forgets jobs that have an outcome, or have left the queue.
    pub(crate) fn forget(&mut self, jobs: &[u128]) {
        // Usually no job has returned, and no id needs to be hashed.
        if self.lost.is_empty() && self.unreadable.is_empty() && self.returned.is_empty() {
            return;
        }

        for id in jobs.iter().copied().map(JobId) {
            self.lost.remove(&id);
            self.unreadable.remove(&id);
            self.returned.remove(&id);
        }
    }
}
