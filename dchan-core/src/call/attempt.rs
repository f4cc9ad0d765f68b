//! The settings of a call, and the client-side state of one request to one server.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    CallContext, Calls, Request,
    envelope::TimeLeft,
    waiting::{RejectsType, Waiting},
};
use crate::{
    Headers, Namespace,
    lane::ReceiptCell,
    router::{OpenCall, Router},
    spans::{OpenSpan, begin_call},
    trace_context::{self, TraceContext},
};

/// The default timeout of a call.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Represents the absence of a timeout: longer than any call, but short enough to be added to the current time.
const NO_TIMEOUT: Duration = Duration::from_secs(1 << 30);

/// The settings of a call, which all of its requests share.
#[derive(Clone)]
pub(super) struct CallSettings {
    pub(super) deadline: Instant,
    pub(super) within: Duration,
    /// Whether the handler has no timeout and keeps running when the call is dropped.
    to_completion: bool,
    trace: Option<Arc<TraceContext>>,
    /// Set once enough other servers have answered, so that the handler may finish although its answer is not needed.
    pub(super) is_enough: Option<Arc<AtomicBool>>,
}

impl CallSettings {
    /// Creates the settings of a call that starts now. `within` is its timeout, by default 10 s. Inside a handler, the
    /// remaining time of the call being answered is both the default and the maximum.
    pub(super) fn new(
        within: Option<Duration>,
        to_completion: bool,
        trace: Option<String>,
    ) -> Self {
        let context = CallContext::current();
        let left = context.as_ref().and_then(CallContext::remaining).unwrap_or(NO_TIMEOUT);
        let within = within
            .unwrap_or(if left < NO_TIMEOUT { left } else { DEFAULT_TIMEOUT })
            .min(left);
        let trace = trace
            .map(|parent| TraceContext::new(parent, None))
            .or_else(trace_context::current);
        let deadline = Instant::now() + within;
        Self { deadline, within, to_completion, trace, is_enough: None }
    }

    /// Starts the span of the call, if the current task is in a span and the call has no trace of its own. The call
    /// then belongs to the trace of that span. `channel` is the request channel.
    #[inline]
    pub(super) fn begin_span(&mut self, channel: &Namespace) -> OpenSpan {
        if trace_context::is_used() {
            return begin_call(channel, &mut self.trace);
        }
        OpenSpan::default()
    }

    /// Whether the server may finish its handler after this node has stopped waiting for the answer: the call runs to
    /// completion, or enough other servers have answered.
    fn may_finish(&self) -> bool {
        let is_enough = self.is_enough.as_ref();
        self.to_completion || is_enough.is_some_and(|is| is.load(Ordering::Relaxed))
    }

    /// Creates the request to send. It carries the remaining time, unless the call runs to completion, in which case
    /// the handler has no timeout.
    pub(super) fn request<Req>(&self, call: &OpenRequest<'_>, body: Req) -> Request<Req> {
        Request {
            caller: call.calls.peers.shared.me.boot,
            id: call.waiting.id,
            within: (!self.to_completion).then_some(TimeLeft::Until(self.deadline)),
            trace: self.trace.as_ref().map(|trace| trace.parent.clone()),
            body,
        }
    }

    /// Adds the `tracestate` of the call to the headers of a request. Servers of release 0.3 ignore the header.
    #[inline]
    pub(super) fn add_headers(&self, headers: &mut Headers) {
        if let Some(trace) = &self.trace {
            trace.set_state_in(headers);
        }
    }
}

/// One request to one server. Dropping it before it is answered cancels the request.
pub(super) struct OpenRequest<'a> {
    calls: &'a Arc<Calls>,
    router: &'a Router,
    pub(super) attempt: &'a CallSettings,
    pub(super) waiting: Waiting,
    pub(super) receipt: Arc<ReceiptCell>,
    /// The request in the lane of the first server that got it. Cleared when the call is answered or that server is
    /// lost.
    pub(super) open: Option<OpenCall>,
}

impl<'a> OpenRequest<'a> {
    /// Registers for the answer to a request that the caller sends next. `rejects` checks whether the type of an
    /// answer is incompatible with the client's.
    pub(super) fn new(
        calls: &'a Arc<Calls>,
        router: &'a Router,
        attempt: &'a CallSettings,
        rejects: RejectsType,
    ) -> Self {
        let receipt = Arc::new(ReceiptCell::patient());
        let waiting = calls.wait(attempt.deadline, rejects);
        Self { calls, router, attempt, waiting, receipt, open: None }
    }

    /// Cancels an unanswered call by withdrawing the request or by telling the server to stop the handler. Does neither
    /// if the handler is allowed to finish.
    ///
    /// Returns whether a handler may have started or may still start. Does nothing and returns `false` if the call has
    /// already ended or no lane accepted its request.
    pub(super) fn cancel(&mut self) -> bool {
        let Some(open) = self.open.take() else {
            return false;
        };
        if self.attempt.may_finish() {
            return true;
        }
        let Some(server) = self.router.withdraw(&self.receipt, open.target) else {
            return false;
        };
        self.calls.cancel(server.node, server.receiver.boot, self.waiting.id);
        true
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}
