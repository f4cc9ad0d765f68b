//! Another program for release 0.2.0 (commit 634ff55) does today what it did then: calls, private channels, and clusters in
//! the memory of a test. It is never edited, as those beside it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::time::Duration;

use dchan::{
    CallContext, CallError, Client, Receiver, RecvError, Sender, Server, testing::Cluster,
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};

const LIMIT: Duration = Duration::from_secs(2);

/// What a client asks for: lines, from that number on.
#[derive(Clone, Serialize, Deserialize)]
struct Tail {
    from: u64,
    lines: Sender<String>,
}

#[tokio::test(start_paused = true)]
async fn calls_are_answered_or_say_why_not() {
    let cluster = Cluster::start(2).seed(7).await;
    let handler = |asked: u64| async move {
        let context = CallContext::current().unwrap();
        assert!(context.remaining().unwrap() < 2 * LIMIT);
        match asked {
            0 => panic!("asked for it"),
            1 => std::future::pending().await,
            _ => {}
        }
        (asked + 1, context.traceparent().map(str::to_owned))
    };
    let server = cluster.node(1).serve("next", handler).at_once(2).await.unwrap();
    let client: Client<u64, (u64, Option<String>)> = cluster.node(0).client("next").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    assert_eq!((server.name(), client.name()), ("next", "next"));
    let call = |asked| client.call(asked).within(LIMIT);
    assert_eq!(call(7).await, Ok((8, None)));
    assert_eq!(call(7).traceparent("00-1-2-01").await, Ok((8, Some("00-1-2-01".into()))));
    assert_eq!(call(0).await, Err(CallError::Panicked));
    assert_eq!(call(1).await, Err(CallError::TimedOut { within: LIMIT }));
    assert_eq!(call(7).idempotent().hedge_after(LIMIT).await, Ok((8, None)));
    server.close().await;
    let error = call(7).await.unwrap_err();
    assert!(!error.may_have_run(), "{error}");
    assert_eq!(error, CallError::NoServer { name: "next".into() });
}

#[tokio::test(start_paused = true)]
async fn a_lost_server_is_missing_from_a_majority() {
    let cluster = Cluster::start(4).await;
    let mut servers = Vec::new();
    for at in 1..4 {
        servers
            .push(cluster.node(at).serve("vote", |asked: u64| async move { asked }).await.unwrap());
    }
    let client: Client<u64, u64> = cluster.node(0).client("vote").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    assert_eq!(client.call_all(7).collect::<Vec<_>>().await.len(), 3);
    cluster.kill(3).await;
    let votes = client.call_all(7).within(LIMIT).out_of(3).majority().await.unwrap();
    assert!(votes.iter().all(|(node, vote)| *vote == 7 && *node != cluster.node(0).id()));
    let error = client.call_all(7).within(LIMIT).out_of(3).all().await.unwrap_err();
    assert_eq!((error.needed, error.servers), (3, 3));
    assert!(error.answers.len() < 3);
}

#[tokio::test(start_paused = true)]
async fn a_sender_travels_in_a_message() {
    let cluster = Cluster::start(2).await;
    let handler = |Tail { from, lines }: Tail| async move {
        tokio::spawn(async move {
            for number in from..from + 3 {
                lines.send(format!("line {number}")).await.unwrap();
            }
            lines.closed().await;
        });
    };
    let _server = cluster.node(1).serve("log", handler).await.unwrap();
    let node = cluster.node(0);
    let client: Client<Tail, ()> = node.client("log").await.unwrap();
    let (lines, mut received): (_, Receiver<String>) = node.channel();
    received.item_within(LIMIT);
    client.call(Tail { from: 5, lines }).await.unwrap();
    for number in 5..8 {
        assert_eq!(received.recv().await.unwrap().unwrap(), format!("line {number}"));
    }
    assert_eq!(received.recv().await, Err(RecvError::TimedOut { within: LIMIT }));
    cluster.kill(1).await;
    received.item_within(60 * LIMIT);
    let lost = received.recv().await;
    assert!(matches!(lost, Err(RecvError::SenderLost { .. })), "{lost:?}");
    assert_eq!(received.recv().await, Ok(None));
}
