//! Changes of the membership view, from any node and across changes of the leader.

use std::{sync::Arc, time::Duration};

use dchan_core::{Change, Incarnation, Membership, MembershipError, NodeEntry};
use futures::future::join_all;
use tokio::time::Instant;

use super::net::{Cluster, config, leader, receiver_count};

#[tokio::test(start_paused = true)]
async fn every_node_can_register_receivers() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes.push(cluster.start(4).await);
    for node in &nodes {
        let version = node.raft.apply(vec![node.receiver(1), node.receiver(2)]).await.unwrap();
        let view = node.view();
        assert!(view.version >= version && view.receivers.values().any(|id| *id == node.id()));
    }
    for node in &nodes {
        node.wait_for_view("all receivers", |view| receiver_count(view) == 8).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_changes_becomes_few_entries_and_keeps_the_leader() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let (before, leading) = (nodes[0].view().version.0, leader(&nodes, None).await);
    let calls = (0..1000).map(|counter| {
        let node = &nodes[counter % 3];
        node.raft.apply(vec![node.receiver(counter as u64)])
    });
    for done in join_all(calls).await {
        done.unwrap();
    }
    let entries = nodes[0]
        .wait_for_view("all", |view| receiver_count(view) == 1000)
        .await
        .version
        .0
        - before;
    println!("1,000 calls from three nodes became {entries} entries");
    assert!(entries <= 20, "{entries}");
    assert_eq!(leader(&nodes, None).await, leading);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_and_no_change_is_lost() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let old = leader(&nodes, None).await;
    let id = nodes[old].id();
    cluster.net.isolate(&nodes[old]);
    let isolated = Instant::now();
    let other = &nodes[(old + 1) % 3];
    let calls: Vec<_> = [other, &nodes[old]]
        .into_iter()
        .map(|node| {
            let (raft, change) = (node.raft.clone(), node.receiver(1));
            tokio::spawn(async move { raft.apply(vec![change]).await })
        })
        .collect();
    leader(&nodes, Some(id)).await;
    let took = isolated.elapsed();
    println!("another leader after {took:?}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    other.wait_for_view("its own change", |view| receiver_count(view) == 1).await;
    cluster.net.heal();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    for node in &nodes {
        node.wait_for_view("both changes", |view| receiver_count(view) == 2).await;
    }
    assert_eq!(nodes[0].view().version, nodes[1].view().version);
}

#[tokio::test(start_paused = true)]
async fn changes_of_a_node_are_applied_in_order_while_the_leader_changes() {
    let cluster = Cluster::new(config(3));
    let nodes = Arc::new(cluster.start_founders().await);
    for round in 0..5 {
        let old = leader(&nodes, None).await;
        let node = &nodes[(old + 1) % 3];
        let Change::Receiver { namespace, id, .. } = node.receiver(round) else {
            unreachable!()
        };
        let added = node.raft.apply(vec![node.receiver(round)]);
        let removed = node.raft.apply(vec![Change::ReceiverGone { namespace, id }]);
        let isolate_leader = async {
            cluster.net.isolate(&nodes[old]);
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.net.heal();
        };
        let (added, removed, ()) = tokio::join!(added, removed, isolate_leader);
        assert!(added.is_ok() && removed.is_ok());
    }
    for node in nodes.iter() {
        node.wait_for_view("no receivers", |view| receiver_count(view) == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_that_do_not_fit_into_an_entry_are_refused() {
    let cluster = Cluster::new(config(1));
    let nodes = cluster.start_founders().await;
    let many = (0..20_000).map(|counter| nodes[0].receiver(counter)).collect();
    let error = nodes[0].raft.apply(many).await.unwrap_err();
    assert!(matches!(error, MembershipError::TooLarge { .. }), "{error}");
}

/// It could remove another node for good, and take its identity.
#[tokio::test(start_paused = true)]
async fn a_learner_cannot_change_the_entries_of_other_nodes() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let (other, node) = (cluster.start(4).await, cluster.start(5).await);
    other.raft.apply(vec![other.receiver(1)]).await.unwrap();
    let before = node.wait_for_view("its receiver", |view| receiver_count(view) == 1).await;
    let Change::Receiver { namespace, id: receiver, .. } = other.receiver(1) else {
        unreachable!()
    };
    let (id, incarnation) = (other.id(), Incarnation(99));
    let entry = NodeEntry { incarnation, ..before.nodes[&node.id()].clone() };
    let changes = [
        Change::Node { id, entry },
        Change::NodeGone { id, incarnation },
        Change::ReceiverGone { namespace, id: receiver },
    ];
    for change in changes {
        let refused = node.raft.apply(vec![change]).await;
        assert!(matches!(refused, Err(MembershipError::Refused(_))), "{refused:?}");
    }
    node.raft.apply(vec![node.receiver(1)]).await.unwrap();
    let after = founders[0]
        .wait_for_view("both receivers", |view| receiver_count(view) == 2)
        .await;
    assert_eq!(after.nodes, before.nodes);
}

#[tokio::test(start_paused = true)]
async fn random_bytes_are_ignored() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..5_000 {
        let len = rng.usize(..120);
        let mut body: Vec<u8> = (0..len).map(|_| rng.u8(..)).collect();
        if let Some(first) = body.first_mut() {
            // So some envelopes are valid.
            *first = rng.u8(..2);
        }
        cluster.net.send_raw(&nodes[0], body).await;
    }
    nodes[0].raft.apply(vec![nodes[0].receiver(1)]).await.unwrap();
    for node in &nodes {
        node.wait_for_view("the change", |view| receiver_count(view) == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_of_large_entries_is_compacted_too() {
    let mut config = config(3);
    config.limits.entry = 4 << 10;
    config.limits.log_bytes = 16 << 10;
    config.limits.log_entries = 1_000_000;
    let cluster = Cluster::new(config);
    let nodes = cluster.start_founders().await;
    for counter in 0..100 {
        let many = (0..100).map(|one| nodes[0].receiver(counter * 100 + one)).collect();
        nodes[0].raft.apply(many).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for node in &nodes {
        node.wait_for_view("everything", |view| receiver_count(view) == 10_000).await;
    }
    assert!((1..=3).all(|port| cluster.path(port).join("snapshot").exists()));
    let late = cluster.start(4).await;
    late.wait_for_view("everything", |view| receiver_count(view) == 10_000).await;
}
