//! Who may see the dashboard on plain HTTP.

use dchan::{Builder, Node, tls::Authority};
use tokio::task::block_in_place;

use crate::http::{
    browser::Browser,
    client::{Answer, read_head, send},
    secure::issue,
};

const TOKEN: &str = "0123456789abcdef";
const BEARER: &str = "authorization: Bearer 0123456789abcdef";
/// The user `any`, and the token.
const PASSWORD: &str = "authorization: Basic YW55OjAxMjM0NTY3ODlhYmNkZWY=";
const WRONG: &str = "authorization: Bearer 0123456789abcdeF";
const NOTHING: &str = "accept: */*";

const ROUTES: [&str; 10] = [
    "GET /",
    "GET /snapshot",
    "GET /events",
    "GET /browse/list",
    "GET /browse/find",
    "GET /browse/content",
    "GET /browse/search",
    "GET /browse/short-id",
    "POST /act",
    "POST /change",
];

fn plain() -> Builder {
    Node::builder("127.0.0.1:0").http("127.0.0.1:0")
}

fn with_certificates() -> Builder {
    plain().tls(issue(&Authority::new().unwrap(), "127.0.0.1"))
}

fn ask(node: &Node, request: &str, headers: &[&str]) -> Answer {
    block_in_place(|| read_head(&mut send(node.http_addr().unwrap(), request, headers, "")))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_token_asks_for_it_on_loopback() {
    for builder in [plain(), with_certificates()] {
        let node = builder.http_token(TOKEN).start().await.unwrap();
        let status = |request, proof| ask(&node, request, &["host: localhost", proof]).status;

        for route in ROUTES {
            assert_eq!([status(route, NOTHING), status(route, WRONG)], [401, 401], "{route}");
        }
        for proof in [BEARER, PASSWORD] {
            assert_eq!([status("GET /", proof), status("GET /snapshot", proof)], [200, 200]);
        }
        assert_eq!([status("GET /live", NOTHING), status("GET /metrics", NOTHING)], [200, 200]);

        // A browser adds the password to the requests of other pages too, and must not ask for it under another name.
        let from_elsewhere = ["host: localhost", PASSWORD, "origin: http://other.example"];
        assert_eq!(ask(&node, "POST /act", &from_elsewhere).status, 403);
        assert_eq!(ask(&node, "GET /", &["host: other.example"]).status, 403);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_certificates_and_no_token_has_no_dashboard_on_plain_http() {
    let node = with_certificates().start().await.unwrap();
    for route in ROUTES {
        assert_eq!(ask(&node, route, &["host: localhost"]).status, 403, "{route}");
    }
    assert_eq!(ask(&node, "GET /metrics", &["host: localhost"]).status, 200);
    node.shutdown().await.unwrap();
}

/// This is the form of the address that `dchan web` prints.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_with_the_token_opens_the_page_in_a_browser() {
    let Some(browser) = Browser::start() else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let node = plain().data_dir(dir.path()).http_token(TOKEN).start().await.unwrap();
    let queue = node.jobs::<String>("q").await.unwrap();
    let id = queue.push("some content".into()).await.unwrap().id();

    let at = node.http_addr().unwrap();
    browser.open(&format!("http://dchan:{TOKEN}@{at}/#job/?id={id}"));
    browser.shows("some content");
    browser.run("location.hash = 'channel/q'");
    browser.until("find('.heading button')");
    browser.run("find('.heading button').click()");
    browser.shows("Queue paused.");
    assert!(queue.is_paused().await.unwrap());

    drop(browser);
    node.shutdown().await.unwrap();
}
