//! Private channels with one end in a process that is killed, silent or cut off.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{
    Cluster,
    jobs::{kill, soon},
    lost_processes::{NOTICED, kill_and_tell},
};
use crate::{
    FlushError, Node, PermitError, ReceiptError, Receiver, RecvError, SendError, Sender,
    node::tests::two,
};

const SECOND: Duration = Duration::from_secs(1);

/// Passes a sender from one node to another, which `from` dials.
async fn pass(sender: Sender<u64>, from: &Node, to: &Node) -> Sender<u64> {
    let mut arrivals = to.receiver::<Sender<u64>>("senders").await.unwrap();
    let way = from.sender::<Sender<u64>>("senders").await.unwrap();
    soon("room", way.send(sender)).await.unwrap();

    let arrived = soon("the sender", arrivals.recv()).await.unwrap().unwrap();
    arrivals.hand_back().await;
    drop(way);

    // The sender attaches its lane, and all others end.
    sleep(SECOND).await;
    arrived
}

/// Opens a private channel that `reading` receives from, and `writing` sends to.
async fn stream(writing: &Node, reading: &Node) -> (Sender<u64>, Receiver<u64>) {
    let (sender, receiver) = reading.channel();
    (pass(sender, reading, writing).await, receiver)
}

#[tokio::test(start_paused = true)]
async fn all_that_waits_for_a_killed_receiver_ends() {
    for tells in [true, false] {
        let (network, reading, writing) = two().await;
        let (sender, _receiver) = stream(&writing, &reading).await;
        let mut receipt = soon("room", sender.send_tracked(0)).await.unwrap();
        while timeout(SECOND, sender.send(1)).await.is_ok() {}
        let accepted = sender.ledger().accepted;

        kill_and_tell(&network, &reading, &writing, tells).await;
        let waiting = async {
            tokio::join!(
                sender.send(2),
                sender.reserve(),
                sender.flush(),
                receipt.taken(),
                sender.closed()
            )
        };
        let (sent, reserved, flushed, taken, ()) =
            timeout(NOTICED, waiting).await.expect("the kill is noticed");

        assert_eq!(sent, Err(SendError::Closed(2)));
        assert_eq!(reserved.unwrap_err(), PermitError::Closed);
        assert_eq!(taken, Err(ReceiptError::Unknown));
        let FlushError { unknown, dropped } = flushed.unwrap_err();
        assert_eq!(unknown + dropped, accepted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_has_never_sent_hears_that_its_receiver_was_killed() {
    for tells in [true, false] {
        let (network, reading, writing) = two().await;
        let (sender, _receiver) = stream(&writing, &reading).await;

        kill_and_tell(&network, &reading, &writing, tells).await;
        timeout(NOTICED, sender.closed()).await.expect("the kill is noticed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_was_passed_on_hears_that_its_receiver_was_killed() {
    for tells in [true, false] {
        let Cluster { network, a: reading, b: passing, c: writing, .. } = Cluster::start().await;
        let (sender, _receiver) = stream(&passing, &reading).await;
        let sender = pass(sender, &passing, &writing).await;

        kill_and_tell(&network, &reading, &writing, tells).await;
        timeout(NOTICED, sender.closed()).await.expect("the kill is noticed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_arrives_after_the_kill_was_noticed_is_closed_too() {
    let (_network, reading, writing) = two().await;
    let (first, _first_receiver) = stream(&writing, &reading).await;

    let mut arrivals = writing.receiver::<Sender<u64>>("late").await.unwrap();
    let way = reading.sender::<Sender<u64>>("late").await.unwrap();
    let (second, _second_receiver) = reading.channel::<u64>();
    soon("room", way.send(second)).await.unwrap();
    sleep(SECOND).await;

    kill(&reading).await;
    timeout(NOTICED, first.closed()).await.expect("the kill is noticed");
    sleep(5 * SECOND).await;

    let second = soon("the sender", arrivals.recv()).await.unwrap().unwrap();
    timeout(NOTICED, second.closed()).await.expect("the kill is known");
}

#[tokio::test(start_paused = true)]
async fn a_receiver_hears_of_a_killed_sender_that_was_passed_on_and_has_never_sent() {
    for tells in [true, false] {
        let Cluster { network, a: reading, b: passing, c: writing, .. } = Cluster::start().await;
        let (sender, mut receiver) = stream(&passing, &reading).await;
        let _sender = pass(sender, &passing, &writing).await;

        kill_and_tell(&network, &writing, &reading, tells).await;
        let lost = timeout(NOTICED, receiver.recv()).await.expect("the kill is noticed");
        assert_eq!(lost, Err(RecvError::SenderLost { from: writing.id() }));
        assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
    }
}

/// A frozen process looks the same: it neither answers nor refuses.
#[tokio::test(start_paused = true)]
async fn a_stream_outlasts_a_partition() {
    let (network, reading, writing) = two().await;
    let (sender, mut receiver) = stream(&writing, &reading).await;

    network.partition(reading.addr(), writing.addr());
    sender.send(1).await.unwrap();
    timeout(20 * SECOND, sender.closed()).await.unwrap_err();

    network.heal_all();
    soon("room", sender.send(2)).await.unwrap();
    drop(sender);
    for expected in [Some(1), Some(2), None] {
        assert_eq!(soon("a message", receiver.recv()).await, Ok(expected));
    }
}
