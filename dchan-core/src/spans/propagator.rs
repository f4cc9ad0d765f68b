//! The link between dchan's spans and the application's tracing system.

use std::sync::OnceLock;

use tracing::Span;

use crate::trace_context;

/// Propagates trace context between processes, by translating between `tracing` spans and the W3C headers `traceparent`
/// and `tracestate`.
///
/// The `opentelemetry` feature of the `dchan` crate provides an implementation. Implement this trait to use a different
/// version of `tracing-opentelemetry`, or a different tracing system. The provided methods ignore `tracestate`.
///
/// # Spans
///
/// With a propagator, dchan creates these spans, with the target `dchan::traces` and the level `INFO`. They follow version
/// 1.44 of OpenTelemetry's semantic conventions.
///
/// | Created by | Example name | Kind | Parent |
/// |---|---|---|---|
/// | `send` and its variants, or a permit | `send orders` | Producer | The current span |
/// | `broadcast` | `broadcast prices` | Producer | The current span |
/// | `push` to a queue | `push mails` | Producer | The current span |
/// | A handler of `run`, `job.span()`, `delivery.span()` | `process orders` | Consumer | The current span if there is one, otherwise the sender's span. It links to the sender's span in both cases. |
/// | `call`, and `call_all` once per server | `stock` | Client | The current span |
/// | A server's handler | `stock` | Server | The span of the call |
///
/// | Attribute | Value |
/// |---|---|
/// | `messaging.system`, `rpc.system.name` | `dchan` |
/// | `messaging.destination.name` | The name of the channel or queue |
/// | `messaging.destination.temporary` | `true` for a private channel, whose name is never recorded in a span |
/// | `messaging.operation.name` | `send`, `broadcast`, `push` or `process` |
/// | `messaging.operation.type` | `send` or `process` |
/// | `messaging.message.id` | The job's id, in `push` and `process` spans |
/// | `messaging.dchan.message.delivery_attempt` | The job's attempt number, as an integer |
/// | `rpc.method` | The name of the service |
/// | `error.type` | The error variant, such as `NoServer`. For a job, it is `Failed`, `Refused` or `Panicked`. The span's status is then set to error. |
///
/// The span of a send includes its wait for credit, and that of a call includes its retries. A send has no span if its
/// headers or [`in_trace`](crate::in_trace) name a trace already.
///
/// The flags `sampled` and `random-trace-id` are propagated. A `tracestate` of more than 512 bytes loses whole entries:
/// first those above 128 bytes, and then the last ones.
pub trait Propagator: Send + Sync {
    /// Returns the `traceparent` value that identifies `span`.
    ///
    /// Returns `None` if the span belongs to no trace, for example because no subscriber records it.
    fn traceparent(&self, span: &Span) -> Option<String>;

    /// Sets the parent of the newly created `span` to the span that `traceparent` identifies.
    fn set_parent(&self, span: &Span, traceparent: &str);

    /// Links `span` to the span that `traceparent` identifies.
    fn add_link(&self, span: &Span, traceparent: &str);

    /// Returns the `tracestate` value that accompanies the [`traceparent`](Self::traceparent) of `span`.
    fn tracestate(&self, _span: &Span) -> Option<String> {
        None
    }

    /// Like [`set_parent`](Self::set_parent), with the parent's `tracestate`. dchan calls only this method.
    fn set_parent_with_state(&self, span: &Span, traceparent: &str, _tracestate: Option<&str>) {
        self.set_parent(span, traceparent);
    }

    /// Like [`add_link`](Self::add_link), with the linked span's `tracestate`. dchan calls only this method.
    fn add_link_with_state(&self, span: &Span, traceparent: &str, _tracestate: Option<&str>) {
        self.add_link(span, traceparent);
    }
}

static PROPAGATOR: OnceLock<&'static dyn Propagator> = OnceLock::new();

/// Installs a propagator, which enables spans for the messages, jobs and calls of all nodes in this process.
///
/// Only the first call has an effect.
pub fn set_propagator(propagator: &'static dyn Propagator) {
    PROPAGATOR.get_or_init(|| propagator);
    // Any message may have a span from here on, so sends must not skip tracing.
    trace_context::begin_use();
}

/// The propagator of this process, if it has one.
pub(super) fn propagator() -> Option<&'static dyn Propagator> {
    PROPAGATOR.get().copied()
}
