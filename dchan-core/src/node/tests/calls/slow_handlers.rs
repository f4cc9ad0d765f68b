//! What becomes of a slow handler when its call or its server ends, in virtual time.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{all_is_over, order::Log};
use crate::{CallContext, CallError, Client, Node, Server, node::tests::two};

const SECOND: Duration = Duration::from_secs(1);

/// Opens a server that takes as many seconds as it is asked for, and panics at 0. The log has the finished requests.
async fn slow_server(node: &Node, is_ordered: bool) -> (Server, Log) {
    let finished = Log::default();
    let log = finished.clone();
    let mut server = node.serve("n", move |seconds: u64| {
        let log = log.clone();
        async move {
            assert_ne!(seconds, 0, "this handler fails");
            sleep(Duration::from_secs(seconds)).await;
            log.lock().push(seconds);
        }
    });
    if is_ordered {
        server = server.ordered();
    }
    (server.await.unwrap(), finished)
}

#[tokio::test(start_paused = true)]
async fn only_a_handler_that_runs_to_completion_outlives_its_call() {
    for is_ordered in [false, true] {
        let (_network, a, b) = two().await;
        let (_server, finished) = slow_server(&b, is_ordered).await;
        let client: Client<u64, ()> = a.client("n").await.unwrap();

        client.call(2).within(SECOND).await.unwrap_err();
        timeout(SECOND, client.call(3)).await.unwrap_err();
        client.call(4).within(SECOND).to_completion().await.unwrap_err();
        timeout(SECOND, client.call(5).to_completion()).await.unwrap_err();

        all_is_over(&[&a, &b]).await;
        assert_eq!(*finished.lock(), [4, 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_outlives_a_panic_and_gives_its_handlers_eight_seconds_to_stop() {
    for is_ordered in [false, true] {
        let (_network, a, b) = two().await;
        let _server = slow_server(&b, is_ordered).await;
        let client: Client<u64, ()> = a.client("n").await.unwrap();

        let calls = [0, 20, 8].map(|seconds| client.call(seconds).within(60 * SECOND));
        let calls = tokio::spawn(join_all(calls));
        sleep(SECOND).await;
        b.shutdown().await.unwrap();

        let expected = [Err(CallError::Panicked), Err(CallError::ServerStopped), Ok(())];
        assert_eq!(calls.await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_slot_counts_towards_the_timeout_of_a_call_to_all() {
    let (_network, a, b) = two().await;
    let handler = |(): ()| async {
        sleep(3 * SECOND).await;
        CallContext::current().unwrap().remaining().unwrap()
    };
    let _server = b.serve("n", handler).at_once(1).await.unwrap();
    let client: Client<(), Duration> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();

    let answers = join_all([client.call_all(()).first(), client.call_all(()).first()]).await;
    let (_, remaining) = answers[1].clone().unwrap();
    assert!(remaining < 5 * SECOND, "{remaining:?}");
}
