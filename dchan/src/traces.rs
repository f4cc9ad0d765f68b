//! Propagates trace context between processes through `tracing-opentelemetry`.

use std::sync::Once;

use dchan_core::{Propagator, set_propagator};
use opentelemetry::{
    Context,
    trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState},
};
use tracing::{Span, info};
use tracing_opentelemetry::{OpenTelemetrySpanExt, SetParentError};

/// The flags that W3C Trace Context defines: `sampled` and `random-trace-id`. All others must be cleared.
const KNOWN_FLAGS: TraceFlags = TraceFlags::new(0b11);

/// Enables spans for all nodes in this process. Spans cost almost nothing unless a subscriber records them.
pub(crate) fn enable() {
    set_propagator(&OpenTelemetry);
}

struct OpenTelemetry;

impl Propagator for OpenTelemetry {
    fn traceparent(&self, span: &Span) -> Option<String> {
        let context = span.context();
        let context = context.span().span_context().clone();
        if !context.is_valid() {
            // The span is not part of a trace. This call only finds out whether the layer is missing.
            report_missing_layer(span.set_parent(Context::new()));
            return None;
        }

        let trace_id = context.trace_id();
        let span_id = context.span_id();
        let flags = context.trace_flags() & KNOWN_FLAGS;
        Some(format!("00-{trace_id}-{span_id}-{flags:02x}"))
    }

    fn set_parent(&self, span: &Span, traceparent: &str) {
        self.set_parent_with_state(span, traceparent, None);
    }

    fn add_link(&self, span: &Span, traceparent: &str) {
        self.add_link_with_state(span, traceparent, None);
    }

    fn tracestate(&self, span: &Span) -> Option<String> {
        let state = span.context().span().span_context().trace_state().header();
        if state.is_empty() { None } else { Some(state) }
    }

    fn set_parent_with_state(&self, span: &Span, traceparent: &str, tracestate: Option<&str>) {
        let Some(parent) = parse(traceparent) else {
            return;
        };
        let context = Context::new().with_remote_span_context(with_state(&parent, tracestate));
        report_missing_layer(span.set_parent(context));
    }

    fn add_link_with_state(&self, span: &Span, traceparent: &str, tracestate: Option<&str>) {
        if let Some(linked) = parse(traceparent) {
            span.add_link(with_state(&linked, tracestate));
        }
    }
}

/// Logs once that the subscriber has no OpenTelemetry layer, which explains why there are no traces.
fn report_missing_layer(set: Result<(), SetParentError>) {
    static ONCE: Once = Once::new();
    if matches!(set, Err(SetParentError::LayerNotFound)) {
        ONCE.call_once(|| {
            info!("no traces: the subscriber has no layer of tracing-opentelemetry 0.34")
        });
    }
}

/// Parses a `traceparent` header, or returns `None` if it is invalid.
fn parse(traceparent: &str) -> Option<SpanContext> {
    let mut fields = traceparent.split('-');
    let mut next_field = |len| fields.next().filter(|field| is_lower_hex(field, len));
    let version = next_field(2)?;
    let trace_id = next_field(32)?;
    let span_id = next_field(16)?;
    let flags = next_field(2)?;

    // W3C Trace Context forbids the version `ff`. Only versions after `00` may have more fields.
    let has_more_fields = fields.next().is_some();
    if version == "ff" || (version == "00" && has_more_fields) {
        return None;
    }

    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & KNOWN_FLAGS;
    let trace_id = TraceId::from_hex(trace_id).ok()?;
    let span_id = SpanId::from_hex(span_id).ok()?;
    // `true` marks the context as one from another process.
    let context = SpanContext::new(trace_id, span_id, flags, true, TraceState::default());
    // An id that consists of zeros is invalid.
    context.is_valid().then_some(context)
}

/// Adds a `tracestate` header to a remote context. An invalid one is discarded and does not affect the rest, as W3C
/// Trace Context requires.
fn with_state(context: &SpanContext, tracestate: Option<&str>) -> SpanContext {
    let state = tracestate.and_then(|state| state.parse().ok()).unwrap_or_default();
    SpanContext::new(context.trace_id(), context.span_id(), context.trace_flags(), true, state)
}

/// Returns whether a field consists of exactly `len` lower-case hex digits, as W3C Trace Context requires.
fn is_lower_hex(field: &str, len: usize) -> bool {
    field.len() == len && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn valid_headers_are_read() {
        for (start, end, is_sampled) in
            [("00", "01", true), ("00", "00", false), ("00", "03", true), ("cc", "01-more", true)]
        {
            let context = parse(&format!("{start}-{TRACE}-00f067aa0ba902b7-{end}")).unwrap();
            assert_eq!(context.trace_id().to_string(), TRACE);
            assert_eq!(context.span_id().to_string(), "00f067aa0ba902b7");
            assert!(context.is_remote() && context.is_sampled() == is_sampled);
        }
    }

    #[test]
    fn others_are_not() {
        let zeros = "0".repeat(32);
        for header in [
            String::new(),
            "1".into(),
            format!("00-{TRACE}-00f067aa0ba902b7"),
            format!("00-{TRACE}-00f067aa0ba902b7-01-more"),
            format!("ff-{TRACE}-00f067aa0ba902b7-01"),
            format!("00-{}-00f067aa0ba902b7-01", TRACE.to_uppercase()),
            format!("00-{zeros}-00f067aa0ba902b7-01"),
            format!("00-{TRACE}-0000000000000000-01"),
            format!("00-{TRACE}é-00f067aa0ba902b7-01"),
        ] {
            assert_eq!(parse(&header), None, "{header}");
        }
    }
}
