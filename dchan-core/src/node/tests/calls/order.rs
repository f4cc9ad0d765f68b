//! The order in which handlers begin. They record it inside their futures, as an application's handlers would.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::join_all, poll, stream};
use parking_lot::Mutex;
use tokio::{
    task::{JoinSet, coop::consume_budget, yield_now},
    time::{Instant, advance},
};

use crate::{
    CallError, Client, Faults, Node, Server,
    node::tests::{Cluster, two},
};

pub(super) const LONG: Duration = Duration::from_secs(60);

/// The requests that a server has begun.
pub(super) type Log = Arc<Mutex<Vec<u64>>>;

/// Keeps the thread busy. This needs real time.
pub(super) fn compute(time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        std::hint::spin_loop();
    }
}

/// Opens a server whose handlers compute for various times before they record their request.
async fn replica(node: &Node, slots: usize) -> (Server, Log) {
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        let log = own_log.clone();
        async move {
            let micros = match n % 100 {
                0 => 2000,
                1..50 => 50,
                _ => 0,
            };
            compute(Duration::from_micros(micros));
            log.lock().push(n);
            yield_now().await;
        }
    };
    (node.serve("n", handler).at_once(slots).await.unwrap(), log)
}

/// Opens three replicas, and a client beside the first. The last one has so few slots that requests wait for it.
async fn replicas(cluster: &Cluster) -> (Client<u64, ()>, [(Server, Log); 3]) {
    let replicas = [
        replica(&cluster.a, 256).await,
        replica(&cluster.b, 256).await,
        replica(&cluster.c, 4).await,
    ];
    let client = cluster.a.client("n").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    (client, replicas)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replicas_that_compute_begin_all_requests_in_order_though_connections_break() {
    const CALLS: u64 = 1000;
    let cluster = Cluster::start().await;
    let (client, replicas) = replicas(&cluster).await;

    let calls = stream::iter(0..CALLS).map(|n| {
        if n % 400 == 200 {
            cluster.network.cut_all();
        }
        client.call_all(n).within(LONG).out_of(3).majority()
    });
    let mut quorums = calls.buffer_unordered(64);
    while let Some(quorum) = quorums.next().await {
        quorum.unwrap();
    }
    client.call_all(CALLS).within(LONG).all().await.unwrap();

    for (_server, log) in replicas {
        assert_eq!(*log.lock(), Vec::from_iter(0..=CALLS));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_calls_of_many_tasks_have_one_order_on_all_replicas() {
    let cluster = Cluster::start().await;
    let (client, [first, second, third]) = replicas(&cluster).await;

    let mut calls = JoinSet::new();
    for n in 0..1000 {
        calls.spawn(client.call_all(n).within(LONG).all());
    }
    for answers in calls.join_all().await {
        answers.unwrap();
    }

    assert_eq!(*first.1.lock(), *second.1.lock());
    assert_eq!(*first.1.lock(), *third.1.lock());
}

#[tokio::test(start_paused = true)]
async fn an_await_that_need_not_wait_does_not_end_a_turn() {
    let (_network, a, b) = two().await;
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        let log = own_log.clone();
        log.lock().push(2 * n);
        async move {
            for _ in 0..n {
                consume_budget().await;
            }
            log.lock().push(2 * n + 1);
        }
    };
    let _server = b.serve("n", handler).ordered().await.unwrap();
    let client: Client<u64, ()> = a.client("n").await.unwrap();

    for answer in join_all((0..200).map(|n| client.call(n))).await {
        answer.unwrap();
    }
    assert_eq!(*log.lock(), Vec::from_iter(0..400));
}

#[tokio::test(start_paused = true)]
async fn a_plain_call_does_not_overtake_the_turn_of_a_call_to_all() {
    let (_network, a, b) = two().await;
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        let log = own_log.clone();
        log.lock().push(2 * n);
        async move {
            // This is more than the budget of a task, so other tasks run during the turn.
            for _ in 0..1000 {
                consume_budget().await;
            }
            log.lock().push(2 * n + 1);
        }
    };
    let _server = b.serve("n", handler).await.unwrap();
    let client: Client<u64, ()> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();

    let (first, second, plain) =
        tokio::join!(biased; client.call_all(0).all(), client.call_all(1).all(), client.call(2));
    first.unwrap();
    second.unwrap();
    plain.unwrap();
    assert_eq!(*log.lock(), Vec::from_iter(0..6));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_handler_is_called_for_one_request_at_a_time_whoever_asks() {
    let cluster = Cluster::start().await;
    let calling = Mutex::new(());
    let handler = move |()| {
        let alone = calling.try_lock();
        compute(Duration::from_micros(200));
        std::future::ready(alone.is_some())
    };
    let _server = cluster.c.serve("n", handler).await.unwrap();

    let mut calls = JoinSet::new();
    for node in cluster.nodes() {
        let client: Client<(), bool> = node.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();
        for n in 0..200 {
            let client = client.clone();
            calls.spawn(async move {
                if n % 2 == 0 {
                    client.call(()).within(LONG).await.unwrap()
                } else {
                    client.call_all(()).within(LONG).first().await.unwrap().1
                }
            });
        }
    }
    assert!(calls.join_all().await.into_iter().all(|was_alone| was_alone));
}

#[tokio::test(start_paused = true)]
async fn a_call_to_all_has_its_place_once_it_was_polled_even_without_budget() {
    let (_network, a, b) = two().await;
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        let log = own_log.clone();
        async move { log.lock().push(n) }
    };
    let _server = b.serve("n", handler).ordered().await.unwrap();
    let client: Client<u64, ()> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();

    while poll!(pin!(consume_budget())).is_ready() {}
    let mut first = pin!(client.call_all(1).all());
    assert!(poll!(&mut first).is_pending());
    yield_now().await;

    client.call_all(2).all().await.unwrap();
    first.await.unwrap();
    assert_eq!(*log.lock(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_time_runs_out_before_its_turn_does_not_begin() {
    let (network, a, b) = two().await;
    let delay = Duration::from_millis(10)..Duration::from_millis(11);
    let log = Log::default();
    let own_log = log.clone();
    let handler = move |n: u64| {
        own_log.lock().push(n);
        if n == 1 {
            // The cancellation by the caller must come too late to be what stops the next request.
            network.set_faults(Faults { delay: delay.clone(), cut_every: 0 });
            // This stands for a computation: the time passes, and the turn goes on.
            let _yields = advance(Duration::from_millis(200)).now_or_never();
        }
        async {}
    };
    let _server = b.serve("n", handler).ordered().await.unwrap();
    let client: Client<u64, ()> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();

    let hasty = client.call(2).within(Duration::from_millis(100));
    let answers = join_all([client.call(0), client.call(1), hasty, client.call(3)]).await;
    assert!(matches!(answers[2], Err(CallError::TimedOut { .. })), "{answers:?}");
    assert_eq!(*log.lock(), [0, 1, 3]);
}
