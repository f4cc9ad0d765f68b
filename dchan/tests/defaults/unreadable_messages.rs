//! A message that one receiver cannot decode goes to another, as it must during a deployment.

use std::time::Duration;

use dchan::{DeadLetter, Node, ReceiptError, RecvError, testing::Cluster};
use dchan_test_support::soon;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(rename = "Event")]
enum OldEvent {
    Placed,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Placed,
    Refunded(String),
}

/// Opens an old receiver that goes on after each error.
async fn old_receiver(cluster: &Cluster, at: usize) {
    let mut receiver = cluster.node(at).receiver::<OldEvent>("n").await.unwrap();
    cluster.spawn(at, async move {
        while let Ok(Some(_)) | Err(RecvError::Undecodable { .. }) = receiver.recv().await {}
    });
}

/// Opens an old receiver, which ends at its first error.
async fn fail_once(node: &Node) -> bool {
    let mut receiver = node.receiver::<OldEvent>("n").await.unwrap();
    let received = timeout(5 * SECOND, receiver.recv()).await;
    matches!(received, Ok(Err(RecvError::Undecodable { .. })))
}

#[tokio::test(start_paused = true)]
async fn all_messages_reach_the_receiver_that_can_decode_them() {
    // The sender is on node 0, which passes values without encoding them.
    for (old, new) in [(1, 2), (0, 1), (1, 0), (0, 0)] {
        let cluster = Cluster::start(3).await;
        old_receiver(&cluster, old).await;
        let mut receiver = cluster.node(new).receiver::<Event>("n").await.unwrap();
        let sender = cluster.node(0).sender::<Event>("n").await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();

        // The longest are sent in parts.
        let lengths: Vec<usize> = (0..100).chain(200_000..200_004).collect();
        for len in &lengths {
            sender.send(Event::Refunded("x".repeat(*len))).await.unwrap();
        }
        let mut got = Vec::new();
        while let Ok(Ok(Some(Event::Refunded(text)))) = timeout(SECOND, receiver.recv()).await {
            got.push(text.len());
        }

        got.sort_unstable();
        assert_eq!(got, lengths, "from node {old} to node {new}");
        soon("the flush", sender.flush()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_waits_for_a_new_receiver() {
    for old in [0, 1] {
        let cluster = Cluster::start(2).await;
        old_receiver(&cluster, old).await;
        let sender = cluster.node(0).sender::<Event>("n").await.unwrap();
        let mut receipt = sender.send_tracked(Event::Refunded("tea".into())).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(receipt.outcome(), None);

        let mut receiver = cluster.node(1).receiver::<Event>("n").await.unwrap();
        let got = soon("the message", receiver.recv()).await;
        assert_eq!(got, Ok(Some(Event::Refunded("tea".into()))));
        soon("the receipt", receipt.taken()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_nobody_can_decode_becomes_a_dead_letter() {
    for old in [0, 1] {
        let cluster = Cluster::start(2).await;
        old_receiver(&cluster, old).await;
        let node = cluster.node(0);
        let mut letters = node.receiver::<DeadLetter<Event>>("failed").await.unwrap();
        let sender = node.sender::<Event>("n").dead_letters("failed").await.unwrap();
        sender.send(Event::Refunded("tea".into())).await.unwrap();

        let letter = timeout(35 * SECOND, letters.recv()).await.unwrap().unwrap().unwrap();
        assert_eq!(letter.message, Event::Refunded("tea".into()));
        assert_eq!(sender.flush().await.unwrap_err().dropped, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_with_a_key_and_a_broadcast_stay_with_their_receiver() {
    for old in [0, 1] {
        let cluster = Cluster::start(2).await;
        old_receiver(&cluster, old).await;
        let sender = cluster.node(0).sender::<Event>("n").keyed(|_| 7).await.unwrap();
        let began = Instant::now();

        let mut receipt = sender.send_tracked(Event::Refunded("tea".into())).await.unwrap();
        assert_eq!(receipt.taken().await, Err(ReceiptError::Undecodable));
        sender.broadcast(Event::Refunded("tea".into())).await.unwrap();
        sender.send(Event::Placed).await.unwrap();

        assert_eq!(sender.flush().await.unwrap_err().dropped, 2);
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_ends_at_the_error_does_not_restart_for_ever() {
    let cluster = Cluster::start(2).await;
    let node = cluster.node(1);
    let sender = cluster.node(0).sender::<Event>("n").await.unwrap();
    let sending = sender.send_tracked(Event::Refunded("tea".into()));
    let (receipt, has_failed) = tokio::join!(sending, fail_once(&node));
    assert!(has_failed);

    let mut restarts = 0;
    while fail_once(&node).await {
        restarts += 1;
        assert!(restarts < 20);
    }
    assert!(restarts > 0);
    assert_eq!(receipt.unwrap().outcome(), Some(Err(ReceiptError::Undecodable)));
}
