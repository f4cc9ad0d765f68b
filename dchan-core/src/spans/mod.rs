//! Tracing spans for messages, jobs and calls. Their names and attributes follow OpenTelemetry's semantic conventions.
//!
//! No spans are created without a [`Propagator`]. The span of a send is a child of the task's current span. If the task
//! has no current span, the send gets none: there is no trace to continue, and a stream of messages should not start a
//! new trace for each message.

mod propagator;

use std::{fmt, sync::Arc};

use tracing::{
    Span,
    field::{Empty, display},
    info_span,
};

use self::propagator::propagator;
pub use self::propagator::{Propagator, set_propagator};
use crate::{
    Headers, JobId, Namespace,
    trace_context::{self, TraceContext},
};

/// The target of all spans, for filters.
const TARGET: &str = "dchan::traces";
/// The name of this messaging and RPC system.
const SYSTEM: &str = "dchan";

/// An optional span that ends when this value is dropped. It is the size of a pointer, because nearly all messages have
/// no span.
#[derive(Debug, Default)]
#[must_use = "the span ends when this is dropped"]
pub struct OpenSpan(Option<Box<Span>>);

impl OpenSpan {
    /// Wraps `span`, or holds nothing if the span is disabled.
    pub(crate) fn new(span: Span) -> Self {
        if span.is_disabled() {
            Self(None)
        } else {
            Self(Some(Box::new(span)))
        }
    }

    /// The span, if there is one.
    #[inline]
    pub(crate) fn as_ref(&self) -> Option<&Span> {
        self.0.as_deref()
    }

    /// Takes ownership of the span, if there is one.
    pub(crate) fn into_span(self) -> Option<Span> {
        self.0.map(|span| *span)
    }

    /// Ends the span. If its operation failed, `error` is a one-word name for the failure.
    #[inline]
    pub fn end(self, error: Option<&'static str>) {
        if let (Some(span), Some(error)) = (self.0, error) {
            record_error(&span, error);
        }
    }
}

/// Marks the operation of a span as failed.
pub(crate) fn record_error(span: &Span, error: &'static str) {
    span.record("error.type", error);
    span.record("otel.status_code", "ERROR");
}

/// Starts the span of a message that this task sends, and adds the trace context to its headers. If the headers already
/// have a trace context, leaves them unchanged and creates no span. `operation` is a one-word name for the
/// application's operation.
#[cold]
pub(crate) fn begin_sending(
    operation: &'static str,
    channel: &Namespace,
    headers: &mut Headers,
) -> OpenSpan {
    if trace_context::add_to(headers) {
        return OpenSpan::default();
    }

    let Some(child) = begin_child(|| message_span("producer", "send", operation, channel)) else {
        return OpenSpan::default();
    };
    child.trace.set_in(headers);
    child.span
}

/// Like [`begin_sending`], for a job that is pushed to a queue on disk.
#[doc(hidden)]
pub fn begin_pushing(queue: &Namespace, job: JobId, headers: &mut Headers) -> OpenSpan {
    begin_storing("push", queue, job, headers)
}

/// Like [`begin_pushing`], for an event that is published to a topic. `job` is the id that its jobs get.
#[doc(hidden)]
pub fn begin_publishing(topic: &Namespace, job: JobId, headers: &mut Headers) -> OpenSpan {
    begin_storing("publish", topic, job, headers)
}

/// Like [`begin_sending`], and adds the id of the job to the span.
fn begin_storing(
    operation: &'static str,
    destination: &Namespace,
    job: JobId,
    headers: &mut Headers,
) -> OpenSpan {
    if !trace_context::is_used() {
        return OpenSpan::default();
    }

    let open = begin_sending(operation, destination, headers);
    if let Some(span) = open.as_ref() {
        record_job(span, job);
    }
    open
}

/// Starts the span of a call that this task makes, and stores the span's context in `trace`. Does nothing if the call
/// already has a trace or is internal to dchan. `channel` is the request channel.
#[cold]
pub(crate) fn begin_call(channel: &Namespace, trace: &mut Option<Arc<TraceContext>>) -> OpenSpan {
    if trace.is_some() {
        return OpenSpan::default();
    }
    let Some(service) = application_service(channel) else {
        return OpenSpan::default();
    };

    let Some(child) = begin_child(|| call_span("client", service)) else {
        return OpenSpan::default();
    };
    *trace = Some(child.trace);
    child.span
}

/// Starts the span of a handler, as a child of the caller's span. Does nothing if the service is internal to dchan.
/// `channel` is the request channel.
#[cold]
pub(crate) fn begin_handler(channel: &Namespace, trace: &TraceContext) -> OpenSpan {
    let Some(propagator) = propagator() else {
        return OpenSpan::default();
    };
    let Some(service) = application_service(channel) else {
        return OpenSpan::default();
    };

    let span = call_span("server", service);
    propagator.set_parent_with_state(&span, &trace.parent, trace.state.as_deref());
    OpenSpan::new(span)
}

/// Returns the service whose requests go through this channel, or `None` for internal node-to-node services.
fn application_service(channel: &Namespace) -> Option<&str> {
    channel.service().filter(|_| !channel.is_unlisted())
}

/// A new child of the task's current span.
struct Child {
    /// Holds nothing if a filter has disabled the child.
    span: OpenSpan,
    /// The context that the message or call carries to its receiver.
    trace: Arc<TraceContext>,
}

/// Starts a child of the current span with `create_span`. Returns `None` if there is no trace to continue, or if its
/// context is too long for headers.
fn begin_child(create_span: impl FnOnce() -> Span) -> Option<Child> {
    let propagator = propagator()?;
    let current = Span::current();
    if current.is_none() {
        return None;
    }

    // A child that a filter has disabled has no context. The trace then continues directly from the current span.
    let span = create_span();
    let trace = context_of(propagator, &span).or_else(|| context_of(propagator, &current))?;
    if !trace.is_short() {
        return None;
    }

    Some(Child { span: OpenSpan::new(span), trace })
}

/// Returns the context that identifies `span`, or `None` if the span belongs to no trace.
fn context_of(propagator: &dyn Propagator, span: &Span) -> Option<Arc<TraceContext>> {
    let traceparent = propagator.traceparent(span)?;
    let tracestate = propagator.tracestate(span);
    Some(TraceContext::new(traceparent, tracestate.as_deref()))
}

/// Creates a span for processing a message with these headers. The span is linked to the sender's span, which is also
/// its parent unless this task is inside another span.
pub(crate) fn processing(channel: &Namespace, headers: &Headers) -> Span {
    let Some(propagator) = propagator() else {
        return Span::none();
    };

    let is_root = Span::current().is_none();
    let span = message_span("consumer", "process", "process", channel);

    if let Some(traceparent) = trace_context::parent_of(headers) {
        let tracestate = trace_context::state_of(headers);
        if is_root {
            propagator.set_parent_with_state(&span, traceparent, tracestate);
        }
        propagator.add_link_with_state(&span, traceparent, tracestate);
    }
    span
}

/// Like [`processing`], for one attempt at a job.
pub(crate) fn processing_job(
    channel: &Namespace,
    headers: &Headers,
    job: JobId,
    attempt: u32,
) -> Span {
    let span = processing(channel, headers);
    record_job(&span, job);
    // OpenTelemetry has only signed integers, and `tracing-opentelemetry` exports an unsigned one as text.
    span.record("messaging.dchan.message.delivery_attempt", i64::from(attempt));
    span
}

/// Returns the span in which a job's handler runs. If there is a propagator, this is `traced`, the span of the job in
/// its trace. Otherwise it is a plain span, which names the job in the handler's log lines.
pub(crate) fn handling_job(traced: Span, queue: &Namespace, id: JobId, attempt: u32) -> Span {
    if propagator().is_some() {
        traced
    } else {
        info_span!(target: TARGET, "job", %queue, %id, attempt)
    }
}

/// Adds the id of a job to the span of an operation on it.
fn record_job(span: &Span, job: JobId) {
    span.record("messaging.message.id", display(job));
}

/// Creates a span for an operation on one message. A span can only record fields that it was created with, so those
/// that are set later start as `Empty`.
fn message_span(kind: &str, operation_type: &str, operation: &str, channel: &Namespace) -> Span {
    // Do not export the name of a private channel: any process that knows it can send to the channel.
    let channel = if channel.is_internal() {
        None
    } else {
        Some(channel.as_str())
    };

    info_span!(
        target: TARGET,
        "message",
        otel.name = %SpanName { operation, channel },
        otel.kind = kind,
        messaging.system = SYSTEM,
        messaging.operation.name = operation,
        messaging.operation.type = operation_type,
        messaging.destination.name = channel,
        messaging.destination.temporary = channel.is_none().then_some(true),
        messaging.message.id = Empty,
        messaging.dchan.message.delivery_attempt = Empty,
        error.type = Empty,
        otel.status_code = Empty,
    )
}

/// Creates a span for one side of a call.
fn call_span(kind: &str, service: &str) -> Span {
    info_span!(
        target: TARGET,
        "call",
        otel.name = service,
        otel.kind = kind,
        rpc.system.name = SYSTEM,
        rpc.method = service,
        error.type = Empty,
        otel.status_code = Empty,
    )
}

/// The name of a span: the operation, followed by the channel unless that is private.
struct SpanName<'a> {
    operation: &'a str,
    channel: Option<&'a str>,
}

impl fmt::Display for SpanName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.operation)?;
        if let Some(channel) = self.channel {
            write!(f, " {channel}")?;
        }
        Ok(())
    }
}
