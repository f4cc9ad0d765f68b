//! A job that a worker has received: how it is decoded, and how its outcome is reported.
//!
//! Each job is settled exactly once, as done or with a *nack*: the reason why it was not finished. A sender in this
//! process has kept no copy of the message, so a nack returns the message to it.
//!
//! The nack decides what the sender does next:
//!
//! - `Returned`, `Undecodable` and `Snoozed` use no attempt.
//! - `Interrupted` and `WorkerStopped` use only a last one.
//! - `Failed` uses one, and `Later` also names the delay before the next, in milliseconds.
//! - `Refused` allows no further attempt.

use std::{
    fmt,
    future::{Future, IntoFuture, pending},
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    thread,
    time::Duration,
};

use futures::FutureExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tracing::Span;

use super::{
    decode::{ReassemblyBuffer, convert, decode_as},
    job_info::{Envelope, FailureKind, JobInfo},
    worker::WorkerShared,
};
use crate::{
    Headers, Namespace, NodeId,
    base::environment::in_order,
    inbox::{Arrived, Body, DecodeError, InboxJobId, JobBody},
    lane::{ErasedQueue, Meta},
    router::{LocalItem, Values},
    spans::{OpenSpan, processing_job},
    wire::{Flags, NackReason, Report},
};

/// A job that a [`Worker`](crate::Worker) is running. Dereferences to its content, which
/// [`into_parts`](Self::into_parts) moves out.
///
/// In a handler of [`run`](crate::OpenWorker::run), the result of the handler completes the job or fails the attempt,
/// unless the handler has called a method that consumes the job.
///
/// In a loop of your own, call [`done`](Self::done) once the job is finished. If the job is dropped instead, for example
/// after an error, a panic or a cancellation, the attempt fails.
///
/// What follows a failed attempt depends on the job's *source*:
///
/// | Source | Attempts | After the last one |
/// |---|---|---|
/// | a queue | 15 by default, with backoff | The job stays in the queue as a failed job, with its reason. |
/// | a [`Sender`](crate::Sender) | one, or 15 with [`at_least_once`](crate::OpenSender::at_least_once), or as many as [`attempts`](crate::OpenSender::attempts) says | The job is dropped, or becomes a [dead letter](crate::DeadLetter). |
///
/// A job that outlasts the graceful shutdown of its node keeps its attempt, unless that was the last one.
///
/// The *sending node* of a job is the leader of the queues, or else the node that has its sender.
///
/// A job is *settled* once it is dropped or consumed by one of its methods. A job keeps its node running.
#[must_use = "a job that is dropped is not done"]
pub struct Job<T: Send + 'static> {
    /// `None` once the job is settled.
    value: Option<T>,
    from: NodeId,
    id: crate::JobId,
    meta: Option<Box<Meta>>,
    guard: JobGuard,
    /// Set if the result of a handler decides the outcome. Dropping the job then sends it to the task that runs the
    /// handler.
    runner: Option<oneshot::Sender<Job<()>>>,
}

/// Reports the outcome of a job. Dropping the guard before it has reported an outcome fails the job.
struct JobGuard {
    /// `None` once the job is settled.
    shared: Option<Arc<WorkerShared>>,
    id: InboxJobId,
    flags: Flags,
    /// Only the owner of the job uses this. The lock exists to make the job `Sync`, which an `ErasedQueue` is not.
    return_parts: Mutex<ReturnParts>,
    /// The last span that [`Job::span`] has created. It stays open until the outcome is known.
    span: Mutex<OpenSpan>,
}

/// The data that the sending node needs, besides the value, if the job is returned to it.
enum ReturnParts {
    /// The sending node still has the message.
    Nothing,
    /// The job was sent in this process. `queue` is the emptied queue that held the value, and `bytes` the value's
    /// size.
    Value { queue: Box<dyn ErasedQueue>, bytes: u32 },
    /// The message as it was sent. The worker has only a decoded copy.
    Whole(Body),
}

/// A job whose message has been moved out. Dropping it fails the job.
pub(crate) struct OpenJob<T: Send + 'static>(Job<T>);

impl<T: Send + 'static> OpenJob<T> {
    /// Returns the channel of the job.
    pub(crate) fn channel(&self) -> &Namespace {
        self.0.channel()
    }

    /// Returns the headers that the sender set.
    pub(crate) fn headers(&self) -> &Headers {
        self.0.headers()
    }

    /// Frees the slot of a request, because its handler has ended and its answer of `bytes` bytes has to wait. Call this
    /// at most once.
    pub(crate) fn on_answer_waiting(&self, bytes: u64) {
        let id = self.0.guard.id;
        self.0.worker().inbox.with(|core| core.on_answer_waiting(id, bytes));
    }

    /// Reports that the job is done.
    pub(crate) fn done(mut self) {
        self.0.guard.settle_job(None, None);
    }
}

/// The confirmation of [`Job::done`]. Await it to learn whether the sending node accepted the acknowledgement, or drop
/// it.
///
/// If a worker is unreachable for too long, its job is redelivered to another worker, and both may complete it. The
/// first acknowledgement to reach the sending node wins. Awaiting a `Done` returns `true` if this acknowledgement won,
/// and `false` if another worker completed the job first or the sending node is gone.
///
/// While this node is cut off from the sending node, the future waits for the connection to return. It resolves to
/// `false` if that takes longer than a further [`Times::lane`](crate::Times::lane).
pub struct Done {
    id: InboxJobId,
    /// The number of the report that carries the outcome, and its worker. `None` if no sending node waits for it.
    report: Option<(u64, Arc<WorkerShared>)>,
}

impl<T: Send + 'static> Job<T> {
    /// Acknowledges the job as successfully processed.
    ///
    /// Await the returned [`Done`] to learn whether the sending node accepted the acknowledgement. You can also drop
    /// it.
    pub fn done(mut self) -> Done {
        // A job from this process may have a receipt, which shows whether another worker has finished it first. For a
        // job from another node, that node tells the inbox.
        let is_first = !self.meta.as_ref().is_some_and(|meta| meta.is_taken());
        let mut report = self.guard.settle_job(None, None);
        if !is_first {
            // Without a report to wait for, `Done` resolves to `false`.
            report = None;
        }

        // Without its value, the job does not fail when it is dropped.
        self.value = None;
        Done { id: self.guard.id, report }
    }

    /// Fails this attempt, as dropping the job does. The job is retried after its backoff.
    ///
    /// If this was the last attempt, the job fails permanently.
    pub fn retry(self) {
        self.fail("its worker asked for another attempt");
    }

    /// Fails this attempt and returns the job for a retry after the delay `time`. A sender, unlike a queue, caps that
    /// at one day.
    ///
    /// The delay takes the place of the backoff. If this was the last attempt, the job fails permanently.
    pub fn retry_in(mut self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.nack(NackReason::Later("its worker asked for a later attempt".into(), millis));
    }

    /// Postpones the job by `time` without using an attempt, for example because a service asks to be called later.
    ///
    /// A sender, unlike a queue, caps the delay at one day.
    pub fn snooze(mut self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.nack(NackReason::Snoozed(millis));
    }

    /// Fails this attempt with a reason. The job is retried after its backoff, unless this was the last attempt.
    ///
    /// A queue keeps the first 1,000 bytes of the reason with the job, and a sender puts them into its
    /// [dead letter](crate::DeadLetter). The worker logs the reason, so keep personal data out of it.
    pub fn fail(self, reason: impl fmt::Display) {
        self.fail_as(FailureKind::Error, &reason);
    }

    /// Like [`fail`](Self::fail). `kind` is for the log and the hook `on_failure`.
    pub(super) fn fail_as(mut self, kind: FailureKind, reason: &dyn fmt::Display) {
        self.nack_as(kind, NackReason::Failed(truncate_reason(reason)));
    }

    /// Fails the job permanently, without further retries. Use this when no attempt could succeed.
    ///
    /// The reason is kept as by [`fail`](Self::fail).
    pub fn refuse(mut self, reason: impl fmt::Display) {
        self.nack_as(FailureKind::Refusal, NackReason::Refused(truncate_reason(&reason)));
    }

    /// Requeues the job without counting an attempt.
    ///
    /// The job is redelivered to another worker, or to this worker if it is still open.
    #[doc(alias = "nack")]
    #[doc(alias = "requeue")]
    pub fn hand_back(mut self) {
        self.nack(NackReason::Returned);
    }

    /// Requeues a job whose work was cut short for the sake of another job. That uses no attempt, but a last one fails,
    /// as it may have had effects. For `dchan work`.
    #[doc(hidden)]
    pub fn interrupt(mut job: Self) {
        job.nack(NackReason::Interrupted);
    }

    /// Requeues a job whose work was cut short because its worker shuts down. That uses no attempt, but a last one
    /// fails, as it may have had effects. For `dchan work`.
    #[doc(hidden)]
    pub fn abort_for_shutdown(mut job: Self) {
        job.nack(NackReason::WorkerStopped);
    }

    /// Waits until the job is cancelled, which only happens to jobs of replicated queues.
    ///
    /// Stop working then, and drop the job: it is not retried. If you report it as [`done`](Self::done) all the same,
    /// that counts. The future does not borrow the job.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<T> {
        // Only the jobs of queues can be cancelled. A cancellation names one loan (one hand-out of a job to a worker),
        // by the job's id and the loan's stamp.
        let stamp = self.meta.as_ref().and_then(|meta| Some(meta.loan?.stamp));
        let watched = stamp.and_then(|stamp| {
            let loan = (self.id, stamp);
            let cancelled = self.worker().inbox.read(|core| core.cancelled_jobs())?;
            Some((loan, cancelled))
        });

        async move {
            let Some((loan, mut cancelled)) = watched else {
                return pending().await;
            };

            // The wait fails only once the node is gone, and no cancellation can arrive then.
            let is_cancelled =
                in_order(cancelled.wait_for(|jobs| jobs.contains(&loan))).await.is_ok();
            if !is_cancelled {
                pending().await
            }
        }
    }

    /// Waits until the job's worker begins to stop: at [`Node::stop_workers`](crate::Node::stop_workers), when the node
    /// stops, or when the worker is closed or dropped.
    ///
    /// A job that takes longer than a shutdown waits should then save its place under its
    /// [`idempotency_key`](Self::idempotency_key), and call [`hand_back`](Self::hand_back). That uses no attempt, and
    /// another worker continues. A handler of [`run`](crate::OpenWorker::run) that returns `Ok` without `hand_back`
    /// reports the job as done.
    ///
    /// Call it as `Job::stopping(&job)`. A method would hide one of the message with the same name. The future does not
    /// borrow the job.
    ///
    /// ```
    /// # use std::io;
    /// # use dchan_core::{Job, JobId};
    /// # async fn load_place(_: JobId) -> io::Result<u64> { Ok(0) }
    /// # async fn save_place(_: JobId, _: u64) -> io::Result<()> { Ok(()) }
    /// # async fn export_rows(_: &str, _: &mut u64) -> io::Result<()> { Ok(()) }
    /// async fn export(table: Job<String>) -> io::Result<()> {
    ///     let key = Job::idempotency_key(&table);
    ///     let mut next_row = load_place(key).await?;
    ///     tokio::select! {
    ///         result = export_rows(&table, &mut next_row) => result,
    ///         () = Job::stopping(&table) => {
    ///             save_place(key, next_row).await?;
    ///             table.hand_back();
    ///             Ok(())
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub fn stopping(job: &Self) -> impl Future<Output = ()> + Send + use<T> {
        job.worker().stopping.clone().cancelled_owned()
    }

    /// Returns the number of this attempt, starting at 1. Without [`info`](Self::info), it saturates at 16.
    pub fn attempt(&self) -> u32 {
        self.envelope().attempt()
    }

    /// Returns the queue, group and topic of a job, the time of its push, and whether this attempt is its last. Returns
    /// `None` unless the job comes from a queue.
    ///
    /// Call it as `Job::info(&job)`. A method would hide one of the message with the same name.
    pub fn info(job: &Self) -> Option<JobInfo> {
        job.envelope().info()
    }

    /// Returns all that is known of the job besides its message.
    fn envelope(&self) -> Envelope<'_> {
        Envelope {
            channel: self.channel(),
            id: self.id,
            flags: self.guard.flags,
            meta: self.meta.as_deref(),
        }
    }

    /// Returns the id of the job, by which its queue knows it.
    ///
    /// The id is the one that the push has chosen, or else random. It is the same in every attempt and in a sender's
    /// [dead letter](crate::DeadLetter). The jobs of one event have the same id in all their queues, so use
    /// [`idempotency_key`](Self::idempotency_key) to recognise work that is repeated.
    pub fn id(&self) -> crate::JobId {
        self.id
    }

    /// Returns a key that is the same in every attempt of this job, and differs between the subscribers of an event.
    ///
    /// For a job that was pushed or sent, this is its [`id`](Self::id). For the job of an event, it is derived from the
    /// id and the name of the queue, in a way that never changes.
    ///
    /// Call it as `Job::idempotency_key(&job)`. A method would hide one of the message with the same name.
    ///
    /// ```
    /// # use dchan_core::{Job, JobId};
    /// # fn pay(_: &str, _: JobId) {}
    /// # fn example(invoice: Job<String>) {
    /// pay(&invoice, Job::idempotency_key(&invoice)); // a second payment with this key is refused
    /// invoice.done();
    /// # }
    /// ```
    pub fn idempotency_key(job: &Self) -> crate::JobId {
        let attempt = job.meta.as_ref().and_then(|meta| meta.attempt.as_ref());
        let is_event = attempt.is_some_and(|attempt| attempt.topic.is_some());
        if is_event {
            job.id.in_queue(job.channel())
        } else {
            job.id
        }
    }

    /// Returns the headers with which the job was pushed, published or sent, including its
    /// [trace context](crate::in_trace).
    pub fn headers(&self) -> &Headers {
        self.meta.as_ref().map_or(Headers::none(), |meta| &meta.headers)
    }

    /// Creates a tracing span for this attempt at the job.
    ///
    /// The span is a child of the span in which the job was sent. If this method is called inside another span, the new
    /// span is a child of that span instead, and is linked to the sender's span. Messages that the worker sends inside
    /// the new span belong to the same trace.
    ///
    /// The span stays open until the job is settled, and gets the attribute `error.type` if the attempt fails. If this
    /// method is called several times, that applies to the last span.
    ///
    /// The span is disabled unless the `opentelemetry` feature of the `dchan` crate is enabled or another
    /// [`Propagator`](crate::Propagator) is set.
    ///
    /// ```
    /// # use dchan_core::Worker;
    /// # use tracing::Instrument;
    /// # async fn ship(_: &str) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(mut orders: Worker<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// while let Some(order) = orders.recv().await? {
    ///     ship(&order).instrument(order.span()).await?;
    ///     order.done();
    /// }
    /// # Ok(()) }
    /// ```
    pub fn span(&self) -> Span {
        let span = processing_job(self.channel(), self.headers(), self.id, self.attempt());
        *self.guard.span.lock() = OpenSpan::new(span.clone());
        span
    }

    /// Returns the channel of the job.
    fn channel(&self) -> &Namespace {
        &self.worker().inbox.namespace
    }

    /// Returns the state of the job's worker. Panics if the job is settled.
    pub(super) fn worker(&self) -> &Arc<WorkerShared> {
        self.guard.shared.as_ref().expect("a job has its worker until it is settled")
    }

    /// Makes the job come out of the returned channel when it is dropped, instead of failing.
    pub(super) fn return_when_dropped(&mut self) -> oneshot::Receiver<Job<()>> {
        let (runner, returned) = oneshot::channel();
        self.runner = Some(runner);
        returned
    }

    /// Moves the job into one without a message, and leaves a settled one behind.
    fn move_out(&mut self) -> Job<()> {
        if let Some(value) = self.value.take() {
            self.release_message(value);
        }

        let JobGuard { shared, id, flags, return_parts, span } = &mut self.guard;
        let guard = JobGuard {
            shared: shared.take(),
            id: *id,
            flags: *flags,
            return_parts: std::mem::replace(return_parts, Mutex::new(ReturnParts::Nothing)),
            span: std::mem::take(span),
        };

        let meta = self.meta.take();
        let runner = self.runner.take();
        Job { value: Some(()), from: self.from, id: self.id, meta, guard, runner }
    }

    /// Drops the message, unless a sender in this process may need it back. In that case, it moves into the return
    /// parts, in the form in which it was sent.
    fn release_message(&mut self, value: T) {
        let return_parts = self.guard.return_parts.get_mut();
        *return_parts = match std::mem::replace(return_parts, ReturnParts::Nothing) {
            ReturnParts::Value { mut queue, bytes } => {
                if let Some(Values(values)) = Values::<T>::of_mut(&mut *queue) {
                    let flags = self.guard.flags;
                    values.push_front(LocalItem { value, bytes, flags, meta: self.meta.clone() });
                }
                ReturnParts::Whole(Body::Values(queue))
            }
            other => other,
        };
    }

    /// Returns the id of the sending node. For a job of a replicated queue, that is the leader of the queues, and not the
    /// node that has pushed it.
    pub fn from(&self) -> NodeId {
        self.from
    }

    /// Returns whether the job is a request whose caller stopped waiting before it was sent. The server does not run
    /// the handler for such a request.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.guard.flags.is_withdrawn()
    }

    /// Moves the message out, and never copies it. The job must still be reported as done: dropping it fails the job.
    pub(crate) fn take_message(mut self) -> (T, OpenJob<T>) {
        let value = self.value.take().expect("a job has its message until it is settled");
        // The message is moved out, so it can no longer be returned to its sender.
        *self.guard.return_parts.get_mut() = ReturnParts::Nothing;
        (value, OpenJob(self))
    }

    /// Settles the job with a negative acknowledgement. A sender in this process gets the message back, because it has
    /// not kept a copy.
    fn nack(&mut self, why: NackReason) {
        let kind = if thread::panicking() {
            FailureKind::Panic
        } else {
            FailureKind::Error
        };
        self.nack_as(kind, why);
    }

    /// Like [`nack`](Self::nack). `kind` is for the log and the hook `on_failure`.
    fn nack_as(&mut self, kind: FailureKind, why: NackReason) {
        // An attempt that was told to stop says nothing about the job or its worker, so it does not count as failed.
        let is_cancelled = self.cancelled().now_or_never().is_some();
        let why = if is_cancelled { NackReason::Returned } else { why };

        let Some(value) = self.value.take() else {
            return;
        };
        self.worker().on_nack(self.envelope(), &why, kind);

        self.release_message(value);
        let return_parts =
            std::mem::replace(self.guard.return_parts.get_mut(), ReturnParts::Nothing);
        self.guard.settle_job(Some(why), return_parts.into_body());
    }
}

impl<T: DeserializeOwned + Send + 'static> Job<T> {
    /// Separates a job into its message, which you then own, and the rest, which has the id, the attempt and all
    /// methods that settle the job. `T` need not be `Clone`.
    ///
    /// In a handler of [`run`](crate::OpenWorker::run), the result still decides the outcome, even if the rest is dropped
    /// at once. In a loop of your own, dropping the rest fails the attempt.
    ///
    /// A queue keeps the message for further attempts, so nothing is copied. A [`Sender`](crate::Sender) on the same node
    /// has kept nothing, so you get a decoded copy, as a worker on another node does. If serde cannot make that copy, you
    /// get the original, and the job has no further attempt and no dead letter.
    ///
    /// Call it as `Job::into_parts(job)`. A method would hide one of the message with the same name.
    ///
    /// ```
    /// # use std::{io, time::Duration};
    /// # use dchan_core::{Job, JobId};
    /// # async fn upload(_: Vec<u8>, _: JobId) -> io::Result<bool> { Ok(true) }
    /// async fn store(job: Job<Vec<u8>>) -> io::Result<()> {
    ///     let (picture, job) = Job::into_parts(job);
    ///     let is_accepted = upload(picture, Job::idempotency_key(&job)).await?;
    ///     if !is_accepted {
    ///         job.snooze(Duration::from_secs(60));
    ///     }
    ///     Ok(())
    /// }
    /// ```
    #[doc(alias = "into_inner")]
    #[doc(alias = "take")]
    pub fn into_parts(mut job: Self) -> (T, Job<()>) {
        if let Some(copy) = job.copy_local_message() {
            return (copy, job.move_out());
        }

        // The application gets the original, so a sender in this process that has kept nothing cannot have it back.
        let return_parts = job.guard.return_parts.get_mut();
        if matches!(return_parts, ReturnParts::Value { .. }) {
            *return_parts = ReturnParts::Nothing;
        }

        let value = job.value.take().expect("a job has its message until it is settled");
        (value, job.move_out())
    }

    /// Returns a copy of the message, if a sender in this process may need the original back and serde can make one.
    fn copy_local_message(&mut self) -> Option<T> {
        let shared = self.guard.shared.as_ref()?;
        let ReturnParts::Value { queue, bytes } = self.guard.return_parts.get_mut() else {
            return None;
        };

        // `T` need not be `Serialize`. The sender's queue can encode the message, so that goes there for a moment.
        let Values(values) = Values::<T>::of_mut(&mut **queue)?;
        let value = self.value.take()?;
        values.push_front(LocalItem { value, bytes: *bytes, flags: self.guard.flags, meta: None });

        let mut copy = None;
        let converted = catch_panic(|| {
            let original = queue.first().ok_or(DecodeError::Value)?;
            convert(&mut copy, original, &shared.node)
        });

        let Values(values) = Values::<T>::of_mut(&mut **queue)?;
        self.value = values.pop_front().map(|item| item.value);
        converted.ok().and(copy)
    }

    /// Decodes a job that has arrived. If that fails, counts and logs the job, settles it as undecodable (or as failed
    /// if decoding panicked), and returns `None`.
    pub(super) fn decode(
        shared: &Arc<WorkerShared>,
        arrived: Arrived,
        reassembly: &mut ReassemblyBuffer,
    ) -> Option<Self> {
        let Arrived { id, first_id, from, flags, body, is_local, announced_type } = arrived;
        let announced_type = announced_type.as_deref();
        let channel = &shared.inbox.namespace;

        // Each kind of body puts its message into `value`, and keeps what a sender in this process would need back.
        let mut value = None;
        let mut decode =
            |body: &[u8]| decode_as(&mut value, announced_type, flags, body, &shared.node);
        let (decoded, meta, return_parts) = match body {
            JobBody::Record(body, meta) => {
                let decoded = catch_panic(|| decode(&body));
                (decoded, meta, ReturnParts::Nothing)
            }
            JobBody::Pieces(pieces, meta) => {
                let decoded = catch_panic(|| reassembly.join(&pieces, decode));
                let return_parts = if is_local {
                    ReturnParts::Whole(Body::Single { flags, pieces, meta: meta.clone() })
                } else {
                    ReturnParts::Nothing
                };
                (decoded, meta, return_parts)
            }
            JobBody::Value(mut queue) => {
                let item = Values::<T>::of_mut(&mut *queue).and_then(|values| values.0.pop_front());
                if let Some(LocalItem { value: sent, bytes, meta, .. }) = item {
                    value = Some(sent);
                    (Ok(()), meta, ReturnParts::Value { queue, bytes })
                } else {
                    // The sender uses a different Rust type, which may still have a compatible encoding.
                    let converted = match queue.first() {
                        Some(sent) => catch_panic(|| convert(&mut value, sent, &shared.node)),
                        None => Err(DecodeError::Value),
                    };
                    let meta = queue.meta().cloned().map(Box::new);
                    (converted, meta, ReturnParts::Whole(Body::Values(queue)))
                }
            }
        };

        // A job that comes from a queue or from another worker carries its id. Any other has the id that is derived
        // from its lane and its number there.
        let job_id = meta.as_ref().and_then(|meta| meta.job).unwrap_or(first_id);
        let value = match decoded.and(value.ok_or(DecodeError::Value)) {
            Ok(value) => value,
            Err(why) => {
                let job = Envelope { channel, id: job_id, flags, meta: meta.as_deref() };
                settle_undecodable(shared, id, job, from, why, return_parts);
                return None;
            }
        };

        let guard = JobGuard {
            shared: Some(shared.clone()),
            id,
            flags,
            return_parts: Mutex::new(return_parts),
            span: Mutex::default(),
        };
        Some(Self { value: Some(value), from, id: job_id, meta, guard, runner: None })
    }
}

/// Counts, logs and settles a job from the node `from` that could not be decoded.
fn settle_undecodable(
    shared: &WorkerShared,
    id: InboxJobId,
    job: Envelope<'_>,
    from: NodeId,
    why: DecodeError,
    return_parts: ReturnParts,
) {
    shared.inbox.on_undecodable(from, &why);

    let nack = NackReason::from(why);
    // A job of another type uses no attempt, so the only kind of failure here is a panic.
    shared.on_nack(job, &nack, FailureKind::Panic);

    shared
        .inbox
        .with(|core| core.settle_job(id, job.flags, Some(nack), return_parts.into_body()));
}

impl ReturnParts {
    /// Returns the message, to be handed back to a sender in this process.
    fn into_body(self) -> Option<Body> {
        match self {
            Self::Whole(body) => Some(body),
            Self::Nothing | Self::Value { .. } => None,
        }
    }
}

impl From<DecodeError> for NackReason {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Type(_) | DecodeError::Value | DecodeError::Refused(_) => {
                Self::Undecodable
            }
            // A panic is not a type mismatch, so another attempt may succeed.
            DecodeError::Panicked => {
                Self::Failed("its worker panicked while it was decoded".into())
            }
        }
    }
}

/// Calls `decode`, which runs application code, and converts a panic into an error.
fn catch_panic<T>(decode: impl FnOnce() -> Result<T, DecodeError>) -> Result<T, DecodeError> {
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or(Err(DecodeError::Panicked))
}

impl JobGuard {
    /// Reports that the job is done or, with `nack`, why it is not. `value` is the message to return to a sender in
    /// this process. Returns the number of the report and the worker, or `None` if no sending node waits for it.
    fn settle_job(
        &mut self,
        nack: Option<NackReason>,
        value: Option<Body>,
    ) -> Option<(u64, Arc<WorkerShared>)> {
        let shared = self.shared.take()?;

        let span = std::mem::take(self.span.get_mut());
        span.end(nack.as_ref().and_then(error_type));

        let report = shared.inbox.with(|core| core.settle_job(self.id, self.flags, nack, value))?;
        Some((report, shared))
    }
}

/// Returns the `error.type` for the span of an attempt, or `None` if the attempt has not failed.
fn error_type(nack: &NackReason) -> Option<&'static str> {
    match nack {
        NackReason::Failed(_) if thread::panicking() => Some("Panicked"),
        NackReason::Failed(_)
        | NackReason::Later(..)
        | NackReason::Interrupted
        | NackReason::WorkerStopped => Some("Failed"),
        NackReason::Refused(_) => Some("Refused"),
        NackReason::Returned | NackReason::Undecodable | NackReason::Snoozed(_) => None,
    }
}

/// Shortens a reason to the length that can be reported.
fn truncate_reason(reason: &dyn fmt::Display) -> String {
    // With `#`, errors such as those of anyhow add their causes.
    let mut reason = format!("{reason:#}");
    reason.truncate(reason.floor_char_boundary(Report::MAX_REASON_BYTES));
    reason
}

impl<T: Send + 'static> Deref for Job<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("a job has its message until it is settled")
    }
}

impl<T: fmt::Debug + Send + 'static> fmt::Debug for Job<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("value", &self.value)
            .field("attempt", &self.attempt())
            .finish()
    }
}

impl<T: Send + 'static> Drop for Job<T> {
    fn drop(&mut self) {
        if self.value.is_none() {
            // The job is settled, or its message was moved out. In the second case, its guard fails it.
            return;
        }

        if let Some(runner) = self.runner.take() {
            // If the runner is gone, `send` returns the job. That job has no runner, so dropping it fails it.
            let sent = runner.send(self.move_out());
            drop(sent);
            return;
        }

        let why = if thread::panicking() {
            NackReason::Failed("its worker panicked".into())
        } else if self.worker().node.jobs_given_up().is_cancelled() {
            // The shutdown has stopped waiting for this job, and the application's task ends with the node.
            NackReason::WorkerStopped
        } else {
            NackReason::Failed("its worker dropped it".into())
        };
        self.nack(why);
    }
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        if self.shared.is_some() {
            self.settle_job(Some(NackReason::Failed("its worker dropped it".into())), None);
        }
    }
}

impl IntoFuture for Done {
    type Output = bool;
    type IntoFuture = Pin<Box<dyn Future<Output = bool> + Send>>;

    /// Waits until the sending node has confirmed the outcome, and returns whether it accepted this acknowledgement.
    /// The job may have been redelivered to another worker in the meantime.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.report {
                Some((report, shared)) => shared.inbox.wait_for_verdict(self.id, report).await,
                None => false,
            }
        })
    }
}

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}
