//! Nodes that have nothing to do keep no tasks, connections or peers.

use std::{sync::Arc, time::Duration};

use super::node_with;
use crate::node::{
    tests::{listed, node},
    *,
};
use crate::{MemoryNetwork, StaticMembership};

/// Waits, in virtual time, until the node has only so many tasks and connections.
async fn rests(node: &Node, tasks: usize, links: usize) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while (node.tasks(), node.links().borrow().len()) != (tasks, links) {
        let found = (node.tasks(), node.links().borrow().clone());
        assert!(tokio::time::Instant::now() < deadline, "{found:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The tasks of a node without connections: listening, following the membership view, correcting it, lending memory,
/// and checking the health.
const ALONE: usize = 5;

#[tokio::test(start_paused = true)]
async fn one_task_waits_for_the_last_message_however_often_senders_come_and_go() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    a.sender::<u64>("n").await.unwrap().send(1).await.unwrap();
    rests(&a, ALONE + 1, 0).await;
    for _ in 0..100 {
        drop(a.sender::<u64>("n").await.unwrap());
    }
    assert_eq!(a.tasks(), ALONE + 1);
    // The task does not end before the last sender is dropped.
    let sender = a.sender::<u64>("n").await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    rests(&a, ALONE, 0).await;
    sender.send(2).await.unwrap();
    drop(sender);
    rests(&a, ALONE + 1, 0).await;
    assert_eq!((receiver.recv().await.unwrap(), a.ledger("n").in_flight), (Some(2), 0));
    rests(&a, ALONE, 0).await;
    assert_eq!(a.ledger("n"), Ledger::default(), "the router is gone");
    a.clone().shutdown().await.unwrap();
    assert_eq!(a.tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_no_heartbeat() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1"] {
        let rarely = |config: &mut crate::Config| {
            let (times, hour) = (&mut config.times, Duration::from_secs(3600));
            (times.heartbeat, times.suspect, times.silence) = (hour, 2 * hour, 3 * hour);
            times.lane = 4 * hour;
        };
        nodes.push(node_with(&network, &list, name, rarely).await);
    }
    let [a, b] = nodes.try_into().unwrap();
    // The first node to stop has lanes in both directions.
    let mut receivers =
        [a.receiver::<u64>("up").await.unwrap(), b.receiver::<u64>("down").await.unwrap()];
    let senders = [b.sender::<u64>("up").await.unwrap(), a.sender::<u64>("down").await.unwrap()];
    for (sender, receiver) in senders.iter().zip(&mut receivers) {
        sender.send(1).await.unwrap();
        assert_eq!(receiver.recv().await.unwrap(), Some(1));
    }
    let begin = tokio::time::Instant::now();
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn nobody_dials_for_a_lane_that_never_stood_and_has_ended() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let (id, boot, incarnation) = (NodeId(99), Boot(5), Incarnation(1));
    let addr = "nobody:1".parse().unwrap();
    let entry = crate::NodeEntry { addr, boot, incarnation, tags: OrdMap::new() };
    let (namespace, receiver) = (sender.namespace().clone(), ReceiverId { boot, counter: 0 });
    let come = crate::Change::Receiver { namespace, id: receiver, node: id };
    list.change(&[crate::Change::Node { id, entry }, come]);
    listed(&a, sender.namespace(), 1).await;
    rests(&a, ALONE + 1, 0).await;
    list.change(&[crate::Change::NodeGone { id, incarnation }]);
    rests(&a, ALONE, 0).await;
    assert!(a.inner().peers.all().is_empty());
    drop(sender);
    a.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn peers_that_come_and_go_are_forgotten() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    for turn in 0..10 {
        // A node that knows this one, which does not know it. It sends a message, and is gone abruptly.
        let (others, name) = (StaticMembership::new(), format!("b{turn}:1"));
        let b = node(&network, &others, &name).await;
        let me = a.view().borrow().nodes[&a.id()].clone();
        let come = crate::Change::Receiver {
            namespace: Namespace::new("n").unwrap(),
            id: receiver.id(),
            node: a.id(),
        };
        others.change(&[crate::Change::Node { id: a.id(), entry: me }, come]);
        let sender = b.sender::<u64>("n").await.unwrap();
        sender.send(turn).await.unwrap();
        while a.metrics().namespaces[receiver.namespace()].queued == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if turn % 2 == 0 {
            assert_eq!(receiver.recv().await.unwrap(), Some(turn));
        }
        let weak = Arc::downgrade(&b.inner().shared);
        drop((sender, b));
        // The membership view does not change meanwhile. Messages that have arrived are not lost with their sender.
        if turn % 2 == 1 {
            rests(&a, ALONE, 1).await;
            assert_eq!(receiver.recv().await.unwrap(), Some(turn));
        }
        rests(&a, ALONE, 0).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(a.inner().peers.all().is_empty());
        assert!(weak.upgrade().is_none(), "nothing of the other node is left");
    }
    drop(receiver);
    a.shutdown().await.unwrap();
}
