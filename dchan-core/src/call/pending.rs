//! The future of one call, which also collects the call's options until it is first polled.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

use super::{CallError, client::Service};

/// A call that has not been sent yet, returned by [`Client::call`](crate::Client::call). Configure it, then `.await`
/// it.
///
/// The request is sent when the call is first polled. The call borrows nothing, so it can be spawned directly, as in
/// `JoinSet::spawn(client.call(request))`.
///
/// # Cancel safety
///
/// Dropping a call before it is answered cancels it. The handler is stopped at its next `.await`, provided that the
/// server can be notified and the call does not run [to completion](Self::to_completion).
#[must_use = "a call begins when it is awaited"]
pub struct PendingCall<Req, Resp> {
    state: State<Req, Resp>,
}

enum State<Req, Resp> {
    New(NewCall<Req, Resp>),
    Running(Pin<Box<dyn Future<Output = Result<Resp, CallError>> + Send>>),
    /// A placeholder while the first poll moves the call from `New` to `Running`.
    Starting,
}

struct NewCall<Req, Resp> {
    service: Arc<Service<Req, Resp>>,
    request: Req,
    options: Options<Req>,
}

/// The default maximum number of retries of an idempotent call.
const DEFAULT_RETRIES: u32 = 2;

/// The options that the caller has set for a call.
#[derive(Clone)]
pub(super) struct Options<Req> {
    /// The timeout. `None` means the remaining time of the call that the current handler answers, or else the default.
    pub(super) within: Option<Duration>,
    pub(super) to_completion: bool,
    pub(super) trace: Option<String>,
    /// Copies the request. `None` if the handler must not run more than once.
    pub(super) copy: Option<fn(&Req) -> Req>,
    /// The maximum number of retries. `None` means [`DEFAULT_RETRIES`] if the call is idempotent.
    pub(super) retries: Option<u32>,
    /// The delay after which a second server gets the request. `None` if the call is not hedged.
    pub(super) hedge_after: Option<Duration>,
}

impl<Req> Options<Req> {
    pub(super) fn new() -> Self {
        Self {
            within: None,
            to_completion: false,
            trace: None,
            copy: None,
            retries: None,
            hedge_after: None,
        }
    }

    /// Returns the maximum number of retries.
    pub(super) fn retries(&self) -> u32 {
        let is_idempotent = self.copy.is_some();
        let default = if is_idempotent { DEFAULT_RETRIES } else { 0 };
        self.retries.unwrap_or(default)
    }
}

impl<Req, Resp> PendingCall<Req, Resp> {
    pub(super) fn new(service: Arc<Service<Req, Resp>>, request: Req) -> Self {
        Self { state: State::New(NewCall { service, request, options: Options::new() }) }
    }

    /// Changes the options. Has no effect once the call has been polled.
    fn set(mut self, change: impl FnOnce(&mut Options<Req>)) -> Self {
        if let State::New(call) = &mut self.state {
            change(&mut call.options);
        }
        self
    }

    /// Sets the timeout of the call, which includes the time spent waiting for a server. The default is 10 s.
    ///
    /// The deadline is propagated to the server, which cancels the handler when it expires. Inside a handler, the
    /// remaining time of the call being answered is both the default and the maximum.
    pub fn within(self, time: Duration) -> Self {
        self.set(|options| options.within = Some(time))
    }

    /// Lets the handler run to completion, even if the call times out or is dropped.
    pub fn to_completion(self) -> Self {
        self.set(|options| options.to_completion = true)
    }

    /// Sets the trace context of the call, in the format of the W3C `traceparent` header.
    ///
    /// The handler can read it with [`CallContext::traceparent`](super::CallContext::traceparent). Inside a handler,
    /// the default is the trace of the call being answered.
    pub fn traceparent(self, trace: impl Into<String>) -> Self {
        let trace = trace.into();
        self.set(|options| options.trace = Some(trace))
    }
}

impl<Req: Clone, Resp> PendingCall<Req, Resp> {
    /// Marks the call as idempotent, which allows its handler to run more than once.
    ///
    /// If the server is lost or stops, the client retries the request on another server. It retries at most twice,
    /// unless [`retries`](Self::retries) sets a different limit.
    ///
    /// Each client also has a retry budget: one retry for every five idempotent calls, plus ten retries per second.
    pub fn idempotent(self) -> Self {
        self.set(|options| options.copy = Some(Req::clone))
    }

    /// Sets the maximum number of retries. Implies [`idempotent`](Self::idempotent).
    pub fn retries(self, retries: u32) -> Self {
        self.set(|options| {
            options.copy = Some(Req::clone);
            options.retries = Some(retries);
        })
    }

    /// Hedges the request: if no answer arrives within `time`, also sends it to a second server, and returns whichever
    /// answer arrives first. Implies [`idempotent`](Self::idempotent).
    ///
    /// If no server has accepted the request when `time` expires, the delay starts again. The second request is not
    /// sent if the client's retry budget is exhausted. Each retry is hedged too.
    ///
    /// The slower request is cancelled. That is no failure for its server's circuit breaker, because a short stall would
    /// then take a working server out of service.
    pub fn hedge_after(self, time: Duration) -> Self {
        self.set(|options| {
            options.copy = Some(Req::clone);
            options.hedge_after = Some(time);
        })
    }
}

impl<Req, Resp> Unpin for PendingCall<Req, Resp> {}

impl<Req, Resp> Future for PendingCall<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    type Output = Result<Resp, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The first poll starts the call. The state is checked before it is taken, so that a running call stays in
        // place.
        if let State::New(_) = self.state
            && let State::New(call) = std::mem::replace(&mut self.state, State::Starting)
        {
            let NewCall { service, request, options } = call;
            self.state = State::Running(Box::pin(service.run(request, options)));
        }

        match &mut self.state {
            State::Running(running) => running.as_mut().poll(cx),
            State::New(_) | State::Starting => panic!("a call was polled after its end"),
        }
    }
}

impl<Req, Resp> fmt::Debug for PendingCall<Req, Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCall").finish_non_exhaustive()
    }
}
