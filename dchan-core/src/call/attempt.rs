//! The settings of a call, and the client-side state of one request to one server.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{CallContext, CallError, Calls, Request, envelope::TimeLeft, waiting::Waiting};
use crate::{
    Headers, Namespace,
    lane::{Destination, Meta, ReceiptCell, Target},
    router::{OpenCall, Outgoing, Router},
    spans::{OpenSpan, begin_call},
    trace_context::{self, TraceContext},
    wire::Flags,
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
    /// For a call to all servers: set once the caller has its quorum or cannot get it, if the remaining handlers may
    /// then finish although their answers are not needed.
    pub(super) is_quorum_decided: Option<Arc<AtomicBool>>,
    /// For a stream: its first credit, in bytes.
    pub(super) credit: Option<u32>,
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
        let max_timeout = context.as_ref().and_then(CallContext::remaining).unwrap_or(NO_TIMEOUT);
        let inherits_deadline = max_timeout < NO_TIMEOUT;
        let default_timeout = if inherits_deadline {
            max_timeout
        } else {
            DEFAULT_TIMEOUT
        };
        let within = within.unwrap_or(default_timeout).min(max_timeout);

        let trace = match trace {
            Some(parent) => Some(TraceContext::new(parent, None)),
            None => trace_context::current(),
        };

        let deadline = Instant::now() + within;
        Self { deadline, within, to_completion, trace, is_quorum_decided: None, credit: None }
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

    /// Returns whether the server may finish its handler after this node has stopped waiting for the answer: the call
    /// runs to completion, or it went to all servers and its quorum is decided.
    pub(super) fn may_finish(&self) -> bool {
        self.to_completion
            || self.is_quorum_decided.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    /// Returns the error for a request that no server of the service `name` has accepted before the deadline.
    pub(super) fn busy(&self, name: &str) -> CallError {
        CallError::Busy { name: name.into(), within: self.within }
    }

    /// Creates the request to send. It carries the remaining time, unless the call runs to completion, in which case
    /// the handler has no timeout.
    fn request<Req>(&self, call: &OpenRequest<'_>, body: Req) -> Request<Req> {
        let within = if self.to_completion {
            None
        } else {
            Some(TimeLeft::Until(self.deadline))
        };
        Request {
            caller: call.calls.peers.shared.me.boot,
            id: call.waiting.id,
            within,
            trace: self.trace.as_ref().map(|trace| trace.parent.clone()),
            is_to_all: self.is_quorum_decided.is_some(),
            credit: self.credit,
            body,
        }
    }

    /// Adds the `tracestate` of the call to the headers of a request.
    #[inline]
    fn add_headers(&self, headers: &mut Headers) {
        if let Some(trace) = &self.trace {
            trace.set_state_in(headers);
        }
    }
}

/// One request to one server. Dropping it before it is answered cancels the request.
pub(super) struct OpenRequest<'a> {
    pub(super) calls: &'a Arc<Calls>,
    pub(super) router: &'a Arc<Router>,
    pub(super) settings: &'a CallSettings,
    pub(super) waiting: Waiting,
    pub(super) receipt: Arc<ReceiptCell>,
    /// The request in the lane of the first server that got it. `None` while there is nothing to cancel: before the
    /// request is sent, and after it has ended.
    sent: Option<OpenCall>,
    /// Whether the server has marked its answer as an `Err`.
    pub(super) has_answered_err: bool,
}

impl<'a> OpenRequest<'a> {
    /// Registers for the answer to a request that the caller sends next.
    pub(super) fn new(
        calls: &'a Arc<Calls>,
        router: &'a Arc<Router>,
        settings: &'a CallSettings,
        receipt: Arc<ReceiptCell>,
    ) -> Self {
        let waiting = calls.register(settings.deadline);
        Self { calls, router, settings, waiting, receipt, sent: None, has_answered_err: false }
    }

    /// Wraps the application's request in a message for a server of `destination`.
    pub(super) fn message<Req>(
        &self,
        body: Req,
        destination: Destination,
    ) -> Outgoing<Option<Request<Req>>> {
        let request = self.settings.request(self, body);
        let mut meta = Meta { destination, ..Meta::with_receipt(self.receipt.clone()) };
        self.settings.add_headers(&mut meta.headers);
        Outgoing::new(request, Flags::default(), Some(meta))
    }

    /// Updates the server's circuit breaker, which makes the router avoid a server that keeps failing. An error that is
    /// not the server's fault counts neither way, and a stream that has stalled opens the breaker at once.
    pub(super) fn update_breaker(&self, error: Option<&CallError>) {
        if let Some(CallError::ItemTimedOut { within }) = error {
            return self.router.on_call_stalled(&self.receipt, *within);
        }

        let has_failed = error.is_some_and(CallError::is_fault_of_server);
        if error.is_none() || has_failed {
            self.router.on_call_ended(&self.receipt, has_failed);
        }
    }

    /// Records that the lane to a server has accepted the request.
    #[inline]
    pub(super) fn on_sent(&mut self, sent: OpenCall) {
        self.receipt.on_sent(sent.target);
        self.sent = Some(sent);
    }

    /// Records that the request was answered or has failed, so that dropping it cancels nothing.
    #[inline]
    pub(super) fn on_ended(&mut self) {
        self.sent = None;
    }

    /// Cancels an unanswered call by withdrawing the request, which works until it has left this process, or else by
    /// telling the server to stop the handler. Does neither if the handler is allowed to finish.
    ///
    /// Returns whether a handler may have started or may still start. Does nothing and returns `false` if the call has
    /// already ended or no lane accepted its request.
    pub(super) fn cancel(&mut self) -> bool {
        let Some(sent) = self.sent.take() else {
            return false;
        };
        if self.settings.may_finish() {
            return true;
        }

        withdraw(self.calls, self.router, &self.receipt, sent.target, self.waiting.id)
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Creates the receipt of a request, which tells the call if the request has failed. Success shows in the answer, so
/// the server may delay its acknowledgement.
pub(super) fn new_receipt() -> Arc<ReceiptCell> {
    Arc::new(ReceiptCell::with_delayed_ack())
}

/// Withdraws the request `id`, which the lane to `first` has accepted, or else tells its server to stop the handler.
/// Returns whether a handler may have started or may still start.
pub(super) fn withdraw(
    calls: &Arc<Calls>,
    router: &Router,
    receipt: &Arc<ReceiptCell>,
    first: Target,
    id: u64,
) -> bool {
    let Some(server) = router.withdraw(receipt, first) else {
        // The request was withdrawn before any server had it.
        return false;
    };
    calls.cancel(server.node, server.receiver.boot, id);
    true
}
