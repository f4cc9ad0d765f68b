//! Sends the jobs of durable queues to workers, and reports their outcomes.

mod find;
#[cfg(test)]
mod recorded_tests;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::find::JobState;
use super::{Node, guard::NodeGuard};
use crate::{
    Headers, JobCounts, JobId, Namespace, StoredMessage,
    channel::{HostNode, OpenError},
    lane::{Failure, Outcome, Passed, ReceiptCell},
    router::{Choice, Router},
};

/// The sources of the metrics for a node's queues.
#[derive(Default)]
pub(super) struct JobCounters {
    /// One callback per queue, which counts its jobs on demand.
    counters: Mutex<BTreeMap<Namespace, JobCounter>>,
    faults: Mutex<BTreeMap<Namespace, String>>,
}

/// Counts the jobs of a queue. Returns `None` if the queue is closed.
type JobCounter = Box<dyn Fn() -> Option<JobCounts> + Send + Sync>;

impl JobCounters {
    pub(super) fn read(&self) -> BTreeMap<Namespace, JobCounts> {
        let counters = self.counters.lock();
        counters.iter().filter_map(|(queue, count)| Some((queue.clone(), count()?))).collect()
    }

    pub(super) fn faults(&self) -> BTreeMap<Namespace, String> {
        self.faults.lock().clone()
    }
}

/// Sends jobs to workers on behalf of a durable queue, which stores them until they are done.
///
/// Jobs go only to the workers of the channel, never to its plain receivers. A `QueueSender` does not keep its node
/// running.
pub struct QueueSender {
    router: Arc<Router>,
    host: NodeGuard,
    outcomes: Arc<Outcomes>,
}

/// A job that a queue has [lent](QueueSender::lend) to a worker. As long as this value exists, a worker that was
/// considered lost can still report the job as done.
#[doc(hidden)]
#[derive(Debug)]
pub struct LentJob(Arc<ReceiptCell>);

impl LentJob {
    /// Returns whether the job has a final outcome.
    pub fn is_settled(&self) -> bool {
        self.0.outcome().is_some()
    }
}

/// A job that a durable queue sends to a worker.
#[derive(Clone, Debug)]
pub struct QueuedJob {
    /// The id of the job, which is visible to workers.
    pub id: JobId,
    /// The number of previous attempts.
    pub attempts: u32,
    /// The headers of the job.
    pub headers: Headers,
    /// The payload of the job.
    pub message: StoredMessage,
}

/// The outcome of sending a queued job to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// A worker completed the job.
    Done,
    /// The attempt failed.
    Failed {
        /// The reason for the failure.
        reason: String,
        /// The delay that the worker requested before the next attempt.
        retry_in: Option<Duration>,
    },
    /// The worker refused the job, because no attempt can succeed.
    Refused {
        /// The reason for the refusal.
        reason: String,
    },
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
#[derive(Default)]
struct Outcomes {
    waiting: Mutex<VecDeque<(JobId, JobOutcome)>>,
    added: Notify,
}

impl Outcomes {
    fn add(&self, job: JobId, outcome: JobOutcome) {
        self.waiting.lock().push_back((job, outcome));
        self.added.notify_one();
    }
}

/// Observes the outcome of one job.
struct JobObserver {
    id: JobId,
    failure: Mutex<Option<JobOutcome>>,
    outcomes: Arc<Outcomes>,
}

impl fmt::Debug for JobObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobObserver").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Passed for JobObserver {
    fn may_come_again(&self) {}

    fn on_failure(&self, why: &Failure) {
        let failed = match why.clone() {
            Failure::Failed(reason, retry_in) => JobOutcome::Failed { reason, retry_in },
            Failure::Refused(reason) => JobOutcome::Refused { reason },
            Failure::Lost { .. } => return self.outcomes.add(self.id, JobOutcome::Lost),
            Failure::Unreadable => return,
        };
        *self.failure.lock() = Some(failed);
    }

    fn on_outcome(&self, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Taken => JobOutcome::Done,
            Outcome::Failed => self.failure.lock().take().unwrap_or(JobOutcome::Unknown),
            Outcome::Undecodable => JobOutcome::Unreadable,
            Outcome::NoReceiver => JobOutcome::Returned,
            Outcome::Unknown => JobOutcome::Unknown,
        };
        self.outcomes.add(self.id, outcome);
    }
}

impl Node {
    /// Opens the sender that a durable queue uses to dispatch its jobs.
    ///
    /// The jobs go to the workers of the channel `name`, including workers that open later. Open only one such sender
    /// per name.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the sender cannot be opened.
    pub fn queue_sender(&self, name: &str) -> Result<QueueSender, OpenError> {
        self.open_queue_sender(name, Choice::for_queue())
    }

    /// Like [`queue_sender`](Self::queue_sender), but the queue takes back every job that no worker holds. A job that a
    /// worker returns or loses is not redelivered until the queue [lends](QueueSender::lend) it again.
    #[doc(hidden)]
    pub fn queue_lender(&self, name: &str) -> Result<QueueSender, OpenError> {
        self.open_queue_sender(name, Choice::for_lender())
    }

    fn open_queue_sender(&self, name: &str, choice: Choice) -> Result<QueueSender, OpenError> {
        let router = self.inner().acquire_router_with(Namespace::new(name)?, choice)?;
        let host = NodeGuard::that_lets_stop(self.inner().clone());
        Ok(QueueSender { router, host, outcomes: Arc::default() })
    }

    /// Adds the job counts of a queue to the node's [metrics](Self::metrics).
    ///
    /// `count` is called each time the metrics are collected, and must return `None` once the queue is closed.
    pub fn count_jobs(
        &self,
        queue: Namespace,
        count: impl Fn() -> Option<JobCounts> + Send + Sync + 'static,
    ) {
        self.inner().job_counts.counters.lock().insert(queue, Box::new(count));
    }

    /// Sets or clears the [fault](crate::Metrics::queue_faults) of a queue. Returns whether the fault changed.
    #[doc(hidden)]
    pub fn set_queue_fault(&self, queue: &Namespace, fault: Option<String>) -> bool {
        let mut faults = self.inner().job_counts.faults.lock();
        match fault {
            Some(fault) => faults.insert(queue.clone(), fault.clone()) != Some(fault),
            None => faults.remove(queue).is_some(),
        }
    }
}

impl QueueSender {
    /// Waits until a worker has a free slot. Returns `false` if the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn has_room(&self) -> bool {
        self.router.reserve_in_line().await.is_some()
    }

    /// Returns whether a worker has a free slot right now.
    pub fn has_room_now(&self) -> bool {
        self.router.reserve().is_ok()
    }

    /// Waits until the node stops.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn closed(&self) {
        self.router.closed().await;
    }

    /// Sends a job. If no worker has a free slot, the job is buffered in this process, so call
    /// [`has_room`](Self::has_room) first.
    pub fn send(&self, job: QueuedJob) {
        self.lend(job, None, None);
    }

    /// Like [`has_room`](Self::has_room), but reserves the worker's slot against other nodes until the result is
    /// dropped.
    #[doc(hidden)]
    pub async fn keep_place(&self) -> Option<impl Send + '_> {
        self.router.keep_place().await
    }

    /// Like [`send`](Self::send), but returns a handle to the job.
    ///
    /// `stamp` distinguishes the job from earlier and later jobs with the same id. `lost` is the handle from an earlier
    /// attempt whose worker was lost; passing it ensures that only the first `done` counts.
    #[doc(hidden)]
    pub fn lend(&self, job: QueuedJob, stamp: Option<u64>, lost: Option<LentJob>) -> LentJob {
        let QueuedJob { id, attempts, headers, message } = job;
        let lent = lost.unwrap_or_else(|| {
            let receipt = ReceiptCell::patient();
            receipt.set_headers(headers);
            receipt.set_job(id);
            receipt.set_queued(stamp);
            let outcomes = self.outcomes.clone();
            receipt.hold_passed(vec![Arc::new(JobObserver {
                id,
                failure: Mutex::default(),
                outcomes,
            })]);
            LentJob(Arc::new(receipt))
        });
        let attempts = attempts.try_into().unwrap_or(u8::MAX);
        self.router.send_queued(message.to_bytes(), attempts, lent.0.clone());
        lent
    }

    /// Takes back the jobs that are waiting in this process for a worker. The outcome of each is `Unreadable` if a
    /// worker failed to decode it, and `Returned` otherwise.
    #[doc(hidden)]
    pub fn recall(&self) {
        self.router.recall();
    }

    /// Returns whether the node is stopping or has stopped.
    #[doc(hidden)]
    pub fn is_closed(&self) -> bool {
        self.router.is_closed()
    }

    /// Waits until at least one outcome is available, then moves all available outcomes to `into`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) {
        while !self.take_outcomes(into) {
            self.outcomes.added.notified().await;
        }
    }

    /// Moves all available outcomes to `into` without waiting. Returns whether there were any.
    pub fn take_outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) -> bool {
        let mut waiting = self.outcomes.waiting.lock();
        let has_some = !waiting.is_empty();
        into.extend(waiting.drain(..));
        has_some
    }

    /// Returns the maximum size of a job in bytes, including the schema of its type.
    pub fn max_message(&self) -> u64 {
        self.router.max_message
    }
}

impl Drop for QueueSender {
    fn drop(&mut self) {
        self.host.release_router(&self.router);
    }
}

impl fmt::Debug for QueueSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueSender").field("namespace", &self.router.namespace).finish()
    }
}
