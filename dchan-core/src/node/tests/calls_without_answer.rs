//! Calls that end without an answer, and the order of the others, in virtual time.

use std::{
    future::{Ready, pending, ready},
    pin::pin,
    time::Duration,
};

use futures::{StreamExt, future::join_all, poll};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::node::{
    tests::calls::all_is_over,
    tests::jobs::{kill, soon},
    tests::{node, two},
    *,
};
use crate::{CallError, Client, MemoryNetwork, StaticMembership};

/// A node whose connection carries nothing for a while, and calls that end meanwhile.
#[tokio::test(start_paused = true)]
async fn a_request_that_was_not_sent_in_time_is_never_run() {
    let (network, a, b) = two().await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let handler = {
        let seen = seen.clone();
        move |(n, _): (usize, Vec<u8>)| {
            seen.lock().push(n);
            async {}
        }
    };
    let _server = b.serve("n", handler).await.unwrap();
    let client: Client<(usize, Vec<u8>), ()> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let body = vec![7; 50_000];
    let call = |n| client.call((n, body.clone())).within(Duration::from_millis(300));
    client.call((1000, Vec::new())).await.unwrap();
    // The connection holds some of them, and the lane the rest.
    network.partition(a.addr(), b.addr());
    let errors = join_all((0..200).map(call)).await;
    network.heal_all();
    client.call((1001, Vec::new())).await.unwrap();
    soon("the end of the lane", async { while client.call((1002, Vec::new())).await.is_err() {} })
        .await;
    let have_not_run: Vec<_> =
        (0..200).filter(|n| !errors[*n].as_ref().unwrap_err().may_have_run()).collect();
    assert!((20..200).contains(&have_not_run.len()), "{}", have_not_run.len());
    let seen = seen.lock().clone();
    assert!(!seen.iter().any(|n| have_not_run.contains(n)), "{seen:?}");
    all_is_over(&[&a, &b]).await;
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_server_that_closes_gives_its_calls_to_another_one_unless_all_are_asked() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let serve = async |at: usize, time: u64| {
        let handler = move |_: u64| async move {
            sleep(Duration::from_millis(time)).await;
            at
        };
        nodes[at].serve("n", handler).at_once(1).await.unwrap()
    };
    let (closing, _other) = (serve(1, 100).await, serve(2, 200).await);
    let client: Client<u64, usize> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(2).await.unwrap();
    let mut calls = tokio::task::JoinSet::new();
    (0..6).for_each(|n| drop(calls.spawn(client.call(n))));
    sleep(Duration::from_millis(50)).await;
    closing.close().await;
    let by = calls.join_all().await.into_iter().map(Result::unwrap).collect::<Vec<_>>();
    assert_eq!(by.iter().filter(|by| **by == 1).count(), 1, "{by:?}");
    // One that closes is missing: no other one answers in its place.
    let closing = serve(1, 100).await;
    client.wait_for_servers(2).await.unwrap();
    let busy = client.call_all(7);
    let asked = tokio::spawn(client.call_all(8).collect::<Vec<_>>());
    sleep(Duration::from_millis(50)).await;
    let waiting = tokio::spawn(busy.collect::<Vec<_>>());
    sleep(Duration::from_millis(10)).await;
    closing.close().await;
    for answers in [asked.await.unwrap(), waiting.await.unwrap()] {
        assert_eq!(answers.len(), 2);
        for (from, answer) in answers {
            match answer {
                Ok(by) => assert_eq!(nodes[by].id(), from),
                Err(error) => assert!(!error.may_have_run(), "{error}"),
            }
        }
    }
    all_is_over(&nodes.iter().collect::<Vec<_>>()).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn an_error_after_another_attempt_does_not_say_that_none_has_run() {
    let (lost, none) = (CallError::ServerLost, CallError::NoServer { name: "n".into() });
    assert_eq!(none.clone().combine(Some(lost.clone())), lost);
    assert_eq!(none.clone().combine(None), none);
    assert_eq!(CallError::Panicked.combine(Some(lost)), CallError::Panicked);
}

/// A value whose encoding and decoding panic if it is 13.
struct Unlucky(u64);

impl Serialize for Unlucky {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        assert_ne!(self.0, 13, "this one cannot be encoded");
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Unlucky {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = u64::deserialize(deserializer)?;
        assert_ne!(value, 13, "this one cannot be decoded");
        Ok(Self(value))
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_survives_types_that_panic() {
    let (_network, a, b) = two().await;
    let _server = b
        .serve("n", |asked: Unlucky| async move { Unlucky(asked.0 + 1) })
        .await
        .unwrap();
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    for n in [13, 12, 7] {
        let answer = soon("an end", client.call(n)).await;
        assert_eq!(answer, if n == 7 { Ok(8) } else { Err(CallError::ServerStopped) }, "{n}");
    }
    all_is_over(&[&a, &b]).await;
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// A handler that returns what it is asked, and all that it was asked so far.
fn recording() -> (Arc<Mutex<Vec<u64>>>, impl Fn(u64) -> Ready<u64> + Send + Sync) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let asked = seen.clone();
    let handler = move |n| {
        asked.lock().push(n);
        ready(n)
    };
    (seen, handler)
}

/// The handlers of one client's calls begin in the order in which these were made, though connections break.
#[tokio::test(start_paused = true)]
async fn calls_of_one_client_begin_in_order() {
    let (network, a, b) = two().await;
    let (seen, handler) = recording();
    let _server = b.serve("n", handler).await.unwrap();
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let mut calls = Vec::new();
    for n in 0..500 {
        let call = tokio::spawn(client.call(n));
        // It is under way, or waits in line, once it was polled.
        tokio::task::yield_now().await;
        if n % 7 == 3 {
            call.abort();
        } else {
            calls.push((n, call));
        }
        if n % 50 == 20 {
            network.cut(a.addr(), b.addr());
        }
        if n % 30 == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    }
    for (n, call) in calls {
        assert_eq!(soon("an answer", call).await.unwrap().unwrap(), n);
    }
    let seen = seen.lock().clone();
    assert!(seen.is_sorted(), "{seen:?}");
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// A task that has used up its budget of the runtime finds all of tokio's futures pending. Its calls keep their order
/// all the same.
#[tokio::test(start_paused = true)]
async fn a_call_has_its_place_in_line_once_it_was_polled() {
    let (_network, a, b) = two().await;
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    while poll!(pin!(tokio::task::coop::consume_budget())).is_ready() {}
    let mut first = client.call(1);
    assert!(poll!(&mut first).is_pending());
    tokio::task::yield_now().await;
    let mut second = client.call(2);
    assert!(poll!(&mut second).is_pending());
    let (seen, handler) = recording();
    let _server = b.serve("n", handler).await.unwrap();
    let answers = soon("the answers", join_all([first, second])).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert_eq!(*seen.lock(), [1, 2]);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// It returns requests that were on their way, and reports that before it has confirmed that they have arrived.
#[tokio::test(start_paused = true)]
async fn a_server_stops_at_once_in_the_midst_of_calls() {
    for round in 0..50 {
        let (_network, a, b) = two().await;
        let server = b.serve("n", ready::<u64>).await.unwrap();
        let client: Client<u64, u64> = a.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();
        let asking = tokio::spawn(async move {
            for n in 0.. {
                let answers = client.call_all(n).collect::<Vec<_>>().await;
                if !answers.iter().any(|(_, answer)| answer.is_ok()) {
                    return;
                }
            }
        });
        for _ in 0..20 * round {
            tokio::task::yield_now().await;
        }
        let begun = tokio::time::Instant::now();
        b.shutdown().await.unwrap();
        assert!(begun.elapsed() < Duration::from_secs(1), "{round}: {:?}", begun.elapsed());
        assert_eq!(a.metrics().breaches, BTreeMap::new(), "{round}");
        soon("the end of the calls", asking).await.unwrap();
        drop(server);
        a.shutdown().await.unwrap();
    }
}

/// Nobody waits for the outcome of a request whose caller knows that its server is lost.
#[tokio::test(start_paused = true)]
async fn the_caller_of_a_lost_server_can_stop() {
    let (network, a, b) = two().await;
    let server = b.serve("n", |_: u64| pending::<()>()).await.unwrap();
    let client: Client<u64, ()> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let call = tokio::spawn(client.call(7).within(Duration::from_secs(60)));
    sleep(Duration::from_secs(1)).await;
    // Its last words are lost.
    network.partition(a.addr(), b.addr());
    kill(&b).await;
    network.heal_all();
    let killed = tokio::time::Instant::now();
    assert_eq!(soon("the end of the call", call).await.unwrap(), Err(CallError::ServerLost));
    a.shutdown().await.unwrap();
    assert!(killed.elapsed() < Duration::from_secs(5), "{:?}", killed.elapsed());
    drop(server);
}
