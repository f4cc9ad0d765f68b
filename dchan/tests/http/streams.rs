//! Calls with `Accept: text/event-stream`.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan::{Items, Node, Server};
use dchan_test_support::{PATIENCE, soon, until};
use serde_json::{Value, json};
use tokio::{sync::Notify, task::block_in_place};

use crate::http::{
    client::{Events, ask, send},
    subjects::{HEADERS, Served},
};

const EVENTS: &str = "accept: text/event-stream";

/// What the handlers of a test share with it.
#[derive(Default)]
struct Shared {
    /// Lets the handler that waits go on.
    go: Notify,
    begun: AtomicU32,
    /// The handlers that have returned or were dropped.
    ended: AtomicU32,
}

/// Counts its handler as ended when it is dropped.
struct Running(Arc<Shared>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Relaxed);
    }
}

/// Serves `s`. A request lists the items, among which some texts are orders to the handler instead.
async fn serve(node: &Node) -> (Server, Arc<Shared>) {
    serve_with(node, PATIENCE).await
}

async fn serve_with(node: &Node, unread_within: Duration) -> (Server, Arc<Shared>) {
    let shared = Arc::new(Shared::default());
    let for_handlers = shared.clone();
    let handler =
        move |steps: Vec<String>, items| follow(Running(for_handlers.clone()), steps, items);
    let opening = node.serve_stream("s", handler).unread_within(unread_within);
    (opening.await.unwrap(), shared)
}

async fn follow(running: Running, steps: Vec<String>, items: Items<String>) -> anyhow::Result<()> {
    running.0.begun.fetch_add(1, Relaxed);
    for step in steps {
        match &*step {
            "fail" => anyhow::bail!("it has\n\nfailed"),
            "wait" => running.0.go.notified().await,
            "hang" => pending().await,
            "endless" => loop {
                items.send("x".repeat(1000)).await?;
            },
            _ => items.send(step).await?,
        }
    }
    Ok(())
}

fn stream(served: &Served, query: &str, steps: &[&str]) -> Events {
    let request = format!("POST /calls/s{query}");
    let headers = [HEADERS, &[EVENTS]].concat();
    Events::of(send(served.at, &request, &headers, &json!(steps).to_string()))
}

/// Returns the status and the JSON of a response that is no stream.
fn whole(served: &Served, path: &str, accept: &str, body: &Value) -> (u16, Value) {
    let headers = [HEADERS, &[accept]].concat();
    let answer = ask(served.at, &format!("POST /calls/{path}"), &headers, &body.to_string());
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

#[track_caller]
fn assert_refused((status, problem): (u16, Value), expected: u16, detail: &str) {
    assert_eq!(status, expected, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
}

/// Skips the items, and returns the data of the last event, which must have this name.
#[track_caller]
fn last_event(mut events: Events, name: &str) -> Value {
    let mut event = events.next_event();
    while event.starts_with("data: ") {
        event = events.next_event();
    }
    events.assert_end();

    let data = event.strip_prefix(&format!("event: {name}\ndata: ")).expect(&event);
    assert!(!data.contains(['\r', '\n']), "{event}");
    serde_json::from_str(data).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn items_are_events_whatever_their_text_and_the_last_event_is_the_end() {
    let (founder, served) = Served::pair().await;
    let _server = serve(&founder.node).await;

    block_in_place(|| {
        let texts = ["one", "", "42", "a\n\nevent: end\ndata: {}\n\n", "b\rc\u{2028}", ": ü"];
        let mut events = stream(&served, "", &texts);
        for text in texts {
            assert_eq!(events.next_message(), text);
        }
        assert_eq!(last_event(events, "end"), json!({"items": 6}));
        assert_eq!(last_event(stream(&served, "", &[]), "end"), json!({"items": 0}));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_has_its_status_before_the_first_item_and_is_the_last_event_after_it() {
    let (founder, served) = Served::pair().await;
    let _server = serve(&founder.node).await;

    block_in_place(|| {
        let cut = last_event(stream(&served, "", &["one", "fail"]), "error");
        let expected = json!({"title": "Bad Gateway", "status": 502, "detail": "it has\n\nfailed", "items": 1});
        assert_eq!(cut, expected);
        let late = last_event(stream(&served, "?item-within=3s", &["one", "hang"]), "error");
        assert_eq!((&late["status"], &late["items"]), (&json!(504), &json!(1)));

        for (path, body, status, detail) in [
            ("s", json!(["fail"]), 502, "failed"),
            ("s", json!(1), 422, "another type"),
            ("nobody?within=50ms", json!([]), 503, "\"nobody\""),
            ("s?item-within=2h", json!([]), 400, "at most"),
            ("s?item-within=50ms", json!(["hang"]), 504, "50ms"),
        ] {
            assert_refused(whole(&served, path, EVENTS, &body), status, detail);
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_of_the_wrong_kind_is_told_what_to_do_unless_it_accepts_both() {
    let (founder, served) = Served::pair().await;
    let (_server, shared) = serve(&founder.node).await;
    let _plain = founder.node.serve("plain", async |number: u32| number + 1).await.unwrap();

    block_in_place(|| {
        let any = "accept: */*";
        assert_refused(whole(&served, "s", any, &json!([])), 406, "add the header `Accept");
        assert_refused(whole(&served, "plain", EVENTS, &json!(1)), 406, "remove `Accept");
        assert_refused(whole(&served, "plain?item-within=1s", any, &json!(1)), 400, "for streams");
        assert_eq!(shared.ended.load(Relaxed), 0);

        let both = "accept: application/json, text/event-stream";
        assert_eq!(whole(&served, "plain", both, &json!(1)), (200, json!(2)));
        let events =
            Events::of(send(served.at, "POST /calls/s", &[HEADERS, &[both]].concat(), "[]"));
        last_event(events, "end");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_cancels_its_handler() {
    let (founder, served) = Served::pair().await;
    let (_server, shared) = serve(&founder.node).await;

    drop(block_in_place(|| stream(&served, "", &["one", "hang"])));
    until("a silent handler has ended", || shared.ended.load(Relaxed) == 1).await;
    drop(block_in_place(|| stream(&served, "", &["endless"])));
    until("a busy handler has ended", || shared.ended.load(Relaxed) == 2).await;

    // This client leaves before it has a status.
    let early = send(served.at, "POST /calls/s", &[HEADERS, &[EVENTS]].concat(), r#"["hang"]"#);
    until("the handler has begun", || shared.begun.load(Relaxed) == 3).await;
    drop(early);
    until("a handler without items has ended", || shared.ended.load(Relaxed) == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_stops_its_handler_and_later_learns_why() {
    let (founder, served) = Served::pair().await;
    let (_server, shared) = serve_with(&founder.node, Duration::from_secs(1)).await;

    // The handler fails only if it finds no room, so the node has not buffered its items without bound.
    let unread = block_in_place(|| stream(&served, "", &["endless"]));
    until("the handler has failed", || shared.ended.load(Relaxed) == 1).await;

    block_in_place(|| {
        last_event(stream(&served, "", &["one"]), "end");
        assert_eq!(last_event(unread, "error")["status"], 502);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_a_stream() {
    let (founder, served) = Served::pair().await;
    let (_server, shared) = serve(&founder.node).await;
    let events = block_in_place(|| stream(&served, "", &["one", "wait", "two"]));

    let shutdown = tokio::spawn(served.node.clone().shutdown_within(PATIENCE * 10));
    let readiness = || block_in_place(|| ask(served.at, "GET /ready", HEADERS, "").status);
    until("it is not ready", || readiness() == 503).await;
    shared.go.notify_one();

    assert_eq!(block_in_place(|| last_event(events, "end")), json!({"items": 2}));
    soon("it stops", shutdown).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_outlasts_a_shutdown_ends_with_an_error() {
    let (founder, served) = Served::pair().await;
    let (_server, shared) = serve(&founder.node).await;
    let events = block_in_place(|| stream(&served, "", &["one", "hang"]));

    // On a loaded machine, the node may not leave the view in so short a time.
    let _left = served.node.clone().shutdown_within(Duration::from_secs(1)).await;
    let cut = block_in_place(|| last_event(events, "error"));
    assert_eq!((&cut["status"], &cut["items"]), (&json!(502), &json!(1)));
    until("the handler has ended", || shared.ended.load(Relaxed) == 1).await;
}
