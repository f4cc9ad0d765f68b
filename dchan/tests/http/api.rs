//! Pushing, sending, calling and listening over HTTP.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    net::{IpAddr, SocketAddr, TcpStream},
    sync::Arc,
    time::{Duration, SystemTime},
};

use dchan::{Builder, Node, StartError, tls::Authority};
use dchan_test_support::{PATIENCE, left_out_for_few_files, soon, until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::{JoinHandle, block_in_place, spawn_blocking},
    time::Instant,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, pki_types::pem::PemObject},
};
use uuid::Uuid;

use crate::http::{
    client::{Answer, ask, read_head, send},
    secure::issue,
};

const TOKEN: &str = "0123456789abcdef";
const BEARER: &str = "authorization: Bearer 0123456789abcdef";
const JSON: &str = "content-type: application/json";
const HOST: &str = "host: localhost";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: Uuid,
    from: IpAddr,
    at: SystemTime,
    price: f64,
}

fn order() -> Order {
    let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1_800_000_000_123);
    Order {
        id: Uuid::from_u128(0x4602_a2f1 << 90),
        from: [1, 2, 3, 4].into(),
        at,
        price: 94.95886283158103,
    }
}

struct Served {
    node: Node,
    at: SocketAddr,
    _dir: TempDir,
}

impl Served {
    async fn start() -> Self {
        Self::with(|builder| builder.http("127.0.0.1:0").http_token(TOKEN)).await
    }

    async fn with(settings: impl FnOnce(Builder) -> Builder) -> Self {
        let dir = TempDir::new().unwrap();
        let node = settings(Node::builder("127.0.0.1:0").data_dir(dir.path()))
            .start()
            .await
            .unwrap();
        let at = SocketAddr::from(([127, 0, 0, 1], node.http_addr().unwrap().port()));
        Self { node, at, _dir: dir }
    }

    fn ask(&self, request: &str, headers: &[&str], body: &str) -> Answer {
        block_in_place(|| ask(self.at, request, &[&[HOST], headers].concat(), body))
    }

    /// Sends a request with the token, and returns the status and the body of the answer.
    fn json(&self, request: &str, body: &str) -> (u16, Value) {
        parsed(&self.ask(request, &[BEARER, JSON], body))
    }

    fn begin(&self, request: &'static str, body: String) -> JoinHandle<(u16, Value)> {
        let at = self.at;
        spawn_blocking(move || parsed(&ask(at, request, &[HOST, BEARER, JSON], &body)))
    }
}

fn parsed(answer: &Answer) -> (u16, Value) {
    let kind = if answer.status < 400 {
        "application/json"
    } else {
        "application/problem+json"
    };
    assert_eq!(answer.header("content-type"), Some(kind));
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

#[track_caller]
fn assert_refused((status, problem): (u16, Value), expected: u16, detail: &str) {
    assert!(
        status == expected && problem["detail"].as_str().unwrap().contains(detail),
        "{problem}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_pushed_inspected_and_cancelled() {
    let served = Served::start().await;
    let unknown = format!("GET /queues/q/jobs/{}", Uuid::nil());
    assert_refused(served.json(&unknown, ""), 404, "no such job");
    let push = "POST /queues/a%2Fb/jobs?priority=high&group=acme&header=shop%3Deu";
    let (status, pushed) = served.json(push, &json!(order()).to_string());
    assert_eq!((status, &pushed["added"]), (201, &json!(true)));
    let path = format!("/queues/a%2Fb/jobs/{}", pushed["id"].as_str().unwrap());
    let state = || served.json(&format!("GET {path}"), "").1;
    assert_eq!(state()["state"], "waiting");

    let mut worker = served.node.worker::<Order>("a/b").await.unwrap();
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    assert_eq!((&*job, job.headers().get("shop")), (&order(), Some("eu")));
    job.refuse("sold out");
    until("it has failed", || state()["reason"] == "sold out").await;
    assert_eq!(served.json(&format!("DELETE {path}"), "").1["state"], "cancelled");

    let first = served.json("POST /queues/q/jobs?after=1h&unique=k", "1").1;
    assert_eq!(
        served.json("POST /queues/q/jobs?unique=k", "2"),
        (200, json!({"id": first["id"], "added": false}))
    );
    assert_eq!(served.json("POST /queues/q/jobs?unique=k&replace", "3").0, 201);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_leaves_its_queue_paused() {
    let served = Served::start().await;
    served.node.jobs::<u8>("q").await.unwrap().pause().await.unwrap();
    assert_eq!(served.json("POST /queues/q/jobs", "1").0, 201);

    let queues = served.node.queues().await.unwrap();
    let [queue] = &queues[..] else {
        panic!("{queues:?}")
    };
    assert_eq!((queue.is_paused, queue.jobs.waiting), (true, 1));
    served.node.shutdown().await.unwrap();
}

/// Queues store these ids, so a request that is repeated after an upgrade must get the same one.
#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_an_idempotency_key_never_changes() {
    let served = Served::start().await;
    let headers = [BEARER, JSON, "idempotency-key: order 17"];
    let (status, pushed) = parsed(&served.ask("POST /queues/a%2Fb/jobs", &headers, "1"));
    assert_eq!((status, &pushed["id"]), (201, &json!("261388ea603b41232f9fbe1b4960e9c2")));
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotency_key_adds_one_job_to_each_queue_even_after_its_end() {
    let served = Served::start().await;
    let push = |queue: &str| {
        parsed(&served.ask(
            &format!("POST /queues/{queue}/jobs"),
            &[BEARER, JSON, "idempotency-key: a"],
            "1",
        ))
    };
    let (status, first) = push("q");
    assert_eq!((status, &first["id"]), (201, &json!("1b710f1d77d8fdac13363ef99a34cf2d")));
    let mut worker = served.node.worker::<u8>("q").await.unwrap();
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    let id = job.id();
    job.done();
    served.node.jobs::<u8>("q").await.unwrap().outcome(id).await.unwrap();
    assert_eq!(push("q"), (200, json!({"id": first["id"], "added": false})));
    assert_eq!(push("r").0, 201);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_confirmed_only_once_it_is_taken() {
    let served = Served::start().await;
    assert_refused(served.json("POST /channels/c?within=50ms", "1"), 503, "is not sent");
    let mut receiver = served.node.receiver::<Order>("c").skip_unreadable().await.unwrap();
    let body = json!(order()).to_string();
    assert_refused(served.json("POST /channels/c?within=3s", &body), 504, "may still");
    assert_eq!(soon("the late one", receiver.recv()).await.unwrap(), Some(order()));
    let taking =
        tokio::spawn(async move { (receiver.recv().await, receiver.recv().await, receiver) });
    assert_refused(served.json("POST /channels/c", "1"), 422, "could not decode");
    assert_eq!(served.json("POST /channels/c", &body), (200, json!({"receivers": 1})));
    assert_eq!(
        served.json("POST /channels/c/broadcast", &body),
        (200, json!({"receivers": 1, "unreached": 0}))
    );
    let (sent, broadcast, _receiver) = soon("both", taking).await.unwrap();
    assert_eq!([sent.unwrap(), broadcast.unwrap()], [Some(order()), Some(order())]);
    assert_eq!(
        served.json("POST /channels/d/broadcast", "1"),
        (200, json!({"receivers": 0, "unreached": 0}))
    );
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_counts_the_receivers_that_it_cannot_reach() {
    let served = Served::with(|builder| {
        let builder = builder.raft(|raft| raft.times.removal_after = PATIENCE);
        builder.http("127.0.0.1:0").http_token(TOKEN)
    })
    .await;
    let lost = Node::builder("127.0.0.1:0").founders([served.node.addr()]).join();
    let lost = lost.start().await.unwrap();
    let _receiver = lost.receiver::<u8>("c").await.unwrap();
    let _near = served.node.receiver::<u8>("c").may_miss().await.unwrap();
    lost.abort();
    until("it is silent", || !served.node.metrics().peers.values().any(|peer| peer.up)).await;
    let answer = served.json("POST /channels/c/broadcast", "1");
    assert_eq!(answer, (200, json!({"receivers": 1, "unreached": 1})));
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_not_called_unknown_while_its_founder_is_shut_down() {
    let founder = Served::start().await;
    let at = founder.node.addr();
    let served =
        Served::with(|it| it.founders([at]).join().http("127.0.0.1:0").http_token(TOKEN)).await;
    let (status, pushed) = served.json("POST /queues/q/jobs", "1");
    assert_eq!(status, 201);
    founder.node.shutdown().await.unwrap();
    for method in ["GET", "DELETE"] {
        let request = format!("{method} /queues/q/jobs/{}", pushed["id"].as_str().unwrap());
        assert_refused(served.json(&request, ""), 503, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_finishes_the_requests_that_have_begun_and_refuses_later_ones() {
    let founder = Served::start().await;
    let at = founder.node.addr();
    let served =
        Served::with(|it| it.founders([at]).join().http("127.0.0.1:0").http_token(TOKEN)).await;

    let (may_answer, answering) = tokio::sync::watch::channel(false);
    let has_begun = Arc::new(tokio::sync::Notify::new());
    let beginning = has_begun.clone();
    let handler = move |number: u32| {
        let mut answering = answering.clone();
        beginning.notify_one();
        async move {
            answering.wait_for(|may_answer| *may_answer).await.unwrap();
            Ok::<_, String>(number + 1)
        }
    };
    let _server = founder.node.serve("s", handler).await.unwrap();
    let call = served.begin("POST /calls/s?within=1h", "1".into());
    soon("the call begins", has_begun.notified()).await;

    // A listener would stay for ever, so the shutdown must not wait for it.
    let mut listener = send(served.at, "GET /channels/c/events", &[HOST, BEARER], "");
    assert_eq!(block_in_place(|| read_head(&mut listener)).status, 200);

    // The server asks for the body once it has admitted the push.
    let mut push = BufReader::new(TcpStream::connect(served.at).unwrap());
    push.get_ref().set_read_timeout(Some(PATIENCE)).unwrap();
    let head = [HOST, BEARER, JSON, "expect: 100-continue", "content-length: 1"].join("\r\n");
    write!(push.get_mut(), "POST /queues/q/jobs HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    assert_eq!(block_in_place(|| read_head(&mut push)).status, 100);

    let shutdown = tokio::spawn(served.node.clone().shutdown_within(PATIENCE * 10));
    until("it is not ready", || served.ask("GET /ready", &[], "").status == 503).await;
    let late = served.ask("POST /queues/q/jobs", &[BEARER, JSON], "2");
    assert_eq!(late.header("connection"), Some("close"));
    assert_refused(parsed(&late), 503, "shut down");

    push.get_mut().write_all(b"1").unwrap();
    assert_eq!(block_in_place(|| read_head(&mut push)).status, 201);
    may_answer.send_replace(true);
    assert_eq!(call.await.unwrap(), (200, json!(2)));
    soon("it stops", shutdown).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trace_of_a_request_goes_on_in_its_job_event_message_and_call() {
    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    let served = Served::start().await;
    let post = |request: &'static str| {
        let at = served.at;
        spawn_blocking(move || {
            let parent = format!("traceparent: {PARENT}");
            let headers = [HOST, BEARER, JSON, &parent, "tracestate: a=1", "tracestate: b=2"];
            ask(at, request, &headers, "1")
        })
    };

    served.node.jobs::<u32>("q").subscribe("t").await.unwrap();
    let mut worker = served.node.worker::<u32>("q").await.unwrap();
    for (request, expected) in [
        ("POST /queues/q/jobs", [Some(PARENT), Some("a=1,b=2")]),
        ("POST /topics/t", [Some(PARENT), Some("a=1,b=2")]),
        ("POST /queues/q/jobs?header=traceparent=own", [Some("own"), None]),
    ] {
        assert_eq!(post(request).await.unwrap().status, 201, "{request}");
        let job = soon("the job comes", worker.recv()).await.unwrap().unwrap();
        assert_eq!(["traceparent", "tracestate"].map(|key| job.headers().get(key)), expected);
        job.done();
    }

    let mut receiver = served.node.receiver::<u32>("c").await.unwrap();
    for request in ["POST /channels/c", "POST /channels/c/broadcast"] {
        let sending = post(request);
        let message = soon("it comes", receiver.recv_delivery()).await.unwrap().unwrap();
        assert_eq!(message.headers().get("traceparent"), Some(PARENT), "{request}");
        assert_eq!(sending.await.unwrap().status, 200, "{request}");
    }

    let handler = async |_: u32| {
        let call = dchan::CallContext::current().unwrap();
        Ok::<_, String>(call.traceparent().map(String::from))
    };
    let _server = served.node.serve("s", handler).await.unwrap();
    assert_eq!(parsed(&post("POST /calls/s").await.unwrap()), (200, json!(PARENT)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_returns_the_answer_or_says_whether_it_may_have_run() {
    let served = Served::start().await;
    assert_refused(served.json("POST /calls/s?within=50ms", "1"), 503, "\"s\"");
    let handler = |order: Order| async move {
        match order.price {
            0.0 => Err("it is free".to_owned()),
            ..0.0 => std::future::pending().await,
            _ => Ok(order),
        }
    };
    let _server = served.node.serve("s", handler).await.unwrap();
    let priced = |price| json!(Order { price, ..order() }).to_string();
    assert_eq!(
        served.begin("POST /calls/s", priced(order().price)).await.unwrap(),
        (200, json!(order()))
    );
    assert_refused(served.json("POST /calls/s", &priced(0.0)), 502, "it is free");
    assert_refused(served.json("POST /calls/s?within=3s", &priced(-1.0)), 504, "no answer");
    assert_refused(served.json("POST /calls/s", "1"), 422, "another type");
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_gets_json_and_one_that_never_reads_holds_up_nobody() {
    let served = Served::start().await;
    let mut stream = send(served.at, "GET /channels/c/events", &[HOST, BEARER], "");
    assert_eq!(
        block_in_place(|| read_head(&mut stream)).header("content-type"),
        Some("text/event-stream")
    );
    served.node.sender("c").await.unwrap().broadcast(order()).await.unwrap();
    let texts = served.node.sender("c").await.unwrap();
    texts.broadcast("a\n\ndata: b".to_owned()).await.unwrap();
    let mut events = stream.lines().map(Result::unwrap);
    let mut next = || {
        block_in_place(|| {
            events.find_map(|it| serde_json::from_str::<Value>(it.strip_prefix("data: ")?).ok())
        })
    };
    assert_eq!([next(), next()], [Some(json!(order())), Some(json!("a\n\ndata: b"))]);
    for _ in 0..200 {
        soon("a broadcast", texts.broadcast("x".repeat(100 << 10))).await.unwrap();
    }
    soon("the listener has taken or skipped all", texts.flush()).await.unwrap();
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_listener_is_a_receiver_and_gets_each_posted_broadcast() {
    let served = Served::start().await;
    let mut listeners = Vec::new();
    for _ in 0..3 {
        let mut stream = send(served.at, "GET /channels/c/events", &[HOST, BEARER], "");
        block_in_place(|| read_head(&mut stream));
        listeners.push(stream.lines().map(Result::unwrap));
    }

    // A message that repeats an earlier one is a message too.
    let long = "ä".repeat(300);
    for (number, text) in [(1, "short"), (2, &long), (2, &long), (3, &long)] {
        let body = format!(r#"{{"text": "{text}", "number": 0, "number": {number}}}"#);
        let answer = served.json("POST /channels/c/broadcast", &body);
        assert_eq!(answer, (200, json!({"receivers": 3, "unreached": 0})));

        let expected = format!(r#"data: {{"number":{number},"text":"{text}"}}"#);
        for lines in &mut listeners {
            let event = block_in_place(|| lines.find(|line| line.starts_with("data: ")));
            assert_eq!(event.unwrap(), expected);
        }
    }
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_listener_is_told_of_all_that_it_has_missed_even_at_the_end() {
    const COUNT: u64 = 200;
    let served = Served::start().await;
    let mut stream = send(served.at, "GET /channels/c/events", &[HOST, BEARER], "");
    block_in_place(|| read_head(&mut stream));
    let texts = served.node.sender("c").await.unwrap();
    for _ in 0..COUNT {
        soon("a broadcast", texts.broadcast("x".repeat(100 << 10))).await.unwrap();
    }
    let (mut lines, mut got, mut missed) = (stream.lines(), 0, 0);
    let deadline = Instant::now() + PATIENCE;
    while got + missed < COUNT {
        assert!(Instant::now() < deadline, "{got} have arrived, and {missed} are reported");
        match block_in_place(|| lines.next()).unwrap().unwrap().strip_prefix("data: ") {
            Some(text) if text.starts_with('"') => got += 1,
            // Two losses at the same moment can have one count, which a gap then follows.
            Some("{}") => {}
            Some(count) => missed += count.parse::<u64>().unwrap(),
            None => {}
        }
    }
    assert!(missed > 0 && got + missed == COUNT, "{got} and {missed}");
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_refused_with_the_reason() {
    const PUSH: &str = "POST /queues/q/jobs";
    let served = Served::start().await;
    for (headers, status, detail) in [
        (&[JSON][..], 401, "Authorization"),
        (&[JSON, "authorization: Bearer 0123456789abcdeF"], 401, "wrong"),
        (&[JSON, PASSWORD], 401, "Authorization"),
        (&[JSON, BEARER, "origin: http://evil.example"], 403, "another page"),
        (&[BEARER], 415, "application/json"),
        (&[JSON, BEARER, "idempotency-key:"], 400, "not empty"),
    ] {
        assert_refused(parsed(&served.ask(PUSH, headers, "1")), status, detail);
    }
    for (request, status, detail) in [
        ("POST /queues/q/jobs?prio=high", 400, "`prio`"),
        ("POST /queues/q/jobs?after=soon", 400, "`after`"),
        ("POST /queues/q/jobs?unique=a&unique=b", 400, "more than once"),
        ("POST /queues/q/jobs?unique=%ff", 400, "UTF-8"),
        ("POST /queues/q/jobs?header=dchan.job=1", 400, "dchan."),
        ("POST /queues/q/jobs?replace", 422, "unique key"),
        ("POST /queues/q/jobs?until-begun", 422, "`until_begun` needs a unique key"),
        ("POST /queues/a*/jobs", 400, "*"),
        ("POST /queues/a/b/jobs", 404, "%2F"),
        ("POST /calls/s?within=2h", 400, "at most"),
        ("PUT /queues/q/jobs", 405, "method"),
    ] {
        assert_refused(served.json(request, "1"), status, detail);
    }
    assert_refused(served.json(PUSH, &"[".repeat(100_000)), 400, "120 levels");
    assert_refused(served.json(PUSH, ""), 400, "empty");
    let mut large = TcpStream::connect(served.at).unwrap();
    let head = format!(
        "{PUSH} HTTP/1.1\r\n{HOST}\r\n{BEARER}\r\n{JSON}\r\ncontent-length: 999999999\r\n\r\n"
    );
    let refused = block_in_place(|| {
        large.write_all(head.as_bytes()).unwrap();
        read_head(&mut std::io::BufReader::new(large))
    });
    assert_eq!(refused.status, 413);
    let counts = served.node.jobs::<u8>("q").await.unwrap().counts().await.unwrap();
    assert_eq!(counts, dchan::JobCounts::default());
    served.node.shutdown().await.unwrap();
}

/// The user `any`, and the token.
const PASSWORD: &str = "authorization: Basic YW55OjAxMjM0NTY3ODlhYmNkZWY=";

#[tokio::test(flavor = "multi_thread")]
async fn the_api_is_off_without_a_proper_token() {
    let served = Served::with(|builder| builder.http("127.0.0.1:0")).await;
    assert_refused(served.json("POST /queues/q/jobs", "1"), 404, "DCHAN_HTTP_TOKEN");
    served.node.shutdown().await.unwrap();
    let builder = || Node::builder("127.0.0.1:0").http("127.0.0.1:0");
    assert!(!format!("{:?}", builder().http_token(TOKEN)).contains(TOKEN));
    for builder in [builder().http_token("short"), builder().http_behind_proxy()] {
        assert!(matches!(builder.start().await, Err(StartError::HttpToken { .. })));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_proxy_the_page_needs_the_token_too() {
    for addr in ["127.0.0.1:0", "0.0.0.0:0"] {
        let served =
            Served::with(|builder| builder.http(addr).http_token(TOKEN).http_behind_proxy()).await;
        assert_eq!(served.json("POST /channels/c/broadcast", "1").0, 200);
        for request in ["GET /", "GET /events", "POST /act"] {
            assert_eq!(served.ask(request, &[JSON], "").status, 401, "{request}");
        }
        assert_eq!(served.ask("GET /", &[PASSWORD], "").status, 200);
        assert_eq!(
            served
                .ask("POST /act", &[PASSWORD, JSON, "origin: http://evil.example"], "")
                .status,
            403
        );
        assert_eq!(served.ask("GET /live", &[], "").status, 200);
        served.node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_loopback_the_api_needs_tls_and_the_token_does_not_open_the_page() {
    let authority = Authority::new().unwrap();
    let tls = issue(&authority, "127.0.0.1");
    let provider = tls.client(b"").crypto_provider().clone();
    let served = Served::with(|builder| builder.tls(tls).http("0.0.0.0:0").http_token(TOKEN)).await;
    assert_refused(served.json("POST /channels/c/broadcast", "1"), 403, "https");

    let mut roots = rustls::RootCertStore::empty();
    let ca =
        rustls::pki_types::CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes());
    roots.add(ca.unwrap()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    for (request, token, status) in [
        ("POST /channels/c/broadcast", BEARER, "200"),
        ("POST /channels/c/broadcast", "a: b", "401"),
        ("GET /", BEARER, "403"),
        ("POST /act", BEARER, "403"),
    ] {
        let socket = tokio::net::TcpStream::connect(served.at).await.unwrap();
        let mut socket = connector.connect("127.0.0.1".try_into().unwrap(), socket).await.unwrap();
        let text = format!(
            "{request} HTTP/1.1\r\n{HOST}\r\n{token}\r\n{JSON}\r\ncontent-length: 1\r\n\r\n1"
        );
        socket.write_all(text.as_bytes()).await.unwrap();
        let mut start = [0; 12];
        socket.read_exact(&mut start).await.unwrap();
        assert!(start.ends_with(status.as_bytes()), "{request}: {}", start.escape_ascii());
    }
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_outlasts_idle_connections_and_further_requests_are_told_to_wait() {
    if left_out_for_few_files() {
        return;
    }

    let one = std::num::NonZeroUsize::MIN;
    let served =
        Served::with(|it| it.http("127.0.0.1:0").http_token(TOKEN).http_connections(one)).await;
    let mut listener = send(served.at, "GET /channels/c/events", &[HOST, BEARER], "");
    let head = block_in_place(|| read_head(&mut listener));
    assert_eq!((head.status, head.header("x-accel-buffering")), (200, Some("no")));
    let _idle: Vec<_> = (0..300).map(|_| TcpStream::connect(served.at).unwrap()).collect();
    let refused = served.ask("POST /queues/q/jobs", &[BEARER, JSON], "1");
    assert_eq!((refused.status, refused.header("retry-after")), (503, Some("1")));
    assert_eq!(served.ask("GET /ready", &[], "").status, 200);

    let sender = served.node.sender::<u32>("c").await.unwrap();
    sender.broadcast(4711).await.unwrap();
    let mut lines = listener.lines();
    assert!(block_in_place(|| lines.any(|line| line.unwrap().contains("4711"))));
    drop(lines);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn usual_forms_are_accepted() {
    let served = Served::start().await;
    let (status, pushed) =
        served.json("POST /queues/q/jobs/?after=PT5M&unique=k&replace=True", "1");
    assert_eq!((status, pushed.get("warning")), (201, None));
    let request = format!("HEAD /queues/q/jobs/{}", pushed["id"].as_str().unwrap());
    let head = block_in_place(|| read_head(&mut send(served.at, &request, &[HOST, BEARER], "")));
    assert_eq!(head.status, 200);
    let keyed =
        served.ask("POST /channels/c/broadcast", &[BEARER, JSON, "idempotency-key: a"], "1");
    assert!(keyed.header("dchan-warning").unwrap().contains("has no effect"));
    let zipped = served.ask("POST /queues/q/jobs", &[BEARER, JSON, "content-encoding: gzip"], "1");
    assert_refused(parsed(&zipped), 415, "gzip");
    // This client sends the whole body before it reads.
    assert_refused(served.json("POST /queues/q/jobs", &"1".repeat(32 << 20)), 413, "more than");
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn input_that_would_lose_or_change_a_job_is_refused() {
    let served = Served::start().await;
    let queue = served.node.jobs::<Value>("q").subscribe("t").await.unwrap();
    let nil = Uuid::nil();

    for (request, status, detail) in [
        ("POST /queues/q/jobs?unique=", 400, "`unique`"),
        ("POST /queues/q/jobs?unique=%20", 400, "`unique`"),
        ("POST /queues/q/jobs?unique=null", 400, "`unique`"),
        (&format!("POST /queues/q/jobs?id={nil}"), 400, "`id`"),
        (&format!("POST /queues/q/jobs?batch={nil}"), 400, "`batch`"),
        (&format!("POST /topics/t?id={nil}"), 400, "`id`"),
        ("POST /queues/q/jobs?after=1h&expires-after=1m", 422, "expire"),
        ("POST /queues/q/jobs?at=2100-01-01T00:00:00Z&expires-after=1m", 422, "expire"),
        ("POST /topics/t?after=1h&expires-after=1m", 422, "expire"),
    ] {
        assert_refused(served.json(request, "1"), status, detail);
    }
    for request in ["POST /queues/q/jobs", "POST /topics/t"] {
        let answer = served.ask(request, &[BEARER, JSON, "idempotency-key: undefined"], "1");
        assert_refused(parsed(&answer), 400, "`Idempotency-Key`");
    }
    for request in ["POST /queues/q/jobs", "POST /topics/t", "POST /channels/c", "POST /calls/s"] {
        assert_refused(served.json(request, r#"{"wei": 25000000000000000001}"#), 400, "integer");
    }

    assert_eq!(queue.counts().await.unwrap(), dchan::JobCounts::default());
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chosen_id_stays_taken_after_its_job_is_done_unless_the_request_says_otherwise() {
    let served = Served::start().await;
    let queue = served.node.jobs::<u8>("q").subscribe("t").await.unwrap();
    let mut worker = served.node.worker::<u8>("q").await.unwrap();

    for (number, path, options, again) in [
        (1, "queues/q/jobs", "", 200),
        (2, "topics/t", "", 200),
        (3, "queues/q/jobs", "&remember=0", 201),
    ] {
        let id = dchan::JobId(number);
        let request = format!("POST /{path}?id={id}{options}");
        assert_eq!(served.json(&request, "1").0, 201);
        soon("the job", worker.recv()).await.unwrap().unwrap().done();
        queue.outcome(id).await.unwrap();
        assert_eq!(served.json(&request, "1").0, again, "{request}");
    }
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_holds_neither_its_key_nor_room() {
    let served = Served::start().await;
    let queue = served.node.jobs::<u8>("q").at_most(1).await.unwrap();
    let mut worker = served.node.worker::<u8>("q").await.unwrap();
    let id = dchan::JobId(1);

    assert_eq!(served.json(&format!("POST /queues/q/jobs?unique=k&id={id}"), "1").0, 201);
    soon("the job", worker.recv()).await.unwrap().unwrap().refuse("no");
    queue.outcome(id).await.unwrap();

    let (status, known) = served.json(&format!("POST /queues/q/jobs?id={id}"), "1");
    assert!(status == 200 && known["warning"].as_str().unwrap().contains("has failed"), "{known}");
    assert_eq!(served.json("POST /queues/q/jobs?unique=k", "2").0, 201);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follow_up_fails_after_an_incomplete_batch_unless_it_is_told_to_run() {
    let served = Served::start().await;
    for (number, option, state) in [(1, "", "failed"), (2, "&even-if-incomplete", "waiting")] {
        let batch = dchan::JobId(number);
        let path_of = |pushed: Value| format!("/queues/q/jobs/{}", pushed["id"].as_str().unwrap());
        let member = path_of(served.json(&format!("POST /queues/q/jobs?batch={batch}"), "1").1);
        let close = format!("POST /queues/q/jobs?after-batch={batch}{option}");
        let follow_up = path_of(served.json(&close, "2").1);

        assert_eq!(served.json(&format!("DELETE {member}"), "").0, 200);
        assert_eq!(served.json(&format!("GET {follow_up}"), "").1["state"], state);
    }
    assert_eq!(served.json("POST /queues/q/jobs?even-if-incomplete", "1").0, 422);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_probe_for_the_replica_fails_while_the_founder_has_no_copy() {
    let served = Served::start().await;
    until("it needs no copy", || served.ask("GET /ready/replica", &[], "").status == 200).await;
    assert_eq!(served.json("POST /queues/q/jobs", "1").0, 201);
    until("it has its copy", || served.ask("GET /ready/replica", &[], "").status == 200).await;
    let Served { node, _dir: dir, .. } = served;
    node.shutdown().await.unwrap();

    std::fs::remove_file(dir.path().join("replicated/copy/mark")).unwrap();
    let served =
        Served::with(|_| Node::builder("127.0.0.1:0").data_dir(dir.path()).http("127.0.0.1:0"))
            .await;
    until("it is ready", || served.ask("GET /ready", &[], "").status == 200).await;
    assert_eq!(served.ask("GET /ready/replica", &[], "").status, 503);
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_listed_limited_and_cancelled() {
    let served = Served::start().await;
    assert_eq!(served.json("GET /queues/q/groups/a", "").0, 404);
    for options in ["attempts=99", "retry-after=1s..1m", "at=2100-01-01T00:00:00Z"] {
        assert_eq!(served.json(&format!("POST /queues/q/jobs?group=a/b&{options}"), "1").0, 201);
    }
    let group = |method: &str, rest: &str| {
        served.json(&format!("{method} /queues/q/groups/a%2Fb{rest}"), "").1
    };
    assert_eq!(group("GET", ""), json!({"waiting": 2, "delayed": 1, "running": 0, "failed": 0}));
    let first = group("GET", "/jobs?state=waiting&count=1");
    let rest =
        group("GET", &format!("/jobs?state=waiting&cursor={}", first["next"].as_str().unwrap()));
    assert_ne!(first["jobs"][0]["id"], rest["jobs"][0]["id"]);
    assert_eq!(json!([rest["jobs"][0]["group"], rest["next"]]), json!(["a/b", null]));
    assert_eq!(served.json("POST /queues/q/limits", r#"{"rate": "1/s"}"#).0, 400);
    assert_eq!(group("POST", "/retry"), json!({"jobs": 0}));
    assert_eq!(group("DELETE", ""), json!({"jobs": 3}));
    assert_eq!(
        served.json("POST /queues/q/limits?rate-per-group=2/s", "").1,
        json!({"limits": "2 per 1s per group"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_listed_paused_run_and_resumed() {
    let served = Served::start().await;
    assert_refused(served.json("GET /queues/q/schedules", ""), 404, "no such queue");
    let queue = served.node.jobs::<u32>("q").await.unwrap();
    queue
        .schedule("a/b", dchan::every(Duration::from_secs(86_400)), 7)
        .await
        .unwrap();
    let post = |path: &str| served.json(&format!("POST /queues/q/schedules/{path}"), "");
    let listed = || served.json("GET /queues/q/schedules", "").1["schedules"][0].take();
    assert_eq!(post("a%2Fb/pause"), (200, json!({"paused": true})));
    assert_eq!(listed()["paused"], true);
    let (status, added) = post("a%2Fb/run");
    assert_eq!(status, 201);
    assert_eq!(post("a%2Fb/run"), (200, json!({"id": added["id"], "added": false})));
    assert_eq!(listed()["last_job"], added["id"]);
    assert_eq!(listed()["last_status"], "waiting");
    assert_eq!(post("a%2Fb/resume"), (200, json!({"paused": false})));
    assert_eq!(listed()["paused"], false);
    for path in ["other/pause", "other/resume", "other/run"] {
        assert_refused(post(path), 404, "no such schedule");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_is_published_once_or_refused_with_the_reason() {
    const PUBLISH: &str = "POST /topics/order.placed";
    let served = Served::start().await;
    assert_refused(parsed(&served.ask(PUBLISH, &[JSON], "1")), 401, "Authorization");
    let (status, unrouted) = served.json(PUBLISH, "1");
    assert_eq!(status, 200);
    assert!(unrouted["warning"].as_str().unwrap().contains("no queue subscribes"));

    let stock = served
        .node
        .jobs::<Order>("stock")
        .subscribe("order.*")
        .at_most(1)
        .await
        .unwrap();
    let body = json!(order()).to_string();
    for (status, known) in [(201, 0), (200, 1)] {
        let answer = served.ask(PUBLISH, &[BEARER, JSON, "idempotency-key: a"], &body);
        let id = stock.jobs(dchan::JobState::Waiting, None, 1).await.unwrap()[0].id;
        let expected = json!({"id": id.to_string(), "queues": 1, "known": known, "missed": 0});
        assert_eq!(parsed(&answer), (status, expected));
        assert_eq!(answer.header("dchan-warning"), None);
        assert_eq!(stock.read(id).await.unwrap(), Some(order()));
    }

    assert_refused(served.json(PUBLISH, "1"), 503, "stock");
    assert_refused(served.json(PUBLISH, &json!("x".repeat(300_000)).to_string()), 413, "262144");
    assert_refused(served.json("POST /topics/order..placed", "1"), 400, "empty");
    served.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_filled_closed_and_counted() {
    let served = Served::start().await;
    let id = dchan::JobId(7).to_string();
    let count = format!("GET /batches/{id}");
    assert_refused(parsed(&served.ask(&count, &[], "")), 401, "Authorization");
    assert_refused(served.json(&count, ""), 404, "no such batch");

    let join = format!("POST /queues/rows/jobs?batch={id}");
    let (_, member) = served.json(&join, "1");
    let close = format!("POST /queues/mails/jobs?after-batch={id}");
    for status in [201, 200] {
        assert_eq!(served.ask(&close, &[BEARER, JSON, "idempotency-key: a"], "1").status, status);
    }
    assert_eq!(served.json(&count, "").1["ended"], false);

    let cancel = format!("DELETE /queues/rows/jobs/{}", member["id"].as_str().unwrap());
    assert_eq!(served.json(&cancel, "").0, 200);
    let expected = json!({
        "id": id, "total": 1, "done": 0, "failed": 0, "removed": 1, "unfinished": 0, "closed": true, "ended": true,
    });
    assert_eq!(served.json(&count, ""), (200, expected));
    assert_refused(served.json(&join, "1"), 422, "ended");
    served.node.shutdown().await.unwrap();
}

/// The refusal of a method or a parameter lists those that exist. A test beside the routes compares the paths.
#[tokio::test(flavor = "multi_thread")]
async fn openapi_json_has_exactly_the_methods_and_parameters_that_exist() {
    let served = Served::start().await;
    served.node.jobs::<u32>("name").await.unwrap();
    let (_, description) = served.json("GET /openapi.json", "");
    for (pattern, item) in description["paths"].as_object().unwrap() {
        let in_path =
            pattern.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        assert_eq!(names(&parameters(&description, item, "path")), in_path.collect(), "{pattern}");

        let path = pattern.replace(['{', '}'], "");
        let refusal = served.ask(&format!("OPTIONS {path}"), &[BEARER], "");
        let allowed = refusal
            .headers
            .iter()
            .filter(|(name, value)| name == "allow" && value != "HEAD");
        let allowed = BTreeSet::from_iter(allowed.map(|(_, method)| method.to_lowercase()));
        let described = item.as_object().unwrap().keys().filter(|key| *key != "parameters");
        assert_eq!(BTreeSet::from_iter(described.cloned()), allowed, "{pattern}");

        for method in allowed {
            let described = parameters(&description, &item[&method], "query");
            let mut request = format!("{} {path}?unknown", method.to_uppercase());
            for required in described.iter().filter(|it| it["required"] == true) {
                let value = required["schema"]["enum"][0].as_str().unwrap();
                request += &format!("&{}={value}", required["name"].as_str().unwrap());
            }
            let body = if item[&method]["requestBody"].is_null() {
                ""
            } else {
                "1"
            };
            let (_, problem) = served.json(&request, body);
            let detail = problem["detail"].as_str().expect(&request);
            let (_, existing) = detail.split_once("`unknown`: it has ").expect(detail);
            let existing = existing.split(", ").filter(|name| *name != "none");
            assert_eq!(names(&described), existing.collect(), "{request}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_counted_and_an_unknown_one_is_not_empty() {
    let served = Served::start().await;
    assert_eq!(served.json("GET /queues/q", "").0, 404);

    let queue = served.node.jobs::<u32>("q").at_most(10).await.unwrap();
    for job in 0..3 {
        queue.push(job).await.unwrap();
    }
    queue.push(3).after(Duration::from_secs(3600)).await.unwrap();
    queue.pause().await.unwrap();

    let counts = json!({
        "name": "q", "waiting": 3, "delayed": 1, "running": 0, "sought": 0, "failed": 0, "due": 3,
        "paused": true, "at_most": 10,
    });
    assert_eq!(served.json("GET /queues/q", ""), (200, counts));
    assert_eq!(served.json("GET /queues/other", "").0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_without_a_leader_is_not_counted() {
    let founder = Served::start().await;
    let served = Served::with(|builder| {
        builder
            .founders([founder.node.addr()])
            .join()
            .http("127.0.0.1:0")
            .http_token(TOKEN)
    })
    .await;
    served.node.jobs::<u32>("q").await.unwrap();

    founder.node.shutdown().await.unwrap();
    assert_eq!(served.json("GET /queues/q", "").0, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn buttons_work_behind_a_proxy_that_drops_the_port() {
    let served =
        Served::with(|builder| builder.http("127.0.0.1:0").http_token(TOKEN).http_behind_proxy())
            .await;
    served.node.jobs::<u32>("q").await.unwrap();

    for (mark, status) in [
        ("sec-fetch-site: same-origin", 200),
        ("dchan-page: 1", 200),
        ("sec-fetch-site: same-site", 403),
        ("accept: */*", 403),
    ] {
        let headers = [BEARER, JSON, "origin: https://localhost:8443", mark];
        let answer = served.ask("POST /act", &headers, r#"{"act":"pause","channel":"q"}"#);
        assert_eq!(answer.status, status, "{mark}");
    }
}

/// Returns the parameters that a path or an operation has in this place.
fn parameters<'a>(description: &'a Value, of: &'a Value, place: &str) -> Vec<&'a Value> {
    let resolve = |parameter: &'a Value| match parameter["$ref"].as_str() {
        Some(reference) => description.pointer(&reference[1..]).unwrap(),
        None => parameter,
    };
    let all = of["parameters"].as_array().into_iter().flatten().map(resolve);
    all.filter(|parameter| parameter["in"] == place).collect()
}

fn names<'a>(parameters: &[&'a Value]) -> BTreeSet<&'a str> {
    parameters.iter().map(|parameter| parameter["name"].as_str().unwrap()).collect()
}
