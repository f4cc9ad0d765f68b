use std::sync::OnceLock;

use tracing::Span;

use crate::trace_context;

/// Propagates trace context between processes, by translating between `tracing` spans and the W3C headers `traceparent`
/// and
/// `tracestate`.
///
/// The `opentelemetry` feature of the `dchan` crate provides an implementation. Implement this trait to use a different
/// version of `tracing-opentelemetry`, or a different tracing system. The provided methods ignore `tracestate`.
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
    trace_context::begin_use();
}

/// The propagator of this process, if it has one.
pub(super) fn propagator() -> Option<&'static dyn Propagator> {
    PROPAGATOR.get().copied()
}
