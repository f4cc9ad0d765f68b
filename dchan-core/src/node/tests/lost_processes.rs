//! Processes that are killed: who waits for them hears it within two seconds.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::node::{
    tests::jobs::{kill, soon},
    tests::{node, two},
    *,
};
use crate::{Client, MemoryNetwork, RecvError, Sender, StaticMembership};

/// A second of silence, and half a second for an answer.
pub(super) const NOTICED: Duration = Duration::from_millis(1600);

/// Kills a node. Without `tells`, its connections stay open for the other node, as over QUIC.
pub(super) async fn kill_and_tell(
    network: &MemoryNetwork,
    killed: &Node,
    other: &Node,
    tells: bool,
) {
    if !tells {
        network.half_open(killed.addr(), other.addr());
    }
    kill(killed).await;
}

#[tokio::test(start_paused = true)]
async fn the_slot_of_a_killed_caller_is_free() {
    for tells in [true, false] {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let serving = node(&network, &list, "s:1").await;
        let (killed, other) =
            (node(&network, &list, "k:1").await, node(&network, &list, "o:1").await);
        let slow = |secs: u64| async move { sleep(Duration::from_secs(secs)).await };
        let _server = serving.serve("nap", slow).at_once(1).await.unwrap();
        let clients: [Client<u64, ()>; 2] =
            [killed.client("nap").await.unwrap(), other.client("nap").await.unwrap()];
        for client in &clients {
            client.wait_for_servers(1).await.unwrap();
        }
        let within = Duration::from_secs(60);
        let _lost = tokio::spawn(clients[0].call(50).within(within).into_future());
        sleep(Duration::from_secs(1)).await;
        let next = tokio::spawn(clients[1].call(0).within(within).into_future());
        sleep(Duration::from_secs(1)).await;
        assert!(!next.is_finished(), "the only slot is taken");
        kill_and_tell(&network, &killed, &serving, tells).await;
        timeout(NOTICED, next).await.expect("a slot").unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_receiver_of_a_private_channel_hears_that_its_sender_was_killed() {
    for tells in [true, false] {
        let (network, a, b) = two().await;
        let mut at_b = b.receiver::<Sender<u64>>("n").await.unwrap();
        let to_b = a.sender::<Sender<u64>>("n").await.unwrap();
        let (sender, mut receiver) = a.channel::<u64>();
        soon("room", to_b.send(sender)).await.unwrap();
        let there = soon("the sender", at_b.recv()).await.unwrap().unwrap();
        soon("room", there.send(1)).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
        sleep(Duration::from_secs(1)).await;
        kill_and_tell(&network, &b, &a, tells).await;
        let lost = timeout(NOTICED, receiver.recv()).await.expect("an error");
        assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
        assert_eq!(soon("the end", receiver.recv()).await, Ok(None));
    }
}

/// As a container's network ends with its process.
#[tokio::test(start_paused = true)]
async fn a_process_that_takes_its_host_along_is_missed() {
    let (network, a, b) = two().await;
    let mut receiver = a.receiver::<u64>("n").report_lost_senders().await.unwrap();
    let sender = b.sender::<u64>("n").await.unwrap();
    soon("room", sender.send(1)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    sleep(Duration::from_secs(1)).await;
    kill(&b).await;
    sleep(Duration::from_millis(100)).await;
    network.partition(a.addr(), b.addr());
    let lost = timeout(NOTICED, receiver.recv()).await.expect("an error");
    assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
}

/// The receiving node has never dialled the sending one.
#[tokio::test(start_paused = true)]
async fn a_process_that_had_connected_itself_is_missed_as_well() {
    let (network, a, b) = two().await;
    let mut receiver = a.receiver::<u64>("n").report_lost_senders().await.unwrap();
    let sender = b.sender::<u64>("n").await.unwrap();
    soon("room", sender.send(1)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(a.metrics().peers[&b.id()].links.get("dialled"), None);
    kill_and_tell(&network, &b, &a, true).await;
    let lost = timeout(NOTICED, receiver.recv()).await.expect("an error");
    assert_eq!(lost, Err(RecvError::SenderLost { from: b.id() }));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_wait_for_a_killed_process() {
    // The node that stops has sent to the killed one, or received from it.
    for (tells, sends) in [(true, true), (true, false), (false, true), (false, false)] {
        let (network, a, b) = two().await;
        let (from, to) = if sends { (&a, &b) } else { (&b, &a) };
        let mut receiver = to.receiver::<u64>("n").await.unwrap();
        let sender = from.sender::<u64>("n").await.unwrap();
        soon("room", sender.send(1)).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
        sleep(Duration::from_secs(1)).await;
        kill_and_tell(&network, &b, &a, tells).await;
        let began = Instant::now();
        a.shutdown().await.unwrap();
        let took = began.elapsed();
        assert!(took < NOTICED, "{tells} {sends}: {took:?}");
    }
}

/// Nobody has dialled `b` before the network was down, so it cannot know whether its port is open.
#[tokio::test(start_paused = true)]
async fn a_node_finds_out_whether_it_can_be_dialled_once_the_network_is_back() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let relay = node(&network, &list, "r:1").await;
    let mut senders = Vec::new();
    for (name, from, to) in [("r", &b, &relay), ("r2", &a, &relay), ("a", &b, &a), ("b", &a, &b)] {
        let mut receiver = to.receiver::<u64>(name).await.unwrap();
        let sender = from.sender::<u64>(name).await.unwrap();
        soon("room", sender.send(1)).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
        senders.push((sender, receiver));
    }
    let was_dialled = || b.inner().shared.was_dialled.load(std::sync::atomic::Ordering::Relaxed);
    assert!(!was_dialled());
    network.partition(a.addr(), b.addr());
    network.cut(a.addr(), b.addr());
    sleep(Duration::from_secs(6)).await;
    network.heal_all();
    let dialled = async {
        while !was_dialled() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(crate::Config::default().times.handshake, dialled)
        .await
        .expect("a dial");
}
