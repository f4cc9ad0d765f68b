//! The spans of messages, jobs and calls, as a collector gets them.
#![allow(clippy::unwrap_used)]

mod collector;
#[cfg(unix)]
#[path = "../../examples/traces.rs"]
#[allow(dead_code, reason = "`main` is for those who run it by hand")]
mod example;
mod one_process;
#[cfg(unix)]
mod two_processes;

use opentelemetry_proto::tonic::trace::v1::{span::SpanKind, status::StatusCode};

use self::collector::Sent;

/// The only span with this name and kind.
#[track_caller]
fn one<'a>(spans: &'a [Sent], name: &str, kind: SpanKind) -> &'a Sent {
    let found = all(spans, name, kind);
    assert_eq!(found.len(), 1, "{kind:?} {name}: {spans:#?}");
    found[0]
}

/// Those with this name and kind, in the order in which they began.
fn all<'a>(spans: &'a [Sent], name: &str, kind: SpanKind) -> Vec<&'a Sent> {
    let is_one = |sent: &&Sent| sent.span.name == name && sent.span.kind == kind as i32;
    let mut found: Vec<_> = spans.iter().filter(is_one).collect();
    found.sort_by_key(|sent| sent.span.start_time_unix_nano);
    found
}

/// Checks what the conventions prescribe for a span, and that it has not failed.
#[track_caller]
fn has(sent: &Sent, expected: &[(&str, &str)]) {
    let attributes = sent.attributes();
    for (key, value) in expected {
        assert_eq!(attributes.get(*key).map(String::as_str), Some(*value), "{key}: {attributes:?}");
    }
    assert!(!has_failed(sent), "{sent:#?}");
}

fn has_failed(sent: &Sent) -> bool {
    sent.span
        .status
        .as_ref()
        .is_some_and(|status| status.code == StatusCode::Error as i32)
}

/// Checks that a span belongs to its sender's, by a link as well.
#[track_caller]
fn follows(sent: &Sent, sender: &Sent) {
    assert_eq!(sent.span.parent_span_id, sender.span.span_id, "{sent:#?} {sender:#?}");
    assert_eq!(sent.links(), [&sender.span.span_id[..]]);
}
