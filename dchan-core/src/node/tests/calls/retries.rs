//! How often idempotent calls are retried and hedged, in virtual time.

use std::{future::pending, time::Duration};

use dchan_test_support::until;
use futures::future::join_all;
use tokio::time::sleep;

use super::{Count, order::LONG};
use crate::{
    CallError, Client, Node, Server,
    node::tests::{Cluster, cluster::kill, node},
};

const HEDGE_DELAY: Duration = Duration::from_millis(20);

/// Opens a server that takes `time` for each call.
async fn serve(node: &Node, time: Duration, count: &Count) -> Server {
    let count = count.clone();
    let handler = move |(): ()| {
        count.begin();
        sleep(time)
    };
    node.serve("n", handler).await.unwrap()
}

async fn client(node: &Node, servers: usize) -> Client<(), ()> {
    let client = node.client("n").await.unwrap();
    client.wait_for_servers(servers).await.unwrap();
    client
}

#[tokio::test(start_paused = true)]
async fn a_request_that_kills_its_servers_is_retried_as_often_as_its_call_allows() {
    for (retries, attempts) in [(None, 3), (Some(0), 1), (Some(1), 2), (Some(4), 5)] {
        let Cluster { network, list, a, .. } = &Cluster::start().await;
        let count = Count::default();
        let mut servers = Vec::new();
        for at in 0..6 {
            let host = node(network, list, &format!("s{at}:1")).await;
            let victim = host.clone();
            let count = count.clone();
            let handler = move |(): ()| {
                count.begin();
                let victim = victim.clone();
                tokio::spawn(async move { kill(&victim).await });
                pending::<()>()
            };
            servers.push(host.serve("n", handler).await.unwrap());
        }

        let call = client(a, 6).await.call(()).within(LONG);
        let call = match retries {
            Some(retries) => call.retries(retries),
            None => call.idempotent(),
        };
        assert_eq!(call.await, Err(CallError::ServerLost));
        assert_eq!(count.begun(), attempts, "{retries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fifth_of_the_calls_and_ten_more_are_retried() {
    let Cluster { a, b, c, .. } = &Cluster::start().await;
    let count = Count::default();
    let _lost = serve(b, LONG, &count).await;
    let client = client(a, 1).await;
    let calls = tokio::spawn(join_all((0..100).map(|_| client.call(()).idempotent())));
    until("all calls have begun", || count.begun() == 100).await;

    let _other = serve(c, Duration::ZERO, &count).await;
    kill(b).await;

    let answered = calls.await.unwrap().into_iter().flatten().count();
    assert_eq!((answered, count.begun()), (30, 130));
}

#[tokio::test(start_paused = true)]
async fn a_fifth_of_the_calls_and_ten_more_are_hedged() {
    let Cluster { a, b, c, .. } = &Cluster::start().await;
    let count = Count::default();
    let _first = serve(b, 10 * HEDGE_DELAY, &count).await;
    let _second = serve(c, 10 * HEDGE_DELAY, &count).await;
    let client = client(a, 2).await;

    for answer in join_all((0..100).map(|_| client.call(()).hedge_after(HEDGE_DELAY))).await {
        answer.unwrap();
    }
    assert_eq!(count.begun(), 130);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_loses_hedges_stays_in_service() {
    let Cluster { a, b, c, .. } = &Cluster::start().await;
    let at_slow = Count::default();
    let _slow = serve(b, 10 * HEDGE_DELAY, &at_slow).await;
    let _fast = serve(c, Duration::ZERO, &Count::default()).await;
    let client = client(a, 2).await;

    // An open breaker would stop at five, for longer than these calls take.
    for _ in 0..30 {
        client.call(()).hedge_after(HEDGE_DELAY).await.unwrap();
    }
    assert!(at_slow.begun() > 6, "{}", at_slow.begun());
}
