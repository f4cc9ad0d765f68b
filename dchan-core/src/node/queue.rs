//! Sending the jobs of durable queues, and finding out what has become of them.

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

/// What the metrics say of the queues of a node.
#[derive(Default)]
pub(super) struct JobCounters {
    /// Count the jobs of each queue when they are asked.
    counters: Mutex<BTreeMap<Namespace, JobCounter>>,
    faults: Mutex<BTreeMap<Namespace, String>>,
}

/// `None` if the queue is closed.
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

/// Sends the jobs of a queue, which keeps them until they are done.
///
/// They go to the workers of a channel, and not to its plain receivers. It does not keep its node running.
pub struct QueueSender {
    router: Arc<Router>,
    host: NodeGuard,
    outcomes: Arc<Outcomes>,
}

/// A job that a queue has [lent](QueueSender::lend) to a worker. If that worker is lost, it can report the job as done for as
/// long as this is kept.
#[doc(hidden)]
#[derive(Debug)]
pub struct LentJob(Arc<ReceiptCell>);

impl LentJob {
    /// Whether the job has had its final outcome.
    pub fn is_settled(&self) -> bool {
        self.0.outcome().is_some()
    }
}

/// A job of a queue.
#[derive(Clone, Debug)]
pub struct QueuedJob {
    /// Its id, which workers see.
    pub id: JobId,
    /// How many attempts there were.
    pub attempts: u32,
    /// Its headers.
    pub headers: Headers,
    /// Its content.
    pub message: StoredMessage,
}

/// What has become of a job of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// A worker has done it.
    Done,
    /// The attempt has failed.
    Failed {
        /// Why.
        reason: String,
        /// The time after which the worker wants to have the next attempt.
        retry_in: Option<Duration>,
    },
    /// The worker says that no attempt will succeed.
    Refused {
        /// Why.
        reason: String,
    },
    /// The worker was lost, and another one gets the job. This is not the end: another outcome will follow.
    Lost,
    /// No worker can read it, or has room for one so large.
    Unreadable,
    /// No worker has begun it, and none will.
    Returned,
    /// The node has stopped. A worker may have the job.
    Unknown,
}

/// Outcomes that the queue has not taken yet. There are as many as workers have jobs of it.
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

/// Learns what becomes of one job.
struct Watched {
    id: JobId,
    failure: Mutex<Option<JobOutcome>>,
    outcomes: Arc<Outcomes>,
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Passed for Watched {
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
    /// Opens the sender of a queue. Its jobs go to the workers of the channel `name`, also to those that are opened later.
    /// There should be one for each name.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn queue_sender(&self, name: &str) -> Result<QueueSender, OpenError> {
        self.open_queue_sender(name, Choice::for_queue())
    }

    /// As [`queue_sender`](Self::queue_sender), for a queue that keeps each job which no worker has. A job that a worker
    /// returns or loses goes to no other one before the queue [lends](QueueSender::lend) it again.
    #[doc(hidden)]
    pub fn queue_lender(&self, name: &str) -> Result<QueueSender, OpenError> {
        self.open_queue_sender(name, Choice::for_lender())
    }

    fn open_queue_sender(&self, name: &str, choice: Choice) -> Result<QueueSender, OpenError> {
        let router = self.inner().acquire_router_with(Namespace::new(name)?, choice)?;
        let host = NodeGuard::that_lets_stop(self.inner().clone());
        Ok(QueueSender { router, host, outcomes: Arc::default() })
    }

    /// Adds the jobs of a queue to the [metrics](Self::metrics). `count` is called for these each time, and returns `None`
    /// once the queue is closed.
    pub fn count_jobs(
        &self,
        queue: Namespace,
        count: impl Fn() -> Option<JobCounts> + Send + Sync + 'static,
    ) {
        self.inner().job_counts.counters.lock().insert(queue, Box::new(count));
    }

    /// Sets or clears the [fault](crate::Metrics::queue_faults) of a queue. Returns whether that has changed it.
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
    /// Waits until a worker has room for a job. `false`: the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn has_room(&self) -> bool {
        self.router.reserve_in_line().await.is_some()
    }

    /// Whether a worker has room for a job now.
    pub fn has_room_now(&self) -> bool {
        self.router.reserve().is_ok()
    }

    /// Waits until the node stops.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn closed(&self) {
        self.router.closed().await;
    }

    /// Sends a job. If no worker has room, it waits in this process: call [`has_room`](Self::has_room) before.
    pub fn send(&self, job: QueuedJob) {
        self.lend(job, None, None);
    }

    /// As [`has_room`](Self::has_room), but the worker's place is kept from other nodes until the result is dropped.
    #[doc(hidden)]
    pub async fn keep_place(&self) -> Option<impl Send + '_> {
        self.router.keep_place().await
    }

    /// As [`send`](Self::send). `stamp` tells the job from earlier and later ones with its id. `lost`: what this has
    /// returned for an earlier attempt whose worker was lost, so that only the first `done` counts.
    #[doc(hidden)]
    pub fn lend(&self, job: QueuedJob, stamp: Option<u64>, lost: Option<LentJob>) -> LentJob {
        let QueuedJob { id, attempts, headers, message } = job;
        let lent = lost.unwrap_or_else(|| {
            let receipt = ReceiptCell::patient();
            receipt.set_headers(headers);
            receipt.set_job(id);
            receipt.set_queued(stamp);
            let outcomes = self.outcomes.clone();
            receipt.hold_passed(vec![Arc::new(Watched {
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

    /// Takes back the jobs that wait in this process for a worker. Their outcome is `Unreadable` if some worker has failed
    /// to read them, and otherwise `Returned`.
    #[doc(hidden)]
    pub fn recall(&self) {
        self.router.recall();
    }

    /// Whether the node has stopped, or stops.
    #[doc(hidden)]
    pub fn is_closed(&self) -> bool {
        self.router.is_closed()
    }

    /// Waits for outcomes, and moves all that there are to `into`.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) {
        while !self.take_outcomes(into) {
            self.outcomes.added.notified().await;
        }
    }

    /// Moves all outcomes that there are to `into`. Returns whether there were some.
    pub fn take_outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) -> bool {
        let mut waiting = self.outcomes.waiting.lock();
        let has_some = !waiting.is_empty();
        into.extend(waiting.drain(..));
        has_some
    }

    /// The most bytes that a job may have, with the schema of its type.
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
