//! What the example does not show. Each test has a subscriber of its own, for its thread.

use std::sync::OnceLock;

use dchan::{
    CallContext, CallError, Headers, Job, in_trace, in_trace_with_state, testing::Cluster,
};
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_proto::tonic::{common::v1::any_value::Value, trace::v1::span::SpanKind};
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::task::spawn_blocking;
use tracing::{
    Dispatch, Instrument, info_span,
    level_filters::LevelFilter,
    subscriber::{DefaultGuard, NoSubscriber},
};
use tracing_subscriber::{Layer, filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

use super::{
    all,
    collector::{Collector, Sent},
    follows, has, has_failed, one,
};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Records the spans of this thread, where all tasks of the test are.
struct Recording {
    collector: Collector,
    provider: SdkTracerProvider,
    _subscriber: DefaultGuard,
}

impl Recording {
    async fn begin(filter: Targets) -> Self {
        // While there is only one subscriber, tracing asks the thread that first reaches a line whether it is wanted, and
        // keeps the answer. That may be the thread of another test, which has none.
        static SECOND: OnceLock<Dispatch> = OnceLock::new();
        SECOND.get_or_init(|| Dispatch::new(NoSubscriber::new()));
        let collector = Collector::start().await;
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(&collector.endpoint);
        let exporter = exporter.build().unwrap();
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        let subscriber = tracing_subscriber::registry().with(layer.with_filter(filter));
        Self { collector, provider, _subscriber: subscriber.set_default() }
    }

    /// Returns all spans that have ended.
    async fn end(mut self) -> Vec<Sent> {
        let provider = self.provider;
        // This thread must serve the connection meanwhile.
        spawn_blocking(move || provider.shutdown()).await.unwrap().unwrap();
        self.collector.spans(0).await
    }
}

fn everything() -> Targets {
    Targets::new().with_default(LevelFilter::INFO)
}

#[cfg(feature = "queue")]
#[tokio::test]
async fn a_queued_job_belongs_to_the_trace_of_its_push() {
    let recording = Recording::begin(everything()).await;
    let cluster = Cluster::start(2).founders(1).await;
    let queue = cluster.node(0).jobs::<String>("mails").await.unwrap();
    let push = queue.push("hello".into()).into_future();
    let id = push.instrument(info_span!("request")).await.unwrap().id();
    let mut worker = cluster.node(1).worker::<String>("mails").await.unwrap();
    let job = worker.recv().await.unwrap().unwrap();
    drop(job.span());
    assert!(job.done().await);

    let spans = recording.end().await;
    assert_eq!(spans.len(), 3, "those calls that nodes make themselves have none: {spans:#?}");
    let push = one(&spans, "push mails", SpanKind::Producer);
    has(push, &[("messaging.operation.name", "push"), ("messaging.operation.type", "send")]);
    has(push, &[("messaging.message.id", &id.to_string())]);
    assert_eq!(push.span.parent_span_id, one(&spans, "request", SpanKind::Internal).span.span_id);
    follows(one(&spans, "process mails", SpanKind::Consumer), push);
}

#[cfg(feature = "queue")]
#[tokio::test]
async fn the_job_of_each_subscriber_belongs_to_the_trace_of_the_publish() {
    const QUEUES: [&str; 2] = ["stock", "mails"];
    let recording = Recording::begin(everything()).await;
    let cluster = Cluster::start(2).founders(1).await;
    for queue in QUEUES {
        cluster.node(0).jobs::<u64>(queue).subscribe("order.*").await.unwrap();
    }

    let placed = cluster.node(1).topic::<u64>("order.placed").await.unwrap();
    let publishing = placed.publish(7).into_future();
    let published = publishing.instrument(info_span!("request")).await.unwrap();
    for queue in QUEUES {
        let mut worker = cluster.node(0).worker::<u64>(queue).await.unwrap();
        let job = worker.recv().await.unwrap().unwrap();
        drop(job.span());
        assert!(job.done().await);
    }

    let spans = recording.end().await;
    let publish = one(&spans, "publish order.placed", SpanKind::Producer);
    has(publish, &[("messaging.message.id", &published.id().to_string())]);
    assert_eq!(
        publish.span.parent_span_id,
        one(&spans, "request", SpanKind::Internal).span.span_id
    );
    for queue in QUEUES {
        follows(one(&spans, &format!("process {queue}"), SpanKind::Consumer), publish);
    }
}

#[tokio::test]
async fn each_receiver_of_a_broadcast_has_a_span() {
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    let mut receivers = Vec::new();
    for node in [cluster.node(0), cluster.node(1)] {
        receivers.push(node.receiver::<u64>("prices").await.unwrap());
    }
    let sender = cluster.node(0).sender::<u64>("prices").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    let headers = Headers::from_iter([("shop", "eu")]);
    let sent = sender.broadcast_with(headers, 7).instrument(info_span!("request"));
    assert_eq!(sent.await.unwrap(), 2);
    for receiver in &mut receivers {
        let delivery = receiver.recv_delivery().await.unwrap().unwrap();
        assert_eq!(delivery.headers().get("shop"), Some("eu"));
        drop(delivery.span());
    }
    let spans = recording.end().await;
    let sent = one(&spans, "broadcast prices", SpanKind::Producer);
    let received = all(&spans, "process prices", SpanKind::Consumer);
    assert_eq!(received.len(), 2);
    received.iter().for_each(|received| follows(received, sent));
}

#[tokio::test]
async fn the_name_of_a_private_channel_stays_private() {
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(1).await);
    let (sender, mut received) = cluster.node(0).channel::<u64>();
    sender.send(1).instrument(info_span!("request")).await.unwrap();
    drop(received.recv_delivery().await.unwrap().unwrap().span());
    let spans = recording.end().await;
    let sent = one(&spans, "send", SpanKind::Producer);
    let received = one(&spans, "process", SpanKind::Consumer);
    follows(received, sent);
    for span in [sent, received] {
        has(span, &[("messaging.destination.temporary", "true")]);
        assert!(!span.attributes().contains_key("messaging.destination.name"));
    }
}

#[tokio::test]
async fn failures_are_in_the_spans() {
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    let node = cluster.node(0);
    let fail = |(): ()| async { assert!(std::thread::panicking(), "as expected") };
    let _server = cluster.node(1).serve("fails", fail).await.unwrap();
    let client = node.client::<(), ()>("fails").await.unwrap();
    let nobody = node.sender::<u64>("nobody").await.unwrap();
    let failing = async {
        assert_eq!(client.call(()).await, Err(CallError::Panicked));
        assert_eq!(client.call_all(()).first().await.unwrap_err().errors.len(), 1);
        assert!(nobody.try_send(7).is_err());
    };
    failing.instrument(info_span!("request")).await;

    let spans = recording.end().await;
    let calls = all(&spans, "fails", SpanKind::Client);
    let handlers = all(&spans, "fails", SpanKind::Server);
    assert_eq!((calls.len(), handlers.len()), (2, 2));
    for (call, handler) in calls.into_iter().zip(handlers) {
        assert_eq!(handler.span.parent_span_id, call.span.span_id);
        for span in [call, handler] {
            assert!(has_failed(span) && span.attributes()["error.type"] == "Panicked");
        }
    }
    let sent = one(&spans, "send nobody", SpanKind::Producer);
    assert!(has_failed(sent) && sent.attributes()["error.type"] == "NoReceiver");
}

/// Sends a message from one node to the other, and returns its headers. `work`: is done when it has arrived, with its span.
async fn send_one(cluster: &Cluster, work: impl FnOnce(tracing::Span)) -> Headers {
    let mut receiver = cluster.node(1).receiver::<u64>("channel").await.unwrap();
    let sender = cluster.node(0).sender::<u64>("channel").await.unwrap();
    sender.send(7).await.unwrap();
    let delivery = receiver.recv_delivery().await.unwrap().unwrap();
    work(delivery.span());
    delivery.headers().clone()
}

#[tokio::test]
async fn without_a_span_a_message_begins_no_trace() {
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    assert!(send_one(&cluster, drop).await.is_empty());
    let spans = recording.end().await;
    assert_eq!(spans.len(), 1, "{spans:#?}");
    let received = one(&spans, "process channel", SpanKind::Consumer);
    assert!(received.span.parent_span_id.is_empty() && received.links().is_empty());
}

#[tokio::test]
async fn a_trace_that_is_set_by_hand_is_left_as_it_is() {
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    let sent = in_trace(Some(PARENT), send_one(&cluster, drop));
    let headers = sent.instrument(info_span!("request")).await;
    assert_eq!(headers.get("traceparent"), Some(PARENT));
    let spans = recording.end().await;
    let request = one(&spans, "request", SpanKind::Internal);
    // The receiver is in that span as well, which is the parent then.
    let received = one(&spans, "process channel", SpanKind::Consumer);
    assert_eq!(received.span.parent_span_id, request.span.span_id);
    let [link] = &received.span.links[..] else {
        panic!("{received:#?}")
    };
    let hex = |id: &[u8]| id.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!((&*hex(&link.trace_id), &*hex(&link.span_id)), (TRACE, "00f067aa0ba902b7"));
}

#[tokio::test]
async fn a_trace_goes_on_if_filters_leave_out_the_spans_of_dchan() {
    let recording = Recording::begin(everything().with_target("dchan", LevelFilter::OFF)).await;
    let cluster = Cluster::start(2).await;
    let headers = send_one(&cluster, drop).instrument(info_span!("request")).await;
    let spans = recording.end().await;
    assert_eq!(spans.len(), 1, "{spans:#?}");
    let of_request: String =
        spans[0].span.span_id.iter().map(|byte| format!("{byte:02x}")).collect();
    let traceparent = headers.get("traceparent").unwrap();
    assert_eq!(traceparent.split('-').nth(2), Some(&*of_request));
}

#[tokio::test]
async fn a_subscriber_without_opentelemetry_gets_no_spans() {
    let _subscriber = tracing_subscriber::registry().with(everything()).set_default();
    let cluster = Cluster::start(2).await;
    let sent = send_one(&cluster, |span| assert!(!span.is_none()));
    assert!(sent.instrument(info_span!("request")).await.is_empty());
}

#[tokio::test]
async fn the_state_and_the_random_flag_go_through_calls_and_jobs() {
    const STATE: &str = "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE";
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    let mut worker = cluster.node(0).worker::<()>("jobs").await.unwrap();
    let jobs = cluster.node(1).sender::<()>("jobs").await.unwrap();
    let send_job = move |(): ()| {
        let jobs = jobs.clone();
        async move { jobs.send(()).await.is_ok() }
    };
    let _server = cluster.node(1).serve("first", send_job).await.unwrap();
    let state_of_call =
        async |(): ()| CallContext::current().unwrap().tracestate().map(String::from);
    let _server = cluster.node(1).serve("last", state_of_call).await.unwrap();
    let first = cluster.node(0).client::<(), bool>("first").await.unwrap();
    let last = cluster.node(0).client::<(), Option<String>>("last").await.unwrap();

    // All flags are set, and only the two that are defined may go on. An invalid state does not end the trace.
    let parent = format!("00-{TRACE}-00f067aa0ba902b7-ff");
    for (sent, expected) in [(STATE, Some(STATE)), ("no entry", None)] {
        assert!(
            in_trace_with_state(Some(&parent), Some(sent), async { first.call(()).await })
                .await
                .unwrap()
        );
        let job = worker.recv().await.unwrap().unwrap();
        let traceparent = job.headers().get("traceparent").unwrap();
        assert!(traceparent.contains(TRACE) && traceparent.ends_with("-03"), "{traceparent}");
        assert_eq!(job.headers().get("tracestate"), expected);
        let answer = async { last.call(()).await }.instrument(job.span()).await;
        assert_eq!(answer.unwrap().as_deref(), expected);
        job.done();
    }
    let spans = recording.end().await;
    let handler = all(&spans, "last", SpanKind::Server)[0];
    assert_eq!((&*handler.span.trace_state, handler.span.flags & 0xff), (STATE, 0b11));
    assert_eq!(all(&spans, "process jobs", SpanKind::Consumer)[0].span.links[0].trace_state, STATE);
}

#[tokio::test]
async fn a_state_that_is_too_long_loses_its_long_entries_and_then_its_last_ones() {
    let cluster = Cluster::start(2).await;
    let short: Vec<String> = (0..6).map(|key| format!("k{key}={}", "v".repeat(97))).collect();
    let state = format!("long={},{}", "v".repeat(124), short.join(", "));
    let headers = in_trace_with_state(Some(PARENT), Some(&state), send_one(&cluster, drop)).await;
    assert_eq!(headers.get("tracestate"), Some(&*short[..5].join(",")));
}

#[tokio::test]
async fn the_span_of_an_attempt_has_its_number_and_says_how_it_failed() {
    type Outcome = (fn(Job<()>), Option<&'static str>);
    let outcomes: [Outcome; 7] = [
        (|job| drop(job.done()), None),
        (|job| job.fail("no paper"), Some("Failed")),
        (|job| job.retry_in(std::time::Duration::ZERO), Some("Failed")),
        (drop, Some("Failed")),
        (|job| job.refuse("no address"), Some("Refused")),
        (|_job| panic!("as expected"), Some("Panicked")),
        (Job::hand_back, None),
    ];
    let (recording, cluster) = (Recording::begin(everything()).await, Cluster::start(2).await);
    let mut worker = cluster.node(1).worker::<()>("jobs").await.unwrap();
    let jobs = cluster.node(0).sender::<()>("jobs").await.unwrap();
    for (settle, error) in outcomes {
        jobs.send(()).await.unwrap();
        let job = worker.recv().await.unwrap().unwrap();
        // The application's handle of the span is gone before the outcome is known.
        async {}.instrument(job.span()).await;
        let settled = tokio::spawn(async move { settle(job) }).await;
        assert_eq!(settled.is_err(), error == Some("Panicked"));
    }
    let spans = recording.end().await;
    let attempts = all(&spans, "process jobs", SpanKind::Consumer);
    assert_eq!(attempts.len(), outcomes.len());
    for (attempt, (_, error)) in attempts.into_iter().zip(outcomes) {
        assert_eq!(attempt.attributes().get("error.type").map(String::as_str), error);
        assert_eq!(has_failed(attempt), error.is_some());
        let number = attempt.span.attributes.iter().find(|it| it.key.ends_with("delivery_attempt"));
        assert_eq!(number.unwrap().value.as_ref().unwrap().value, Some(Value::IntValue(1)));
    }
}
