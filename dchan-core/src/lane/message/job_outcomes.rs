//! The sink through which a durable queue learns the outcomes of its jobs.

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Outcome;
use crate::{JobId, base::retry::Failure};

/// The outcome of sending a queued job to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// A worker completed the job.
    Done,
    /// The attempt has ended without success, and the worker has said why or has stopped.
    Failed(Failure),
    /// The worker was lost, and the job is redelivered to another worker. This outcome is not final: another one
    /// follows.
    Lost,
    /// No worker can decode the job or accept a job of its size.
    Unreadable,
    /// No worker started the job, and it was returned to the queue.
    Returned,
    /// The node has stopped. A worker may still have the job.
    Unknown,
}

/// Outcomes that the queue has not collected yet. Their number is bounded by the number of its jobs that workers hold.
#[derive(Debug, Default)]
pub(crate) struct JobOutcomes {
    waiting: Mutex<Vec<(JobId, JobOutcome)>>,
    added: Notify,
}

impl JobOutcome {
    /// Combines the outcome of a job's message with the failure that caused it, if there was one.
    pub(super) fn new(outcome: Outcome, failure: Option<Failure>) -> Self {
        match (outcome, failure) {
            (_, Some(failure)) => Self::Failed(failure),
            (Outcome::Taken, _) => Self::Done,
            (Outcome::Undecodable, _) => Self::Unreadable,
            (Outcome::NoReceiver, _) => Self::Returned,
            (Outcome::Failed | Outcome::Unknown, _) => Self::Unknown,
        }
    }
}

impl JobOutcomes {
    /// Adds an outcome. The caller may hold locks.
    pub(super) fn add(&self, job: JobId, outcome: JobOutcome) {
        self.waiting.lock().push((job, outcome));
        self.added.notify_one();
    }

    /// Waits until there is at least one outcome, then moves all of them to `into`.
    pub(crate) async fn wait(&self, into: &mut Vec<(JobId, JobOutcome)>) {
        // An outcome that is added between the two calls is not missed, because `notify_one` stores its notification.
        while !self.take(into) {
            self.added.notified().await;
        }
    }

    /// Moves all outcomes to `into`. Returns whether there were any.
    pub(crate) fn take(&self, into: &mut Vec<(JobId, JobOutcome)>) -> bool {
        let mut waiting = self.waiting.lock();
        let has_some = !waiting.is_empty();
        into.append(&mut waiting);
        has_some
    }
}
