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
pub(crate) fn begin() {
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
        let (trace, span) = (context.trace_id(), context.span_id());
        let flags = context.trace_flags() & KNOWN_FLAGS;
        Some(format!("00-{trace}-{span}-{flags:02x}"))
    }

    fn set_parent(&self, span: &Span, traceparent: &str) {
        self.set_parent_with_state(span, traceparent, None);
    }

    fn add_link(&self, span: &Span, traceparent: &str) {
        self.add_link_with_state(span, traceparent, None);
    }

    fn tracestate(&self, span: &Span) -> Option<String> {
        Some(span.context().span().span_context().trace_state().header())
            .filter(|state| !state.is_empty())
    }

    fn set_parent_with_state(&self, span: &Span, traceparent: &str, tracestate: Option<&str>) {
        if let Some(parent) = parse(traceparent).map(|parent| with_state(&parent, tracestate)) {
            let parent = Context::new().with_remote_span_context(parent);
            report_missing_layer(span.set_parent(parent));
        }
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

/// Parses a `traceparent` header, or returns `None` if it is invalid. Later versions of the header may have more
/// fields.
fn parse(traceparent: &str) -> Option<SpanContext> {
    let mut fields = traceparent.split('-');
    let mut field = |len| fields.next().filter(|field| is_lower_hex(field, len));
    let (version, trace, span, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
    if version == "ff" || version == "00" && fields.next().is_some() {
        return None;
    }
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & KNOWN_FLAGS;
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let context = SpanContext::new(trace, span, flags, true, TraceState::default());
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
