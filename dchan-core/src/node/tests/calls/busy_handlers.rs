//! Handlers that keep their thread busy, in real time and on several threads.

use std::{sync::Arc, time::Duration};

use dchan_test_support::until;
use futures::future::join_all;
use parking_lot::{Condvar, Mutex};
use tokio::task::{block_in_place, coop::consume_budget, yield_now};

use super::{
    Count,
    order::{LONG, compute},
};
use crate::{
    Client,
    node::tests::{Cluster, two},
};

/// Shows that two handlers run at the same time.
#[derive(Clone, Default)]
struct Meeting(Arc<(Mutex<usize>, Condvar)>);

impl Meeting {
    /// Blocks the task, without suspending it, until a second one is here. Returns `false` if none comes.
    fn attend(&self) -> bool {
        let (present, changed) = &*self.0;
        block_in_place(|| {
            let mut present = present.lock();
            *present += 1;
            changed.notify_all();
            changed.wait_while_for(&mut present, |present| *present < 2, LONG / 3);
            *present >= 2
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_callers_do_not_wait_for_an_ordered_handler() {
    let cluster = Cluster::start().await;
    let meeting = Meeting::default();
    let handler = move |(): ()| {
        let meeting = meeting.clone();
        async move { meeting.attend() }
    };
    let _server = cluster.c.serve("n", handler).ordered().await.unwrap();

    let mut calls = Vec::new();
    for node in [&cluster.a, &cluster.b] {
        let client: Client<(), bool> = node.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();
        calls.push(client.call(()).within(LONG));
    }
    assert_eq!(join_all(calls).await, [Ok(true), Ok(true)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_compute_side_by_side_after_their_first_suspension() {
    for is_ordered in [false, true] {
        let (_network, a, b) = two().await;
        let meeting = Meeting::default();
        let mut server = b.serve("n", move |(): ()| {
            let meeting = meeting.clone();
            async move {
                yield_now().await;
                meeting.attend()
            }
        });
        if is_ordered {
            server = server.ordered();
        }
        let _server = server.await.unwrap();
        let client: Client<(), bool> = a.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();

        let calls = [client.call(()).within(LONG), client.call(()).within(LONG)];
        assert_eq!(join_all(calls).await, [Ok(true), Ok(true)], "ordered: {is_ordered}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_handlers_that_compute_get_several_threads() {
    let (_network, a, b) = two().await;
    let meeting = Meeting::default();
    let handler = move |meets: bool| {
        let meeting = meeting.clone();
        async move {
            compute(Duration::from_millis(100));
            meets && meeting.attend()
        }
    };
    let _server = b.serve("n", handler).await.unwrap();
    let client: Client<bool, bool> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();

    // The server learns from the first two that its handlers compute.
    let requests = [false, false, true, true];
    let calls = requests.map(|meets| client.call(meets).within(LONG));
    assert_eq!(join_all(calls).await, requests.map(Ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_whose_awaits_never_wait_is_cancelled() {
    for is_ordered in [false, true] {
        let (_network, a, b) = two().await;
        let count = Count::default();
        let own_count = count.clone();
        let mut server = b.serve("n", move |steps: u64| {
            let counted = own_count.begin();
            async move {
                let _counted = counted;
                for _ in 0..steps {
                    consume_budget().await;
                }
            }
        });
        if is_ordered {
            server = server.ordered();
        }
        let _server = server.await.unwrap();
        let client: Client<u64, ()> = a.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();

        let call = tokio::spawn(client.call(u64::MAX).within(10 * LONG));
        until("the handler begins", || count.begun() == 1).await;
        call.abort();
        until("the handler is cancelled", || count.ended() == 1).await;
    }
}
