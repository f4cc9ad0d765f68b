//! Runs the handler of one stream, and tells the caller how it has ended (rule `stream-end`).

use std::{
    fmt::Display, future::poll_fn, marker::PhantomData, panic::AssertUnwindSafe, pin::pin,
    sync::Arc, thread, time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, join},
    poll,
};
use serde::Serialize;

use super::{Items, outlet::Outlet, requesting::MAX_REASON_CHARS};
use crate::{
    base::Erased,
    call::{
        CallContext, Calls,
        envelope::{Response, Status},
        handling::Handling,
        running::CallKey,
        server::{AcceptedCall, Handler, on_waiting},
    },
    channel::losing_senders,
    router::Outgoing,
    spans::OpenSpan,
    text::shortened,
    wire::Flags,
};

/// How long an item waits by default for a caller that reads nothing.
const DEFAULT_UNREAD_WITHIN: Duration = Duration::from_secs(60);

/// The application's handler for the streams of a server, whose items have the type `T`.
pub(crate) struct StreamHandler<F, T> {
    handler: F,
    /// How long an item may wait for a caller that reads nothing.
    pub(crate) unread_within: Duration,
    item: PhantomData<fn(T)>,
}

/// A handler's future. It ends with the text of the handler's error, or with its panic.
type RunningHandler = BoxFuture<'static, thread::Result<Result<(), String>>>;

impl<F, T> StreamHandler<F, T> {
    pub(crate) fn new(handler: F) -> Self {
        Self { handler, unread_within: DEFAULT_UNREAD_WITHIN, item: PhantomData }
    }
}

impl<Req, T, F, Fut, E> Handler<Req> for StreamHandler<F, T>
where
    Req: Send + 'static,
    T: Serialize + Send + 'static,
    F: Fn(Req, Items<T>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    fn serves_streams(&self) -> bool {
        true
    }

    fn begin(&self, request: Req, call: AcceptedCall<Req>) -> BoxFuture<'static, ()> {
        let AcceptedCall { mut job, context, span, handling, answerer, caller, credit, .. } = call;
        let credit = credit.unwrap_or_default().into();
        let outlet = Outlet::new(answerer.clone(), caller, credit, self.unread_within);
        let stream = RunningStream::new(&handling, outlet.clone());

        // The beginning and the end have the type of the items, so that the lane need not announce another.
        let status = Status::Began { server: handling.calls.peers.shared.me.boot };
        let response = Response::<T> { id: caller.id, status, body: None };
        let began = Box::new(Outgoing::new(response, Flags::default(), None));

        let items = Items::new(outlet);
        let called = context.enter(&span, || (self.handler)(request, items));
        let handler = called.map(|future| run_in(context, span, future.map(describe).boxed()));

        let answering = async move {
            let last = stream.run(handling, handler, began).await;
            match last {
                Some((status @ Status::Ended { .. }, _)) => {
                    answerer.answer(caller, status, None::<T>, &mut on_waiting(&mut job)).await;
                }
                Some((status, reason)) => {
                    answerer
                        .answer_failure(caller, status, reason, &mut on_waiting(&mut job))
                        .await;
                }
                None => {}
            }
            job.done();
        };
        // A `Drop` in the handler's future may panic. The job then fails, and the server keeps running.
        Box::pin(AssertUnwindSafe(answering).catch_unwind().map(drop))
    }
}

/// Runs a handler in its context and its span. It is boxed already, so that this is not compiled for each one.
fn run_in(
    context: CallContext,
    span: OpenSpan,
    handler: BoxFuture<'static, Result<(), String>>,
) -> RunningHandler {
    context.run(span, handler).boxed()
}

/// Turns a handler's error into the text for its caller. The alternate form has the causes of an `anyhow::Error`.
fn describe<E: Display>(result: Result<(), E>) -> Result<(), String> {
    result.map_err(|error| shortened(&format!("{error:#}"), MAX_REASON_CHARS))
}

/// Lets the responses of a caller find the outlet of its stream. Dropping it ends the stream for all of its [`Items`].
struct RunningStream {
    calls: Arc<Calls>,
    call: CallKey,
    outlet: Arc<Outlet>,
}

impl RunningStream {
    fn new(handling: &Handling, outlet: Arc<Outlet>) -> Self {
        let (calls, call) = (handling.calls.clone(), handling.call);
        calls.streams.add_outlet(call, outlet.clone());

        // A cancellation that has arrived a moment ago has not found the outlet.
        if calls.running.take_early_cancellation(call) {
            outlet.on_cancelled();
        }
        Self { calls, call, outlet }
    }

    /// Runs a handler to its end, or until its stream has ended. Returns the status and the text of the last response, or
    /// `None` if the caller has left. `handler` is an error if calling it has panicked.
    fn run(
        self,
        handling: Handling,
        handler: thread::Result<RunningHandler>,
        began: Box<Outgoing>,
    ) -> Erased<'static, Option<(Status, Option<String>)>> {
        Erased::new(async move {
            let handled = match handler {
                Ok(handler) => self.poll_handler(&handling, handler, began).await,
                Err(panic) => Some(Err(panic)),
            };

            // What has ended the stream comes first, because the handler may have ignored it or failed because of it.
            let last = match (self.outlet.finish(), handled) {
                (Err(end), _) => (end.status?, None),
                (Ok(_), None) => return None,
                (Ok(_), Some(Err(_panic))) => (Status::Panicked, None),
                (Ok(_), Some(Ok(Err(reason)))) => (Status::Failed, Some(reason)),
                (Ok(count), Some(Ok(Ok(())))) => {
                    self.outlet.on_whole();
                    handling.times.add_answered(handling.began.elapsed());
                    return Some((Status::Ended { count }, None));
                }
            };
            handling.times.add_failed();
            Some(last)
        })
    }

    /// Returns the output of the handler, or drops the handler once its stream has ended.
    async fn poll_handler(
        &self,
        handling: &Handling,
        mut handler: RunningHandler,
        mut began: Box<Outgoing>,
    ) -> Option<thread::Result<Result<(), String>>> {
        // In the handler's own task, so that the connection is written when the handler first yields.
        let is_announced = self.outlet.try_announce(&mut began);
        let unsent_began = (!is_announced).then_some(began);

        let mut ended = pin!(self.wait_until_ended(handling, unsent_began));
        // This is polled each time that the handler has to wait.
        let ended = poll_fn(|cx| {
            self.outlet.on_handler_waits();
            ended.as_mut().poll(cx)
        });
        if let Some((output, _took)) = handling.poll_until(&mut handler, ended).await {
            if output.is_err() {
                losing_senders(|| drop(handler));
            }
            return Some(output);
        }

        // This poll lets a handler that waits for its `Items` see the error.
        let _ignored = poll!(handler);
        None
    }

    /// Waits until the stream takes no more items, and ends it if its caller or its lane is lost.
    async fn wait_until_ended(&self, handling: &Handling, unsent_began: Option<Box<Outgoing>>) {
        let announce = async {
            if let Some(mut began) = unsent_began {
                Box::pin(self.outlet.announce_in_line(&mut began)).await;
            }
        };
        let watch = async {
            join(announce, self.outlet.watch_lane()).await;
            self.outlet.wait_until_ended().await;
        };

        tokio::select! {
            biased;
            () = self.outlet.wait_until_ended() => {}
            () = handling.wait_until_cancelled() => self.outlet.on_cancelled(),
            () = watch => {}
        }
    }
}

impl Drop for RunningStream {
    fn drop(&mut self) {
        let _count = self.outlet.finish();
        self.calls.streams.remove_outlet(self.call);
    }
}
