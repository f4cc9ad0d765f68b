//! The server side of a call: the task that receives the requests of a service, and calls the handler for each.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc};

use futures::{FutureExt, future::BoxFuture, poll};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    CallContext, Calls, Request,
    answerer::{Answerer, Caller},
    calls::Wait,
    envelope::Status,
    err_probe::is_err,
    handling::{Handling, SpawnPolicy},
    turns::{Turn, Turns},
};
use crate::{
    ReceiverId,
    channel::{Job, OpenJob, Worker},
    metrics::CallTimes,
    spans::OpenSpan,
    trace_context::{TraceContext, state_of},
};

/// A handle to a running server, which answers calls until the handle is dropped.
///
/// After it is dropped, the server accepts no new calls and finishes the calls in progress.
#[must_use = "a server that is dropped takes no calls"]
pub struct Server {
    name: String,
    closing: CancellationToken,
    /// Closed when the last call has been answered.
    ended: watch::Receiver<()>,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Server {
    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Shuts the server down gracefully: stops accepting calls, and waits until the calls in progress are answered.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the server.
    pub async fn close(mut self) {
        self.closing.cancel();
        let _ended = self.ended.changed().await;
    }

    /// Waits until the server has ended because of its node's shutdown.
    ///
    /// This completes when the node is shutting down and all calls in progress are answered, or when the node has
    /// stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn closed(&mut self) {
        let _ended = self.ended.changed().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// What a server does in the order of a caller's requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// It calls the handler. The futures that the handler returns may begin in any order.
    Invocation,
    /// It calls the handler, and runs the future up to its first suspension.
    FirstSuspension,
}

/// The application's handler of a server, with the way in which it answers: once, or with a stream.
pub(crate) trait Handler<Req: Send + 'static>: Send + Sync + 'static {
    fn serves_streams(&self) -> bool;

    /// Calls the handler for a request, and returns the future that runs it and answers the caller.
    fn begin(&self, request: Req, call: AcceptedCall<Req>) -> BoxFuture<'static, ()>;
}

/// A call whose handler is about to be called.
pub(crate) struct AcceptedCall<Req: Send + 'static> {
    /// The request as a job, which is done once the answer is sent or given up.
    pub(super) job: OpenJob<Request<Req>>,
    pub(super) context: CallContext,
    pub(super) span: OpenSpan,
    pub(super) handling: Handling,
    pub(super) answerer: Arc<Answerer>,
    pub(super) caller: Caller,
    pub(super) is_to_all: bool,
    /// The first credit of a stream.
    pub(super) credit: Option<u32>,
}

/// Accepts calls and runs their handlers. The handler is boxed, so that all servers of a request type share this code.
pub(crate) struct Serving<Req: Send + 'static> {
    pub(crate) worker: Worker<Request<Req>>,
    pub(crate) handler: Box<dyn Handler<Req>>,
    pub(crate) calls: Arc<Calls>,
}

impl<Req: DeserializeOwned + Send + 'static> Serving<Req> {
    /// Spawns a task that serves the service `name` until the returned server is closed or dropped.
    pub(crate) fn start(self, name: &str, order: Order) -> Server {
        // Cancellations arrive at the receiver for answers.
        self.calls.listen();
        let times = self.worker.answer_calls(self.handler.serves_streams());

        let closing = CancellationToken::new();
        let (ending, ended) = watch::channel(());
        let closing_of_task = closing.clone();
        let shared = self.calls.peers.shared.clone();
        shared.spawn_until_stopped(async move {
            // However the task ends, dropping this sender tells the `Server`.
            let _ending = ending;
            self.serve(closing_of_task, times, order).await;
        });

        Server { name: name.into(), closing, ended }
    }

    /// Accepts calls until `closing` is cancelled or the node shuts down. Returns once the calls in progress are
    /// handled.
    async fn serve(self, closing: CancellationToken, times: Arc<CallTimes>, order: Order) {
        let Self { mut worker, handler, calls } = self;
        let serves_streams = handler.serves_streams();
        let server = worker.id();
        let spawn_policy = Arc::new(SpawnPolicy::new());
        let shared = calls.peers.shared.clone();
        let turns = Turns::new(shared.clone(), order);
        let answerer = Arc::new(Answerer::new(calls.clone(), server, worker.namespace()));
        // The first item of a caller's first stream must not wait for its lane to open.
        let _opening_lanes = serves_streams.then(|| answerer.open_lanes_early(server));
        let dispatcher =
            Arc::new(Dispatcher { server, handler, serves_streams, calls, answerer, times });

        let mut is_open = true;
        loop {
            let next = tokio::select! {
                biased;
                () = closing.cancelled(), if is_open => {
                    // The loop goes on until the closed worker reports its end.
                    is_open = false;
                    worker.close();
                    continue;
                }
                // An undecodable request is skipped. Its caller learns of that from the outcome of the job.
                next = worker.recv() => next,
            };
            let Ok(Some(job)) = next else {
                return;
            };
            let arrived = Instant::now();

            let caller = job.caller;
            let order = if job.is_to_all { Order::FirstSuspension } else { order };
            // Only this task adds turns, so they stay idle until it does.
            let has_turns = !turns.is_idle();
            if order == Order::FirstSuspension || (has_turns && turns.has(caller)) {
                let dispatcher = dispatcher.clone();
                let begin = move || dispatcher.begin(job, arrived, Instant::now(), None);
                turns.push(caller, Turn { begin: Box::new(begin), order });
                continue;
            }

            let invocation = if has_turns { turns.lock_invocation().await } else { None };
            // The handler of a stream may compute for long without ever having to wait.
            let is_inline = !serves_streams && !spawn_policy.should_spawn(arrived);
            let measured_by = if is_inline { Some(spawn_policy.clone()) } else { None };
            let Some(mut answering) = dispatcher.begin(job, arrived, arrived, measured_by) else {
                continue;
            };
            drop(invocation);

            // Most calls are answered at the first poll, and never need a task.
            let is_answered = is_inline && poll!(&mut answering).is_ready();
            if !is_answered {
                shared.spawn_until_stopped(answering);
            }
        }
    }
}

/// Runs the handler of a server for each request.
struct Dispatcher<Req: Send + 'static> {
    server: ReceiverId,
    handler: Box<dyn Handler<Req>>,
    serves_streams: bool,
    calls: Arc<Calls>,
    answerer: Arc<Answerer>,
    times: Arc<CallTimes>,
}

impl<Req: Send + 'static> Dispatcher<Req> {
    /// Calls the handler for a request, and returns the future that runs it and answers the caller. Returns `None` if
    /// the call is over. The timeout counts from `arrived`, and the duration of the handler from `began`.
    fn begin(
        &self,
        job: Job<Request<Req>>,
        arrived: Instant,
        began: Instant,
        spawn_policy: Option<Arc<SpawnPolicy>>,
    ) -> Option<BoxFuture<'static, ()>> {
        let from = job.from();
        let is_withdrawn = job.is_withdrawn();
        let (Request { caller, id, within, trace, is_to_all, credit, body }, mut job) =
            job.take_message();
        let calls = self.calls.clone();
        let call = (from, id);

        // The caller may have given up before the request left its lane, or while the request was on its way.
        let is_cancelled = is_withdrawn || calls.running.take_early_cancellation(call);
        if is_cancelled {
            job.done();
            return None;
        }

        // The time may have run out while the request waited for its turn.
        let deadline = within.map(|within| within.deadline(arrived));
        if deadline.is_some_and(|deadline| began > deadline) {
            self.times.add_failed();
            job.done();
            return None;
        }

        // The deadline of a stream limits only the wait for its handler.
        let to_completion = deadline.is_none() && !self.serves_streams;
        let deadline = deadline.filter(|_| !self.serves_streams);
        let answerer = self.answerer.clone();
        let process = caller;
        let wait = match deadline {
            Some(deadline) => Wait::Until(deadline),
            None if to_completion => Wait::WhileItMayLive,
            None => Wait::UntilLost,
        };
        let caller = Caller { node: from, process, id, wait };

        if credit.is_some() != self.serves_streams {
            self.times.add_failed();
            return Some(Box::pin(async move {
                answerer
                    .answer_failure(caller, Status::WrongKind, None, &mut on_waiting(&mut job))
                    .await;
                job.done();
            }));
        }

        let trace = trace.map(|parent| TraceContext::new(parent, state_of(job.headers())));
        let context = CallContext { from, server: self.server, deadline, trace };
        let span = context.begin_span(job.channel());

        let times = self.times.clone();
        let handling = Handling {
            calls,
            call,
            caller: process,
            began,
            deadline,
            to_completion,
            spawn_policy,
            times,
        };
        let call =
            AcceptedCall { job, context, span, handling, answerer, caller, is_to_all, credit };
        Some(self.handler.begin(body, call))
    }
}

/// Returns the function that frees the slot of a request whose answer has to wait. The reference is unique, because a shared
/// one would need a request that is `Sync`.
pub(super) fn on_waiting<R: Send + 'static>(job: &mut OpenJob<R>) -> impl FnMut(u64) + Send {
    move |bytes| job.on_answer_waiting(bytes)
}

impl<Req, F, Fut> Handler<Req> for F
where
    Req: Send + 'static,
    F: Fn(Req) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
{
    fn serves_streams(&self) -> bool {
        false
    }

    fn begin(&self, request: Req, call: AcceptedCall<Req>) -> BoxFuture<'static, ()> {
        let AcceptedCall { mut job, context, span, handling, answerer, caller, is_to_all, .. } =
            call;

        // Call the handler before spawning, so that handlers are called in the order of the requests. The handler can
        // panic both in this call and in the future that it returns.
        let called = context.enter(&span, || self(request));
        // Boxed, because `answering` would otherwise reserve space for the handler's future several times.
        let handler_future = called.map(|future| Box::pin(context.run(span, future)));

        let answering = async move {
            let handled = match handler_future {
                Ok(future) => handling.run(future).await,
                Err(_panic) => Some(handling.panicked()),
            };
            if let Some((mut status, body)) = handled {
                if is_to_all && body.as_ref().is_some_and(is_err) {
                    status = Status::AnsweredErr;
                }
                answerer.answer(caller, status, body, &mut on_waiting(&mut job)).await;
            }
            job.done();
        };
        // The answer's `Serialize` implementation may panic. The job then fails, and the server keeps running.
        Box::pin(AssertUnwindSafe(answering).catch_unwind().map(drop))
    }
}
