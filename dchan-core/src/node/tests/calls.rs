//! Calls from end to end, in virtual time.

mod answer_lanes;
mod balancing;
mod busy_handlers;
mod large_answers;
mod mixed_order;
mod order;
mod quorums;
mod retries;
mod slow_callers;
mod slow_handlers;
mod stream_credit;
mod stream_faults;
mod streams;

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::node::{
    tests::jobs::soon,
    tests::{node, two},
    *,
};
use crate::{CallContext, CallError, Client, MemoryNetwork, StaticMembership};

/// Counts handlers that have begun, and those that have ended in any way.
#[derive(Clone, Default)]
pub(super) struct Count(Arc<(AtomicUsize, AtomicUsize)>);

pub(super) struct Counted(Count);

impl Count {
    pub(super) fn begin(&self) -> Counted {
        self.0.0.fetch_add(1, Ordering::SeqCst);
        Counted(self.clone())
    }

    pub(super) fn begun(&self) -> usize {
        self.0.0.load(Ordering::SeqCst)
    }

    pub(super) fn ended(&self) -> usize {
        self.0.1.load(Ordering::SeqCst)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.1.fetch_add(1, Ordering::SeqCst);
    }
}

/// Nothing of any call is left on either side.
pub(super) async fn all_is_over(nodes: &[&Node]) {
    let is_over = || nodes.iter().all(|node| node.inner().calls.count() == (0, 0));
    soon("the end of all calls", async {
        while !is_over() {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn what_a_handler_returns_is_the_answer() {
    let (_network, a, b) = two().await;
    // One server in another process, one in the client's.
    for at in [&b, &a] {
        let halves = at.serve("half", |n: u64| async move {
            if n.is_multiple_of(2) {
                Ok(n / 2)
            } else {
                Err(format!("{n} is odd"))
            }
        });
        let server = halves.await.unwrap();
        let client: Client<u64, Result<u64, String>> = a.client("half").await.unwrap();
        assert_eq!(soon("an answer", client.call(14)).await.unwrap(), Ok(7));
        assert_eq!(soon("an answer", client.call(7)).await.unwrap(), Err("7 is odd".into()));
        let many = join_all((0..1000).map(|n| client.call(2 * n))).await;
        assert!(many.into_iter().zip(0..).all(|(half, n)| half.unwrap() == Ok(n)));
        soon("the server's end", server.close()).await;
        all_is_over(&[&a, &b]).await;
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_and_server_may_have_types_of_their_own() {
    #[derive(Serialize)]
    struct Asked {
        id: u32,
    }
    #[derive(Deserialize)]
    struct Heard {
        id: u32,
    }
    #[derive(Serialize)]
    struct Said {
        name: String,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Known {
        name: String,
    }
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let name = |heard: Heard| async move { Said { name: format!("number {}", heard.id) } };
        let _server = at.serve("name", name).await.unwrap();
        let client: Client<Asked, Known> = a.client("name").await.unwrap();
        let known = soon("an answer", client.call(Asked { id: 7 })).await;
        assert_eq!(known.unwrap().name, "number 7");
        let numbers: Client<Asked, u8> = a.client("name").await.unwrap();
        let wrong = soon("an answer", numbers.call(Asked { id: 7 })).await.unwrap_err();
        assert_eq!(wrong, CallError::WrongAnswer { is_encoded: true });
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_error_says_whether_the_handler_may_have_begun() {
    let (_network, a, b) = two().await;
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    let began = Instant::now();
    let error = client.call(1).await.unwrap_err();
    assert_eq!(error, CallError::NoServer { name: "n".into() });
    assert!(!error.may_have_run() && began.elapsed() < Duration::from_secs(1));

    let count = Count::default();
    let handler = {
        let count = count.clone();
        move |n: u64| {
            let counted = count.begin();
            async move {
                assert_ne!(n, 13, "this handler fails");
                sleep(Duration::from_secs(n)).await;
                drop(counted);
                n
            }
        }
    };
    let server = b.serve("n", handler).at_once(1).await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    assert_eq!(client.call(13).await.unwrap_err(), CallError::Panicked);
    // The handler is stopped, and the next call need not wait for it.
    let error = client.call(3600).within(Duration::from_secs(2)).await.unwrap_err();
    assert_eq!(error, CallError::TimedOut { within: Duration::from_secs(2) });
    assert!(error.may_have_run());
    assert_eq!(soon("an answer", client.call(0)).await.unwrap(), 0);
    // One that is dropped is cancelled.
    let dropped = timeout(Duration::from_secs(1), client.call(3600)).await;
    assert!(dropped.is_err());
    assert_eq!(soon("an answer", client.call(0)).await.unwrap(), 0);
    assert_eq!((count.begun(), count.ended()), (5, 5));
    // The only slot is taken until the time of the second call is over.
    let first = tokio::spawn(client.call(8));
    sleep(Duration::from_secs(1)).await;
    let error = client.call(0).within(Duration::from_secs(2)).await.unwrap_err();
    assert!(matches!(error, CallError::Busy { .. }) && !error.may_have_run(), "{error}");
    assert_eq!(first.await.unwrap().unwrap(), 8);
    assert_eq!(count.begun(), 6);
    let wrong: Client<(String, String), u64> = a.client("n").await.unwrap();
    let error = wrong.call(("no".into(), "number".into())).await.unwrap_err();
    assert_eq!(error, CallError::WrongRequest);
    all_is_over(&[&a, &b]).await;
    drop(server);
    let stopped = client.clone();
    a.shutdown().await.unwrap();
    let error = stopped.call(1).await.unwrap_err();
    assert_eq!(error, CallError::NodeStopped { may_have_run: false });
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_handler_knows_who_asks_and_for_how_long_and_so_do_calls_that_it_makes() {
    let (_network, a, b) = two().await;
    let inner = b.serve("inner", |(): ()| async {
        let context = CallContext::current().unwrap();
        (context.remaining().unwrap(), context.traceparent().map(String::from))
    });
    let _inner = inner.await.unwrap();
    let client: Client<(), (Duration, Option<String>)> = b.client("inner").await.unwrap();
    let from = a.id();
    let _outer = b.serve("outer", move |(): ()| {
        let client = client.clone();
        async move {
            assert_eq!(CallContext::current().unwrap().from(), from);
            client.call(()).await.unwrap()
        }
    });
    let _outer = _outer.await.unwrap();
    let outer: Client<(), (Duration, Option<String>)> = a.client("outer").await.unwrap();
    let call = outer.call(()).within(Duration::from_secs(3)).traceparent("00-7-7-01");
    let (remaining, trace) = soon("an answer", call).await.unwrap();
    assert!((2900..=3002).contains(&remaining.as_millis()), "{remaining:?}");
    assert_eq!(trace.as_deref(), Some("00-7-7-01"));
    assert!(CallContext::current().is_none());
    drop((_inner, _outer));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_caller_out_of_reach_holds_up_no_other() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = node(&network, &list, "c:1").await;
    let slow = |n: u64| async move {
        sleep(Duration::from_secs(1)).await;
        n
    };
    let _server = b.serve("n", slow).at_once(1).await.unwrap();
    let lost: Client<u64, u64> = a.client("n").await.unwrap();
    let other: Client<u64, u64> = c.client("n").await.unwrap();
    lost.wait_for_servers(1).await.unwrap();
    other.wait_for_servers(1).await.unwrap();
    let call = tokio::spawn(lost.call(1).within(Duration::from_secs(2)));
    sleep(Duration::from_millis(100)).await;
    network.partition(a.addr(), b.addr());
    call.await.unwrap().unwrap_err();
    assert_eq!(other.call(2).within(Duration::from_secs(5)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_handler_learns_how_much_time_is_left_when_it_begins() {
    let (_network, a, b) = two().await;
    let left = |wait: u64| async move {
        sleep(Duration::from_secs(wait)).await;
        CallContext::current().unwrap().remaining().unwrap()
    };
    let _server = b.serve("n", left).at_once(1).await.unwrap();
    let client: Client<u64, Duration> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let first = tokio::spawn(client.call(5));
    sleep(Duration::from_millis(10)).await;
    let left = client.call(0).within(Duration::from_secs(8)).await.unwrap();
    assert!(left <= Duration::from_millis(3100), "{left:?}");
    first.await.unwrap().unwrap();
}
