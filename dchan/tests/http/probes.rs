//! Probes and metrics, from the start of a node to its end.

use std::net::{SocketAddr, TcpListener, TcpStream};

use dchan::{Node, StartError};
use dchan_test_support::{soon, until};

use crate::http::client::get;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_tells_its_health_and_metrics_until_it_has_stopped() {
    let node = Node::builder("127.0.0.1:0").http("127.0.0.1:0").start().await.unwrap();
    let at = node.http_addr().unwrap();
    for path in ["/live", "/ready"] {
        let answer = get(at, path);
        assert_eq!((answer.status, answer.text()), (200, "ready"), "{path}");
    }
    let metrics = get(at, "/metrics");
    assert_eq!(metrics.header("content-type"), Some("text/plain; version=0.0.4"));
    assert!(metrics.text().contains("\ndchan_ready 1\n"), "{}", metrics.text());
    assert_eq!(get(at, "/nothing").status, 404);

    node.shutdown().await.unwrap();
    released(at).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_waits_for_others_is_live_and_not_ready() {
    let [first, second, http] = free_addresses();
    let founders = [first, second];
    let builder = |at: SocketAddr| Node::builder(at).founders(founders);
    let waiting = tokio::spawn(builder(first).http(http).start());
    until("it listens", || TcpStream::connect(http).is_ok() || waiting.is_finished()).await;
    assert!(!waiting.is_finished(), "{:?}", waiting.await);
    assert_eq!(get(http, "/live").status, 200);
    let ready = get(http, "/ready");
    assert_eq!((ready.status, ready.text()), (503, "not ready: it is starting"));
    assert_eq!(get(http, "/").status, 200);
    let starting = get(http, "/metrics");
    assert_eq!(starting.status, 200);
    assert!(starting.text().contains("\ndchan_quorum 0\n"), "{}", starting.text());

    let other = builder(second).start().await.unwrap();
    let node = soon("it starts", waiting).await.unwrap().unwrap();
    assert_eq!(get(http, "/ready").status, 200);

    // They are the same series as those of a running node.
    let running = get(http, "/metrics");
    for line in starting.text().lines() {
        let expected = line.strip_suffix(" 0").map_or(line.to_owned(), |name| format!("{name} 1"));
        assert!(running.text().lines().any(|line| line == expected), "{expected}");
    }
    other.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_address_in_use_is_an_error_that_leaves_nothing_behind() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = taken.local_addr().unwrap();
    let [listen] = free_addresses();
    let error = Node::builder(listen).http(at).start().await.unwrap_err();
    assert_eq!(error.to_string(), format!("cannot listen for HTTP at {at}"));
    assert!(
        matches!(error, StartError::Http { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse)
    );
    released(listen).await;

    let error = Node::builder(listen).http("8080").start().await.unwrap_err();
    assert!(error.to_string().starts_with("http: \"8080\" is not an address"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_ends_with_a_node_that_fails_or_is_dropped() {
    let [http] = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let builder = || Node::builder("127.0.0.1:0").data_dir(data.path()).http(http);
    let node = builder().start().await.unwrap();
    // The directory is in use, which is known only once the server listens.
    let [other] = free_addresses();
    builder().http(other).start().await.unwrap_err();
    released(other).await;

    drop(node);
    released(http).await;
}

fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    let free = dchan_test_support::free_addresses::<N>();
    std::array::from_fn(|at| free[at].parse().unwrap())
}

/// Waits until nothing listens at an address. A child that another test has just forked holds all sockets for a moment.
async fn released(at: SocketAddr) {
    until("it no longer listens", || TcpListener::bind(at).is_ok()).await;
}
