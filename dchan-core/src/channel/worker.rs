//! The receiver of jobs: takes them from its inbox, and decodes them for the application.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    marker::PhantomData,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use super::{
    FailureHook, FailureKind, HostNode, Job, RecvError,
    decode::ReassemblyBuffer,
    failure_log::{log_failure, log_suppressed_failures},
    job_info::Envelope,
};
use crate::{
    Namespace, ReceiverId,
    inbox::{Arrived, Inbox, NextJob},
    metrics::CallTimes,
    timers::on_delivery,
    wire::NackReason,
};

/// Receives the [jobs](Job) of a queue, for a loop of your own. [`run`](crate::OpenWorker::run) calls a handler for each
/// job instead.
///
/// A worker has a fixed number of slots (its concurrency, or prefetch limit), set when it is opened. It never holds
/// more jobs than that, including jobs in flight to it. The others wait in their queue until a worker has a free slot.
///
/// A worker also takes the messages of the channel with the same name as jobs. These wait at their senders, and workers
/// compete for them with plain receivers.
///
/// ```
/// # use dchan_core::Worker;
/// # async fn shrink(picture: &str) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn example(mut pictures: Worker<String>) -> Result<(), Box<dyn std::error::Error>> {
/// while let Some(job) = pictures.recv().await? {
///     shrink(&job).await?; // after an error, a panic or a crash, the queue retries the job
///     job.done();
/// }
/// # Ok(()) }
/// ```
///
/// Dropping a worker hands back the jobs that `recv` has not yet returned, which uses no attempt. Jobs that the
/// application already holds can still be finished, and [`Job::stopping`] completes for them.
pub struct Worker<T: Send + 'static> {
    shared: Arc<WorkerShared>,
    /// Jobs already removed from the inbox. Only a worker with many slots has more than one here.
    ready: VecDeque<Arrived>,
    /// How many jobs are removed from the inbox at a time.
    max_ready: usize,
    reassembly: ReassemblyBuffer,
    message: PhantomData<fn() -> T>,
}

/// State shared by a worker and its jobs. Keeps the node running, so that outcomes can be reported.
pub(super) struct WorkerShared {
    pub(super) inbox: Arc<Inbox>,
    pub(super) node: Arc<dyn HostNode>,
    on_failure: Option<FailureHook>,
    /// Cancelled once the worker takes no more jobs, by the worker itself or by its node.
    pub(super) stopping: CancellationToken,
}

/// A worker with more slots than this is assumed to run short jobs, and removes them from the inbox in batches, because
/// locking the inbox costs as much as one such job.
const BATCHING_THRESHOLD: usize = 64;

impl<T: Send + 'static> Worker<T> {
    /// Creates a worker for the jobs in `inbox`. The caller must have [limited](crate::inbox::Core::set_worker) the
    /// inbox to `slots` jobs, and registers the worker in the membership view afterwards.
    pub(crate) fn new(
        inbox: Arc<Inbox>,
        node: Arc<dyn HostNode>,
        slots: u64,
        on_failure: Option<FailureHook>,
        stopping: CancellationToken,
    ) -> Self {
        let max_ready = if slots > BATCHING_THRESHOLD as u64 {
            BATCHING_THRESHOLD / 2
        } else {
            1
        };
        Self {
            shared: Arc::new(WorkerShared { inbox, node, on_failure, stopping }),
            ready: VecDeque::new(),
            max_ready,
            reassembly: ReassemblyBuffer::default(),
            message: PhantomData,
        }
    }

    /// Returns the name of the queue or channel.
    pub fn namespace(&self) -> &Namespace {
        &self.shared.inbox.namespace
    }

    /// Returns the id of this worker in the membership view.
    pub fn id(&self) -> ReceiverId {
        self.shared.inbox.id
    }

    /// Marks the worker's jobs as requests. Their senders wait for answers, so outcomes need not be reported
    /// immediately. Returns the metrics in which the server counts the calls.
    pub(crate) fn answer_calls(&self, serves_streams: bool) -> Arc<CallTimes> {
        self.shared.inbox.with(|core| core.answer_calls());
        self.shared
            .inbox
            .calls
            .get_or_init(|| Arc::new(CallTimes::new(serves_streams)))
            .clone()
    }

    /// Stops accepting jobs, and hands back those that `recv` has not yet returned.
    ///
    /// Afterwards, [`recv`](Self::recv) returns `None` once the application has settled the jobs that it holds.
    pub fn close(&mut self) {
        let ready = std::mem::take(&mut self.ready);
        self.shared.inbox.with(|core| {
            core.return_ready(ready);
            core.return_jobs();
        });
        self.shared.node.unregister_worker(&self.shared.inbox);
        self.shared.stopping.cancel();
    }
}

impl<T: DeserializeOwned + Send + 'static> Worker<T> {
    /// Waits for the next job.
    ///
    /// Returns `None` once the worker is [closed](Self::close) or [stopped](crate::Node::stop_workers) or its node is
    /// shutting down, and all of its jobs are settled. If the application's jobs occupy all of the worker's slots, this
    /// method waits until one of them is settled.
    ///
    /// A job that cannot be decoded as `T`, for example because its producer uses an incompatible type, does not cause an
    /// error. The worker reports it to the sending node, counts it, logs it, and waits for the next job. The same
    /// applies if the job's `Deserialize` implementation panics.
    ///
    /// # Errors
    ///
    /// Returns [`RecvError::NodeStopped`] if the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no job has been received.
    pub async fn recv(&mut self) -> Result<Option<Job<T>>, RecvError> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Receives up to `limit` jobs, appends them to `buffer`, and returns their number.
    ///
    /// This method waits for the first job only, and then adds jobs that have already arrived. It returns 0 if `limit`
    /// is 0, or where [`recv`](Self::recv) returns `None`.
    ///
    /// Each job has its own outcome, and occupies a slot until it is settled. So set
    /// [`at_once`](crate::OpenWorker::at_once) to at least `limit`, or to twice that for the next jobs to arrive while
    /// these are processed.
    ///
    /// ```
    /// # use dchan_core::{Job, Node};
    /// # async fn insert(_: &[Job<String>]) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut worker = node.worker::<String>("rows").at_once(200).await?;
    /// let mut rows = Vec::new();
    /// while worker.recv_many(&mut rows, 100).await? > 0 {
    ///     insert(&rows).await?;
    ///     for row in rows.drain(..) {
    ///         row.done();
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv`](Self::recv), and appends nothing then.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no job has been received.
    pub async fn recv_many(
        &mut self,
        buffer: &mut Vec<Job<T>>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        if limit == 0 {
            return Ok(0);
        }
        let Some(first) = self.recv().await? else {
            return Ok(0);
        };

        let before = buffer.len();
        buffer.push(first);
        self.take_arrived(buffer, limit - 1);
        Ok(buffer.len() - before)
    }

    /// Appends up to `limit` jobs that have already arrived to `buffer`.
    fn take_arrived(&mut self, buffer: &mut Vec<Job<T>>, limit: usize) {
        if self.ready.len() < limit {
            // Nothing waits here. If the inbox has closed or stopped, the next receive call finds that out.
            self.shared.inbox.next_jobs(limit, &mut self.ready, Waker::noop());
        }

        let count = self.ready.len().min(limit);
        for arrived in self.ready.drain(..count) {
            if let Some(job) = Job::decode(&self.shared, arrived, &mut self.reassembly) {
                buffer.push(job);
            }
        }
    }

    /// Polls for the next job. Returns `None` if the worker accepts no new jobs and all of its jobs are settled.
    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Job<T>>, RecvError>> {
        loop {
            let Some(arrived) = ready!(self.poll_arrived(cx))? else {
                return Poll::Ready(Ok(None));
            };
            if let Some(job) = Job::decode(&self.shared, arrived, &mut self.reassembly) {
                return Poll::Ready(Ok(Some(job)));
            }
            // There may be many undecodable jobs, so let other tasks run.
            ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
        }
    }

    /// Removes the next job from the inbox. The caller must start it immediately. Returns `None` under the same
    /// conditions as [`poll_recv`](Self::poll_recv).
    fn poll_arrived(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Arrived>, RecvError>> {
        // The node cannot reach the jobs in `ready` when it stops its workers, so the worker returns them itself.
        if !self.ready.is_empty() && self.shared.inbox.returns_jobs() {
            let ready = std::mem::take(&mut self.ready);
            self.shared.inbox.with(|core| core.return_ready(ready));
        }

        if let Some(job) = self.ready.pop_front() {
            return Poll::Ready(Ok(Some(job)));
        }

        // Tokio's task budget is charged only if the inbox has something to return.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));
        let next = self.shared.inbox.next_jobs(self.max_ready, &mut self.ready, cx.waker());
        if next == NextJob::Empty {
            return Poll::Pending;
        }
        budget.made_progress();
        // The application may block its thread with these jobs, so the watchdog for blocked threads must be alert.
        // Raft's heartbeats would never let it rest.
        if self.shared.inbox.id.node_service().is_none() {
            on_delivery();
        }

        if self.max_ready == 1 && !self.ready.is_empty() {
            // The job may block this thread, so first yield to the tasks that were woken here, such as the writer of a
            // connection. Other threads cannot steal the most recently woken task from tokio's LIFO slot. The job stays
            // in `ready` for the next poll.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        match self.ready.pop_front() {
            Some(job) => Poll::Ready(Ok(Some(job))),
            None if next == NextJob::Stopped => Poll::Ready(Err(RecvError::NodeStopped)),
            None => Poll::Ready(Ok(None)),
        }
    }
}

impl WorkerShared {
    /// Logs a failed attempt and calls the application's hook, unless the job has not begun or is only postponed.
    pub(super) fn on_nack(&self, job: Envelope<'_>, nack: &NackReason, kind: FailureKind) {
        let Some(failure) = nack.failed_attempt() else {
            return;
        };

        log_failure(&self.inbox, job, kind, failure.reason());
        if let Some(hook) = &self.on_failure {
            hook.report(job, kind, failure.reason().into());
        }
    }
}

impl Drop for WorkerShared {
    /// The worker and all its jobs are gone, so no later line reports the failures that were left out.
    fn drop(&mut self) {
        log_suppressed_failures(&self.inbox, self.inbox.failure_log.take_suppressed());
    }
}

impl<T: Send + 'static> fmt::Debug for Worker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inbox { id, namespace, .. } = &*self.shared.inbox;
        f.debug_struct("Worker").field("id", id).field("namespace", namespace).finish()
    }
}

impl<T: Send + 'static> Drop for Worker<T> {
    fn drop(&mut self) {
        self.close();
    }
}
