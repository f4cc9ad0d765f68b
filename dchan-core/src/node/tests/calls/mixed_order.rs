//! The order of one client's `call`s and `call_all`s among each other, in virtual time.

use std::time::Duration;

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::time::{Instant, sleep};

use super::order::{LONG, Log};
use crate::{
    Client, Node, Server,
    node::tests::{Cluster, node, two},
};

const TIME: Duration = Duration::from_millis(20);

/// Opens a server that logs each request, and then takes `time`.
async fn server(node: &Node, slots: usize, time: Duration) -> (Server, Log) {
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        own_log.lock().push(n);
        sleep(time)
    };
    (node.serve("n", handler).at_once(slots).await.unwrap(), log)
}

async fn client(node: &Node, servers: usize) -> Client<u64, ()> {
    let client = node.client("n").await.unwrap();
    client.wait_for_servers(servers).await.unwrap();
    client
}

/// Makes the requests at once, each to all servers if `is_to_all` says so, and waits for their first answers.
async fn ask(client: &Client<u64, ()>, requests: Vec<u64>, is_to_all: impl Fn(u64) -> bool) {
    let mut calls: Vec<BoxFuture<'_, ()>> = Vec::new();
    for n in requests {
        let mut call = if is_to_all(n) {
            let quorum = client.call_all(n).within(LONG).at_least(1);
            quorum.map(|answers| drop(answers.unwrap())).boxed()
        } else {
            client.call(n).within(LONG).map(Result::unwrap).boxed()
        };

        // The first poll begins the call.
        if call.as_mut().now_or_never().is_none() {
            calls.push(call);
        }
    }
    join_all(calls).await;
}

#[tokio::test(start_paused = true)]
async fn neither_kind_of_call_overtakes_the_other() {
    let patterns: [fn(u64) -> bool; 3] = [|n| n < 5, |n| n >= 5, |n| n % 3 == 0];
    for is_to_all in patterns {
        for is_local in [false, true] {
            let (_network, a, b) = two().await;
            let (_server, log) = server(if is_local { &a } else { &b }, 1, TIME).await;
            let client = client(&a, 1).await;

            ask(&client, Vec::from_iter(0..10), is_to_all).await;
            assert_eq!(*log.lock(), Vec::from_iter(0..10), "local: {is_local}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_server_gets_the_requests_of_each_client_in_order() {
    let cluster = Cluster::start().await;
    let servers = [
        server(&cluster.a, 1, TIME).await,
        server(&cluster.b, 4, TIME).await,
        server(&cluster.c, 1, 5 * TIME).await,
    ];
    let other = node(&cluster.network, &cluster.list, "d:1").await;
    let clients =
        [client(&cluster.a, 3).await, client(&cluster.b, 3).await, client(&other, 3).await];

    let firsts = [0, 1000, 2000];
    let asking = clients.iter().zip(firsts).map(|(client, first)| async move {
        ask(client, Vec::from_iter(first..first + 100), |n| n % 7 < 2).await;
        client.call_all(first + 100).within(LONG).all().await.unwrap();
    });
    join_all(asking).await;

    for (_server, log) in servers {
        for first in firsts {
            let mut of_client = log.lock().clone();
            of_client.retain(|n| (first..first + 1000).contains(n));
            assert!(of_client.is_sorted(), "{of_client:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_a_slow_or_frozen_server_hold_up_no_call_to_another() {
    for is_frozen in [false, true] {
        let cluster = Cluster::start().await;
        let _fast = server(&cluster.b, 1, TIME).await;
        let _slow = server(&cluster.c, 1, LONG).await;
        let client = client(&cluster.a, 2).await;
        ask(&client, vec![0, 1], |_| true).await;
        if is_frozen {
            cluster.network.partition(cluster.a.addr(), cluster.c.addr());
        }

        let began = Instant::now();
        ask(&client, Vec::from_iter(2..22), |n| n % 2 == 0).await;
        assert!(began.elapsed() < 40 * TIME, "{:?}", began.elapsed());
    }
}
