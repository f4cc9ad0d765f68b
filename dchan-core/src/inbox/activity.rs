//! Statistics about a worker's jobs, for the metrics and the cluster overview (`dchan top`).

use std::{collections::VecDeque, sync::Arc};

use tokio::time::Instant;

use super::{Arrived, InboxJobId};
use crate::{base::retry::Cause, metrics::Durations, wire::NackReason};

/// The most jobs that a worker times at once. A worker with more slots is assumed to run short jobs, for which reading the
/// clock is too costly, so it times only a sample.
const MAX_TIMED_JOBS: usize = 64;
/// That sample has one in so many jobs. A prime hardly falls into step with a pattern in the jobs.
const SAMPLE_PERIOD: u64 = 17;
/// The number of failed attempts that a worker remembers.
const MAX_RECENT_FAILURES: usize = 16;

/// The job outcomes of a worker, and the jobs that it is running.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) done: u64,
    pub(crate) failed: u64,
    /// The number of consecutive failures since the last completed job.
    pub(crate) failed_in_row: u64,
    /// The last failed attempts, oldest first.
    pub(crate) recent_failures: VecDeque<FailedAttempt>,
    /// The last logged reason why a job did not fit the type of the worker.
    pub(crate) unreadable: Option<Arc<str>>,
    /// The timed jobs that the application has, in any order. `None` if start times are not recorded.
    begun: Option<Vec<Begun>>,
    /// Only a sample of the jobs is timed.
    is_sampling: bool,
    /// How long the completed and failed attempts took. It is allocated on first use, because every plain receiver has
    /// this struct too.
    runs: Option<Box<Durations>>,
}

/// An attempt that has failed at a worker.
#[derive(Clone, Debug)]
pub struct FailedAttempt {
    /// `None` for most jobs of a worker with more than 64 slots, which tracks only a sample of them.
    pub job: Option<crate::JobId>,
    /// Why the attempt has ended.
    pub cause: Cause,
    /// The reason that the worker gave.
    pub reason: Arc<str>,
    /// Whether the worker has refused, postponed or cut short the job, which says nothing about the worker's health.
    pub is_deliberate: bool,
}

/// A job that the application has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    inbox_id: InboxJobId,
    pub(crate) id: crate::JobId,
    pub(crate) at: Instant,
}

impl Activity {
    /// Starts recording the start times of jobs.
    pub(super) fn track_start_times(&mut self, slots: u64) {
        self.begun = Some(Vec::new());
        self.is_sampling = slots > MAX_TIMED_JOBS as u64;
    }

    /// Stops recording the start times of jobs.
    pub(super) fn ignore_start_times(&mut self) {
        self.begun = None;
    }

    /// Records that the application gets a job.
    pub(super) fn on_begun(&mut self, job: &Arrived) {
        if !self.is_in_sample(job.id) {
            return;
        }
        let Some(begun) = &mut self.begun else {
            return;
        };
        if self.is_sampling && begun.len() >= MAX_TIMED_JOBS {
            return;
        }

        let id = job.body.meta().and_then(|meta| meta.job).unwrap_or(job.first_id);
        begun.push(Begun { inbox_id: job.id, id, at: Instant::now() });
    }

    /// Records the outcome of a job. `nack` says why it was not finished.
    pub(super) fn on_settled(&mut self, job: InboxJobId, nack: Option<&NackReason>) {
        let begun = self.remove_begun(job);

        match nack {
            // The job has used no attempt here, so it is neither counted nor timed.
            Some(NackReason::Returned | NackReason::Undecodable) => return,
            None => {
                self.done += 1;
                self.failed_in_row = 0;
            }
            Some(nack) => self.on_nacked(begun.map(|begun| begun.id), nack),
        }

        if let Some(begun) = begun {
            self.runs.get_or_insert_default().record(begun.at.elapsed());
        }
    }

    /// Records an attempt that has ended without success. A snoozed job has run, but is neither done nor failed.
    fn on_nacked(&mut self, job: Option<crate::JobId>, nack: &NackReason) {
        let Some(failure) = nack.failed_attempt() else {
            return;
        };
        self.failed += 1;
        self.failed_in_row += 1;

        if self.recent_failures.len() == MAX_RECENT_FAILURES {
            self.recent_failures.pop_front();
        }
        self.recent_failures.push_back(FailedAttempt {
            job,
            cause: failure.cause(),
            reason: failure.reason().into(),
            is_deliberate: !matches!(nack, NackReason::Failed(_)),
        });
    }

    /// Removes the record of a job's start. `None` if the job has not begun, or is not timed.
    fn remove_begun(&mut self, job: InboxJobId) -> Option<Begun> {
        if !self.is_in_sample(job) {
            return None;
        }

        let begun = self.begun.as_mut()?;
        let index = begun.iter().position(|begun| begun.inbox_id == job)?;
        Some(begun.swap_remove(index))
    }

    fn is_in_sample(&self, job: InboxJobId) -> bool {
        !self.is_sampling || job.number.is_multiple_of(SAMPLE_PERIOD)
    }

    /// Returns how long the completed and failed attempts took, or `None` if jobs are not timed.
    pub(crate) fn runs(&self) -> Option<Durations> {
        self.begun.is_some().then(|| self.runs.as_deref().cloned().unwrap_or_default())
    }

    /// The timed job that the application has had for longest.
    pub(crate) fn oldest(&self) -> Option<Begun> {
        self.begun.iter().flatten().min_by_key(|begun| begun.at).copied()
    }
}
