//! Sends the jobs of durable queues to workers, and reports their outcomes.
//!
//! A queue *lends* a job: the worker gets it for one attempt, and the queue keeps it until an outcome says that it is
//! done. A *stamp* tells apart jobs that have the same id.
//!
//! A worker in turn lends its free *slots*, each of which is good for one job, to the senders that have jobs. In the
//! names of methods, *room* and *place* both mean such a slot.

use std::{fmt, num::NonZeroU64, sync::Arc};

use bytes::Bytes;

use crate::{
    Headers, JobId, Namespace, NodeId,
    channel::{HostNode, OpenError},
    lane::{Attempt, JobOutcome, JobOutcomes, LoanMark, Meta, ReceiptCell},
    node::{Node, guard::NodeGuard},
    router::{Choice, Router},
};

/// Sends jobs to workers on behalf of a durable queue, which stores them until they are done.
///
/// Jobs go only to the workers of the channel, never to its plain receivers. A `QueueSender` does not keep its node
/// running.
pub struct QueueSender {
    router: Arc<Router>,
    host: NodeGuard,
    /// The receipts of all lent jobs add their outcomes here.
    outcomes: Arc<JobOutcomes>,
}

/// A job that a queue has [lent](QueueSender::lend_fenced) to a worker. As long as this value exists, a worker that was
/// considered lost can still report the job as done.
#[derive(Debug)]
pub struct LentJob(Arc<ReceiptCell>);

impl LentJob {
    /// Returns whether the job has a final outcome.
    pub fn is_settled(&self) -> bool {
        self.0.outcome().is_some()
    }

    /// Returns the node of the worker that has the job, or had it last.
    pub fn worker(&self) -> Option<NodeId> {
        self.0.target().map(|target| target.node)
    }
}

/// A job that a queue sends to a worker. Its message is in the form in which it is sent, and so needs no copy.
#[derive(Clone, Debug)]
pub struct EncodedJob {
    /// The id of the job, which is visible to workers.
    pub id: JobId,
    /// The number of previous attempts.
    pub attempts: u32,
    /// The headers of the job.
    pub headers: Headers,
    /// The schema as a byte string of postcard, followed by the value.
    pub message: Bytes,
}

/// How the leader of the queues lends a job.
#[derive(Clone, Debug)]
pub struct Loan {
    /// The fencing token of the leader. It is at least 1, and higher than those of all earlier leaders in the cluster.
    pub fence: u64,
    /// Distinguishes this loan from all others of jobs with the same id, in any queue.
    pub stamp: u64,
    /// Marks the job as redelivered, even if it has had no attempt.
    pub may_have_run: bool,
    /// What the worker learns about the attempt.
    pub attempt: Box<Attempt>,
}

impl QueueSender {
    pub(super) fn open(node: &Node, name: &str, choice: Choice) -> Result<Self, OpenError> {
        let router = node.inner().acquire_router_with(Namespace::new(name)?, choice)?;
        let host = NodeGuard::that_lets_stop(node.inner().clone());
        Ok(Self { router, host, outcomes: Arc::default() })
    }

    /// Waits until a worker has a free slot. Returns `false` if the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn has_room(&self) -> bool {
        // At a worker, this only waits for a free slot. It reserves nothing that would have to be released.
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
        self.router.wait_until_closed().await;
    }

    /// Like [`has_room`](Self::has_room), but reserves the worker's slot against other nodes until the result is
    /// dropped.
    pub async fn keep_place(&self) -> Option<impl Send + '_> {
        self.router.keep_slot().await
    }

    /// Returns the number of free slots that workers have lent to this sender.
    pub fn free_places(&self) -> usize {
        self.router.credit().try_into().unwrap_or(usize::MAX)
    }

    /// Waits until all workers have answered or are unreachable, if there are several. Needs a timeout.
    pub async fn wait_for_workers(&self) {
        self.router.wait_for_workers().await;
    }

    /// Waits until all workers that have answered have lent slots, if there are several. Needs a timeout.
    pub async fn wait_for_places(&self) {
        self.router.wait_for_slots().await;
    }

    /// Sends a job, and returns a handle to it. If no worker has a free slot, the job is buffered in this process, so
    /// call [`has_room`](Self::has_room) first. If the process of the worker has seen a higher fence, the job does not
    /// begin, and its outcome is `Returned`.
    ///
    /// `lost` is this sender's handle from an earlier attempt whose worker was lost. Passing it ensures that only the
    /// first `done` counts.
    pub fn lend_fenced(&self, job: EncodedJob, loan: Loan, lost: Option<LentJob>) -> LentJob {
        let EncodedJob { id, attempts, headers, message } = job;
        let Loan { fence, stamp, may_have_run, attempt } = loan;

        // The new attempt shares the receipt of the lost one, so that only the first `done` of the two counts.
        let lent = match lost {
            Some(lost) => lost,
            None => LentJob(Arc::new(ReceiptCell::of_queued_job(id, self.outcomes.clone()))),
        };

        let fence = NonZeroU64::new(fence).unwrap_or(NonZeroU64::MIN);
        let meta = Meta {
            headers,
            job: Some(id),
            loan: Some(LoanMark { stamp, fence }),
            attempt: Some(attempt),
            receipt: Some(lent.0.clone()),
            ..Meta::default()
        };
        self.router.send_queued(message, attempts, may_have_run, meta);
        lent
    }

    /// Takes back the jobs that are waiting in this process for a worker. The outcome of each is `Unreadable` if a
    /// worker failed to decode it, and `Returned` otherwise.
    pub fn recall(&self) {
        self.router.recall();
    }

    /// Returns whether the node is stopping or has stopped.
    pub fn is_closed(&self) -> bool {
        self.router.is_closed()
    }

    /// Waits until at least one outcome is available, then moves all available outcomes to `into`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) {
        self.outcomes.wait(into).await;
    }

    /// Returns the maximum size of a job in bytes, including the schema of its type.
    pub fn max_message(&self) -> u64 {
        self.router.max_message()
    }
}

impl Drop for QueueSender {
    fn drop(&mut self) {
        // A released router would go on delivering its jobs, but a leader whose term has ended must send nothing more.
        self.router.resign();
        self.host.release_router(&self.router);
    }
}

impl fmt::Debug for QueueSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueSender")
            .field("namespace", &self.router.namespace)
            .finish()
    }
}
