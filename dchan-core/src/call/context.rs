//! The task-local context of a handler, through which nested calls inherit the deadline and the trace.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use futures::{FutureExt, future::Either};
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::CallError;
use crate::{
    Namespace, NodeId, ReceiverId,
    spans::{OpenSpan, begin_handler, record_error},
    trace_context::{TraceContext, in_context, in_context_sync},
};

tokio::task_local! {
    static CURRENT: CallContext;
}

/// Information about the call that a handler is answering.
///
/// Calls that the handler makes from the same task inherit the deadline and the trace of this call.
///
/// ```
/// # use dchan_core::CallContext;
/// fn log(question: &str) {
///     match CallContext::current() {
///         Some(call) => println!("{question:?} of node {}", call.from()),
///         None => println!("{question:?}, not from a call"),
///     }
/// }
/// # log("price");
/// ```
#[derive(Clone, Debug)]
pub struct CallContext {
    pub(super) from: NodeId,
    /// The worker that receives the server's requests.
    pub(super) server: ReceiverId,
    pub(super) deadline: Option<Instant>,
    pub(super) trace: Option<Arc<TraceContext>>,
}

impl CallContext {
    /// Returns the context of the handler that runs in the current task.
    ///
    /// Returns `None` outside a handler, and in tasks that a handler spawns.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Returns the id of the calling node.
    pub fn from(&self) -> NodeId {
        self.from
    }

    /// Returns the time that remains until the caller's deadline.
    ///
    /// Returns `None` if the call runs [to completion](crate::PendingCall::to_completion), and in the handler of a stream.
    pub fn remaining(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Returns the trace context of the call, in the format of the W3C `traceparent` header.
    pub fn traceparent(&self) -> Option<&str> {
        Some(&self.trace.as_ref()?.parent)
    }

    /// Returns the W3C `tracestate` header that accompanies the [`traceparent`](Self::traceparent).
    pub fn tracestate(&self) -> Option<&str> {
        self.trace.as_ref()?.state.as_deref()
    }

    /// Returns the id of the worker that receives the requests of this handler's server.
    pub(crate) fn server(&self) -> ReceiverId {
        self.server
    }

    /// Starts the span of the handler, if the call has a trace. `channel` is the request channel.
    #[inline]
    pub(super) fn begin_span(&self, channel: &Namespace) -> OpenSpan {
        match &self.trace {
            Some(trace) => begin_handler(channel, trace),
            None => OpenSpan::default(),
        }
    }

    /// Runs a handler's future in its span, with this as the [`current`](Self::current) context. Catches its panic.
    pub(super) fn run<F: Future>(
        self,
        span: OpenSpan,
        handler: F,
    ) -> impl Future<Output = thread::Result<F::Output>> + use<F> {
        let traced = match span.into_span() {
            // Messages and calls that the handler sends belong to its span.
            Some(span) => Either::Left(Box::pin(recording_panic(handler)).instrument(span)),
            None => Either::Right(in_context(self.trace.clone(), handler)),
        };

        // The panic is caught last, because a scope drops its future once that is ready. The caller must be the one to
        // drop what is left of the handler, whose senders are lost (rule `private-channel`).
        AssertUnwindSafe(CURRENT.scope(self, traced)).catch_unwind()
    }

    /// Calls the handler function that creates the future, with this as the [`current`](Self::current) context.
    /// Catches its panic.
    pub(super) fn enter<R>(
        &self,
        span: &OpenSpan,
        handler: impl FnOnce() -> R,
    ) -> thread::Result<R> {
        let call_as_current = || CURRENT.sync_scope(self.clone(), handler);
        catch_unwind(AssertUnwindSafe(|| match span.as_ref() {
            Some(span) => span.in_scope(call_as_current),
            None => in_context_sync(self.trace.clone(), call_as_current),
        }))
    }
}

/// Runs a handler, and marks the current span, which is the handler's, as failed if it panics.
async fn recording_panic<F: Future>(handler: F) -> F::Output {
    let _recorder = PanicRecorder;
    handler.await
}

/// Records a panic that drops it.
struct PanicRecorder;

impl Drop for PanicRecorder {
    fn drop(&mut self) {
        if thread::panicking() {
            record_error(&Span::current(), CallError::PANICKED);
        }
    }
}
