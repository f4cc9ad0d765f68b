//! The spans of messages, jobs and calls, as a collector gets them.
#![allow(clippy::unwrap_used)]

mod collector;
#[path = "../../examples/traces.rs"]
#[allow(dead_code, reason = "`main` is for those who run it by hand")]
mod example;
mod one_process;

use std::process::{Command, Stdio};

use dchan_test_support::Process;
use opentelemetry_proto::tonic::trace::v1::{span::SpanKind, status::StatusCode};

use self::collector::{Collector, Sent};

/// The address of the warehouse, for the process of the shop.
const WAREHOUSE: &str = "TRACES_TEST_WAREHOUSE";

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

/// Starts a process that runs a part of the example.
fn start(part: &str, collector: &Collector, warehouse: &str) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args([part, "--exact", "--ignored", "--nocapture"])
        .stdout(Stdio::piped());
    command
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", &collector.endpoint)
        .env(WAREHOUSE, warehouse);
    Process::new(command.spawn().unwrap(), None)
}

#[test]
#[ignore = "a part of the next test, in a process of its own"]
fn warehouse() {
    run(example::warehouse("127.0.0.1:0"));
}

#[test]
#[ignore = "a part of the next test, in a process of its own"]
fn shop() {
    run(example::shop(&std::env::var(WAREHOUSE).unwrap()));
}

fn run(part: impl Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>) {
    tokio::runtime::Runtime::new().unwrap().block_on(part).unwrap();
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn one_trace_goes_through_two_processes() {
    let mut collector = Collector::start().await;
    // The collector runs on the worker threads while this thread blocks.
    let mut warehouse = start("warehouse", &collector, "");
    let addr = warehouse.says("open at ");
    let mut shop = start("shop", &collector, &addr);
    assert_eq!(shop.says("tea is on "), "its way");
    shop.ends_with(0);
    warehouse.signal("-INT");
    warehouse.ends_with(0);

    let spans = collector.spans(9).await;
    assert_eq!(spans.len(), 9, "{spans:#?}");
    let request = one(&spans, "POST /orders", SpanKind::Server);
    assert!(spans.iter().all(|sent| sent.span.trace_id == request.span.trace_id), "{spans:#?}");

    let call = one(&spans, "stock", SpanKind::Client);
    let handler = one(&spans, "stock", SpanKind::Server);
    assert_eq!((&*call.program, &*handler.program), ("shop", "warehouse"));
    assert_eq!(call.span.parent_span_id, request.span.span_id);
    assert_eq!(handler.span.parent_span_id, call.span.span_id);
    for side in [call, handler] {
        has(side, &[("rpc.system.name", "dchan"), ("rpc.method", "stock")]);
    }
    let within = one(&spans, "count", SpanKind::Internal);
    assert_eq!(within.span.parent_span_id, handler.span.span_id);

    let job = one(&spans, "send orders", SpanKind::Producer);
    assert_eq!(job.span.parent_span_id, request.span.span_id);
    has(
        job,
        &[
            ("messaging.system", "dchan"),
            ("messaging.operation.name", "send"),
            ("messaging.operation.type", "send"),
            ("messaging.destination.name", "orders"),
        ],
    );
    let attempts = all(&spans, "process orders", SpanKind::Consumer);
    let [failed, done] = attempts[..] else {
        panic!("{attempts:#?}")
    };
    for (attempt, number) in [(failed, "1"), (done, "2")] {
        assert_eq!(attempt.program, "warehouse");
        follows(attempt, job);
        assert_eq!(attempt.attributes()["messaging.dchan.message.delivery_attempt"], number);
    }
    assert!(has_failed(failed) && failed.attributes()["error.type"] == "Failed");
    let id = |sent: &Sent| sent.attributes()["messaging.message.id"].clone();
    assert_eq!(id(failed), id(done));
    has(
        done,
        &[
            ("messaging.system", "dchan"),
            ("messaging.operation.name", "process"),
            ("messaging.operation.type", "process"),
            ("messaging.destination.name", "orders"),
        ],
    );

    let message = one(&spans, "send shipped", SpanKind::Producer);
    assert_eq!(message.span.parent_span_id, done.span.span_id);
    follows(one(&spans, "process shipped", SpanKind::Consumer), message);
}
