//! Nodes that have left the cluster, or that cannot be reached.

use std::time::Duration;

use dchan::{
    overview::{Snapshot, Trouble},
    testing::Cluster,
};

use super::{trouble, until};

#[tokio::test(start_paused = true)]
async fn a_node_that_was_lost_before_the_first_snapshot_is_named_for_a_while() {
    let cluster = Cluster::start(4).await;
    cluster.node(2).set_reserved_tag("dchan.name", Some("shop".into()));
    // This also connects the first node to all others.
    let mut overview = cluster.node(0).overview();
    until(&mut overview, |seen| seen.nodes.iter().position(|node| node.display_name == "shop"))
        .await;
    cluster.node(1).shutdown().await.unwrap();
    cluster.kill(2).await;
    cluster.node(0).view().wait_for(|view| view.nodes.len() == 2).await.unwrap();

    let lost = trouble(&mut cluster.node(3).overview(), "lost").await;
    assert_eq!(lost.what, "shop (node-2:7001) stopped responding without a graceful shutdown");
    assert_eq!(lost.on, ["node/node-2:7001"]);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.node(3).overview().next().await.troubles, []);
}

#[tokio::test(start_paused = true)]
async fn a_restart_leaves_no_problem_with_connections_that_nobody_needs() {
    let cluster = Cluster::start(3).await;
    for is_graceful in [true, false] {
        cluster.node(1).overview().next().await;
        if is_graceful {
            cluster.node(1).shutdown().await.unwrap();
        }
        cluster.restart(1).await;
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.node(0).overview().next().await.troubles, []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_need_each_other_and_are_cut_off_are_a_problem() {
    let cluster = Cluster::start(3).await;
    let mut receiver = cluster.node(1).receiver::<u32>("news").await.unwrap();
    let sender = cluster.node(2).sender::<u32>("news").await.unwrap();
    sender.send(1).await.unwrap();
    receiver.recv().await.unwrap();
    let mut overview = cluster.node(0).overview();
    overview.next().await;
    cluster.partition(1, 2);
    let is_relayed = |seen: &Snapshot| {
        let links = &seen.nodes[1].links;
        links.iter().any(|link| link.what.starts_with("relayed")).then_some(())
    };
    until(&mut overview, is_relayed).await;
    let link = trouble(&mut overview, "link").await;
    assert_eq!(link.what, "node-1:7001 and node-2:7001 cannot reach each other");
    assert_eq!(link.why, "Connection status: relayed by another node.");
    cluster.heal(1, 2);
    until(&mut overview, |seen| seen.troubles.is_empty().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_firewalls_are_no_problem() {
    let cluster = Cluster::start(3).await;
    let mut overview = cluster.node(0).overview();
    overview.next().await;
    cluster.partition(1, 2);
    let mut receiver = cluster.node(1).receiver::<u32>("news").await.unwrap();
    let sender = cluster.node(2).sender::<u32>("news").await.unwrap();
    sender.send(1).await.unwrap();
    receiver.recv().await.unwrap();
    assert_eq!(cluster.node(0).overview().next().await.troubles, []);
}

#[tokio::test(start_paused = true)]
async fn the_warm_up_lasts_until_a_node_that_does_not_answer_is_reported() {
    let cluster = Cluster::start(2).await;
    cluster.kill(1).await;
    let mut overview = cluster.node(0).overview();
    let mut snapshot = overview.next().await;
    while overview.is_warming_up() {
        snapshot = overview.next().await;
    }
    assert_eq!(snapshot.troubles.iter().map(|one| &one.kind).collect::<Vec<_>>(), ["silent"]);
}

#[tokio::test(start_paused = true)]
async fn an_observer_that_stalls_blames_no_other_node_until_it_has_recovered() {
    let cluster = Cluster::start(3).await;
    cluster.partition(0, 1);
    cluster.partition(0, 2);
    let stalling = tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    });

    let mut overview = cluster.node(0).overview();
    let is_critical = |trouble: &&Trouble| trouble.level == 2;
    let first = until(&mut overview, |seen| seen.troubles.iter().find(is_critical).cloned()).await;
    assert_eq!(first.what, "this process has stalled, so the state of 2 nodes is unknown");

    stalling.abort();
    trouble(&mut overview, "silent").await;
}
