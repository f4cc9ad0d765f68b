//! Every route of a server that only reads, or only takes pushes.

use dchan::{HttpOnly, JobId, Node};
use dchan_test_support::until;
use serde_json::Value;
use tokio::task::block_in_place;

use crate::http::client::{ask, read_head, send};

const DESCRIPTION: &str = include_str!("../../src/http/api/openapi.json");
const HEADERS: [&str; 3] =
    ["host: localhost", "authorization: Bearer 0123456789abcdef", "content-type: application/json"];

const PROBES: [&str; 4] = ["GET /live", "GET /ready", "GET /ready/replica", "GET /metrics"];
const PAGE_READS: [&str; 9] = [
    "GET /",
    "GET /snapshot",
    "GET /events",
    "GET /browse/list?queue=q&state=waiting",
    "GET /browse/find?id={id}",
    "GET /browse/content?queue=q&id={id}",
    "GET /browse/search?queue=q",
    "GET /browse/short-id?queue=q&id=0000",
    "GET /openapi.json",
];
const PAGE_CHANGES: [&str; 2] =
    ["POST /act", "POST /change?queue=q&change=cancel&from=0-99-0-0&most=9"];
const API_READS: [&str; 6] = [
    "GET /queues/{name}",
    "GET /queues/{name}/jobs/{id}",
    "GET /queues/{name}/groups/{group}",
    "GET /queues/{name}/groups/{group}/jobs",
    "GET /queues/{name}/schedules",
    "GET /batches/{id}",
];
const PUSHES: [&str; 2] = ["POST /queues/{name}/jobs", "POST /topics/{name}"];

/// Takes the routes of the API from its description, so that a new one is expected to be closed.
fn all_routes() -> Vec<String> {
    let mut routes = Vec::from_iter(PAGE_READS.into_iter().chain(PAGE_CHANGES).map(String::from));

    let description: Value = serde_json::from_str(DESCRIPTION).unwrap();
    for (path, item) in description["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            routes.push(format!("{} {path}", method.to_uppercase()));
        }
    }
    routes
}

/// Asks for every route of a server whose queue has one job. Returns how many it has afterwards, and the page.
async fn assert_open(only: HttpOnly, open: &[&str]) -> (usize, String) {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder("127.0.0.1:0").data_dir(dir.path()).http("127.0.0.1:0");
    let node = builder.http_token("0123456789abcdef").http_only(only).start().await.unwrap();
    let at = node.http_addr().unwrap();
    let queue = node.jobs::<u32>("q").await.unwrap();
    queue.push(1).id(JobId(7)).group("g").batch(JobId(7)).await.unwrap();

    let status_of = |route: &str| {
        let request = route
            .replace("{name}", "q")
            .replace("{id}", &JobId(7).to_string())
            .replace("{group}/jobs", "g/jobs?state=waiting")
            .replace("{group}", "g")
            .replace("{schedule}", "s");
        let body = match route {
            "POST /act" => r#"{"act": "pause", "channel": "q"}"#,
            _ if PUSHES.contains(&route) => "2",
            _ => "",
        };
        block_in_place(|| read_head(&mut send(at, &request, &HEADERS, body)).status)
    };

    for route in all_routes() {
        let status = status_of(&route);
        let expected = if open.contains(&&*route) { 200..=201 } else { 403..=403 };
        assert!(expected.contains(&status), "{route}: {status}");

        if let Some(path) = route.strip_prefix("GET ") {
            assert_eq!(status_of(&format!("HEAD {path}")), status, "{path}");
        }
    }
    for probe in PROBES {
        until(probe, || status_of(probe) == 200).await;
    }

    assert!(!queue.is_paused().await.unwrap());
    let waiting = queue.counts().await.unwrap().waiting;
    let page = block_in_place(|| ask(at, "GET /", &HEADERS, ""));
    node.shutdown().await.unwrap();
    (waiting, page.text().into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_only_reads_changes_nothing() {
    let (waiting, page) =
        assert_open(HttpOnly::Read, &[&PAGE_READS[..], &API_READS].concat()).await;
    assert_eq!(waiting, 1);
    assert!(page.contains(r#"class="read-only""#), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_only_takes_pushes_shows_nothing() {
    let (waiting, page) = assert_open(HttpOnly::Push, &PUSHES).await;
    assert_eq!(waiting, 2);
    assert!(page.contains("--http-only"), "{page}");
}

#[tokio::test]
async fn a_restriction_needs_a_server() {
    let error = Node::builder("127.0.0.1:0")
        .http_only(HttpOnly::Read)
        .start()
        .await
        .unwrap_err();
    assert!(error.to_string().contains("`http_only`"), "{error}");
}
