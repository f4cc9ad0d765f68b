//! The example, whose shop and warehouse are processes of their own. A signal ends the warehouse.

use std::process::{Command, Stdio};

use dchan_test_support::Process;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use super::{
    all,
    collector::{Collector, Sent},
    example, follows, has, has_failed, one,
};

/// The address of the warehouse, for the process of the shop.
const WAREHOUSE: &str = "TRACES_TEST_WAREHOUSE";

/// Starts a process that runs a part of the example.
fn start(part: &str, collector: &Collector, warehouse: &str) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args([&format!("two_processes::{part}"), "--exact", "--ignored", "--nocapture"])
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
