//! The page of a stranger, which a browser on this machine has open, gets nothing and changes nothing.

use std::{io::BufRead, net::SocketAddr};

use dchan::Node;

use crate::http::client::{ask, get, read_head, send};

const RETRY: &str = r#"{"act":"retry","channel":"pictures"}"#;

fn post(at: SocketAddr, headers: &[&str]) -> u16 {
    ask(at, "POST /act", headers, RETRY).status
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_own_page_may_read_and_change() {
    let node = Node::builder("127.0.0.1:0").http("127.0.0.1:0").start().await.unwrap();
    let at = node.http_addr().unwrap();
    let (host, origin) = (format!("host: {at}"), format!("origin: http://{at}"));
    let json = "content-type: application/json";

    // There is no such queue, which is found out only by those who may ask.
    assert_eq!(post(at, &[&host, &origin, json]), 404);
    assert_eq!(post(at, &[&host, "origin: http://127.0.0.1:1", json]), 403);
    assert_eq!(post(at, &[&host, "sec-fetch-site: cross-site", json]), 403);
    assert_eq!(post(at, &["host: evil.example", "origin: http://evil.example", json]), 403);
    assert_eq!(post(at, &[&host, "content-type: text/plain"]), 415);
    assert_eq!(post(at, &[&host]), 415);
    assert_eq!(ask(at, "GET /act", &[&host], "").status, 405);
    // A browser asks this before it sends JSON to another origin.
    let asked = ["origin: http://evil.example", "access-control-request-method: POST"];
    let answer = ask(at, "OPTIONS /act", &[&host, asked[0], asked[1]], "");
    assert_eq!(answer.status, 405);
    assert!(answer.headers.iter().all(|(name, _)| !name.starts_with("access-control")));

    let events = |headers: &[&str]| read_head(&mut send(at, "GET /events", headers, ""));
    assert_eq!(events(&[&host, "origin: http://evil.example"]).status, 403);
    assert_eq!(events(&[&host, "sec-fetch-site: same-site"]).status, 403);
    assert_eq!(events(&["host: evil.example"]).status, 403);
    let mut own = send(at, "GET /events", &[&host, "sec-fetch-site: same-origin"], "");
    let head = read_head(&mut own);
    assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")));
    assert!(head.headers.iter().all(|(name, _)| !name.starts_with("access-control")));
    let data = own
        .lines()
        .map(Result::unwrap)
        .find_map(|line| Some(line.strip_prefix("data: ")?.to_owned()));
    let snapshot: dchan::overview::Snapshot = serde_json::from_str(&data.unwrap()).unwrap();
    assert_eq!(snapshot.from, node.addr().to_string());

    let poll = |headers: &[&str]| ask(at, "GET /snapshot", headers, "").status;
    assert_eq!(poll(&[&host]), 200);
    assert_eq!(poll(&[&host, "sec-fetch-site: cross-site"]), 403);
    assert_eq!(poll(&["host: evil.example"]), 403);

    // A proxy has dropped the port.
    let refusal = ask(at, "POST /act", &["host: 127.0.0.1", &origin, json], RETRY);
    assert!(refusal.status == 403 && refusal.text().contains("`Host`"), "{refusal:?}");

    let list =
        |headers: &[&str]| ask(at, "GET /browse/list?queue=q&state=failed", headers, "").status;
    assert_eq!(list(&[&host]), 404);
    assert_eq!(list(&[&host, "sec-fetch-site: cross-site"]), 403);
    assert_eq!(list(&["host: evil.example"]), 403);

    assert_eq!(ask(at, "GET /", &["host: evil.example"], "").status, 403);
    // Probes know many names, and Prometheus as well.
    assert_eq!(ask(at, "GET /ready", &["host: evil.example"], "").status, 200);
    assert_eq!(ask(at, "GET /metrics", &["host: evil.example"], "").status, 200);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn browsers_are_told_to_run_nothing_else() {
    let node = Node::builder("127.0.0.1:0").http("127.0.0.1:0").start().await.unwrap();
    let page = get(node.http_addr().unwrap(), "/");
    assert_eq!(page.status, 200);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(page.header("x-frame-options"), Some("DENY"));
    node.shutdown().await.unwrap();
}

/// This machine has no other address that is surely there: all of them count as reachable from elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn other_machines_get_probes_and_metrics_alone() {
    let node = Node::builder("127.0.0.1:0").http("0.0.0.0:0").start().await.unwrap();
    let at = SocketAddr::from(([127, 0, 0, 1], node.http_addr().unwrap().port()));
    assert_eq!(
        [get(at, "/live").status, get(at, "/ready").status, get(at, "/metrics").status],
        [200; 3]
    );
    let host = format!("host: {at}");
    assert_eq!(get(at, "/").status, 403);
    assert_eq!(get(at, "/events").status, 403);
    assert_eq!(get(at, "/snapshot").status, 403);
    assert_eq!(get(at, "/browse/content").status, 403);
    assert_eq!(post(at, &[&host, "content-type: application/json"]), 403);
    node.shutdown().await.unwrap();
}
