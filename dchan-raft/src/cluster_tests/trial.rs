//! A founder that was first started alone, and keeps its data directory.

use std::time::Duration;

use dchan_core::{FounderChange, Membership, MembershipError};
use tokio::time::sleep;

use super::{
    founders::change,
    net::{Cluster, Node, WAIT, addr, config},
};

/// Long enough for many rounds of the leader's duties.
const MANY_ROUNDS: Duration = Duration::from_secs(30);

/// Lets the node at this port found a cluster alone, and ends it.
async fn try_alone(cluster: &Cluster, port: u16) {
    let mut alone = config(1);
    alone.founders = vec![addr(port)];

    let mut node = Node::spawn(&cluster.net, port, &cluster.path(port), alone).await;
    node.wait_until_started().await;
    node.kill();
}

async fn voter_count(node: &Node) -> usize {
    node.raft.founders().await.unwrap().len()
}

async fn wait_for_votes(nodes: &[Node]) {
    for node in nodes {
        let shared = node.raft.shared().unwrap();
        WAIT.until("all founders vote", || shared.voters().len() == nodes.len()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_other_founders_get_their_votes() {
    for (founders, tried) in [(2, 1), (3, 1), (3, 3), (5, 2)] {
        let cluster = Cluster::new(config(founders));
        try_alone(&cluster, tried).await;

        wait_for_votes(&cluster.start_founders().await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn it_does_not_start_until_another_founder_votes() {
    let cluster = Cluster::new(config(3));
    try_alone(&cluster, 1).await;

    let mut first = cluster.spawn(1).await;
    sleep(MANY_ROUNDS).await;
    assert!(!first.started.is_finished());

    let _third = cluster.start(3).await;
    first.wait_until_started().await;
    assert_eq!(voter_count(&first).await, 2);
}

#[tokio::test(start_paused = true)]
async fn founders_that_were_each_tried_alone_do_not_start_as_several_clusters() {
    let cluster = Cluster::new(config(3));
    try_alone(&cluster, 1).await;
    try_alone(&cluster, 2).await;

    let nodes = [cluster.spawn(1).await, cluster.spawn(2).await];
    sleep(MANY_ROUNDS).await;
    assert!(nodes.iter().all(|node| !node.started.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_was_removed_gets_no_vote_again() {
    let cluster = Cluster::new(config(3));
    try_alone(&cluster, 1).await;
    let nodes = cluster.start_founders().await;
    wait_for_votes(&nodes).await;

    change(&nodes[0], FounderChange::remove(addr(3))).await.unwrap();
    sleep(MANY_ROUNDS).await;
    assert_eq!(voter_count(&nodes[0]).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_only_its_own_list_names_gets_no_vote() {
    let cluster = Cluster::new(config(1));
    let first = cluster.start(1).await;
    let _learner = cluster.start_learner(2).await;

    sleep(MANY_ROUNDS).await;
    assert_eq!(voter_count(&first).await, 1);
}

#[tokio::test(start_paused = true)]
async fn it_is_refused_if_its_list_names_only_another_cluster() {
    let cluster = Cluster::new(config(3));
    try_alone(&cluster, 4).await;
    let _founders = cluster.start_founders().await;

    let started = WAIT.soon("a refusal", cluster.spawn(4).await.started).await.unwrap();
    let Err(MembershipError::Refused(reason)) = started else {
        panic!("{started:?}");
    };
    assert!(reason.contains("take an empty directory"), "{reason}");
}
