//! A first founder that returns empty with its old list, and the cluster that it founds.

use std::{fs, ops::RangeInclusive, time::Duration};

use dchan_core::{FounderChange, Membership};
use tokio::time::sleep;
use tracing::Level;

use super::{
    founders::change,
    log_capture::LogCapture,
    net::{Cluster, Node, WAIT, addr, config, open_when_free},
};

/// Begins to start a node whose list has the ports from 1 to `listed`.
async fn spawn(cluster: &Cluster, port: u16, listed: u16) -> Node {
    spawn_with(cluster, port, 1..=listed).await
}

async fn spawn_with(cluster: &Cluster, port: u16, listed: RangeInclusive<u16>) -> Node {
    let mut config = config(1);
    config.founders = listed.map(addr).collect();
    Node::spawn(&cluster.net, port, &cluster.path(port), config).await
}

async fn start(cluster: &Cluster, port: u16, listed: u16) -> Node {
    let mut node = spawn(cluster, port, listed).await;
    node.wait_until_started().await;
    node
}

/// Returns the founders of a cluster that has grown from the first one.
async fn grow_to(founders: u16) -> (Cluster, Vec<Node>) {
    let cluster = Cluster::new(config(1));
    let mut nodes = vec![cluster.start(1).await];
    for port in 2..=founders {
        nodes.push(cluster.start(port).await);
        change(&nodes[0], FounderChange::add(addr(port))).await.unwrap();
    }
    (cluster, nodes)
}

async fn wipe(cluster: &Cluster, node: Node) {
    let port = node.addr.port();
    node.kill();
    drop(open_when_free(&cluster.path(port)).await);
    cluster.wipe(port);
}

/// Returns three of five founders, and a second cluster at port 1. Ports 1 and 2 are empty, and cut off from the three.
async fn second_beside_five() -> (Cluster, Vec<Node>, Node) {
    let (cluster, mut nodes) = grow_to(5).await;
    for port in [1, 2] {
        cluster.net.part(port, 3..=5);
        wipe(&cluster, nodes.remove(0)).await;
    }
    let second = cluster.start(1).await;
    assert_ne!(second.view().cluster, nodes[0].view().cluster);
    (cluster, nodes, second)
}

/// Checks that a node joins no cluster while the network is parted, and that of `founder` afterwards.
async fn assert_waits_for(cluster: &Cluster, mut node: Node, founder: &Node) {
    sleep(Duration::from_secs(60)).await;
    assert_eq!(node.view().cluster, None);
    cluster.net.heal();
    node.wait_until_started().await;
    assert_eq!(node.view().cluster, founder.view().cluster);
}

#[tokio::test(start_paused = true)]
async fn a_founder_with_the_right_list_does_not_join_it() {
    let (cluster, real, _second) = second_beside_five().await;
    assert_waits_for(&cluster, spawn(&cluster, 2, 5).await, &real[0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_does_not_make_it_trustworthy() {
    let (cluster, real, _second) = second_beside_five().await;
    let _learner = start(&cluster, 2, 2).await;
    cluster.net.part(6, 3..=5);
    assert_waits_for(&cluster, spawn(&cluster, 6, 5).await, &real[0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_the_right_list_does_not_join_it_through_a_watcher() {
    let (cluster, real, _second) = second_beside_five().await;
    let _watcher = start(&cluster, 2, 1).await;
    cluster.net.part(6, [1, 3, 4, 5]);
    assert_waits_for(&cluster, spawn(&cluster, 6, 5).await, &real[0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_its_founders_does_not_make_it_trustworthy() {
    let (add, replace) = (FounderChange::add(addr(2)), FounderChange::replace(addr(1), addr(2)));
    // The new node reaches only the new founder, or only the former one.
    for (mistake, hidden) in [(add, 1), (replace, 2)] {
        let (cluster, real, second) = second_beside_five().await;
        let _added = start(&cluster, 2, 1).await;
        change(&second, mistake).await.unwrap();
        cluster.net.part(6, [hidden, 3, 4, 5]);
        assert_waits_for(&cluster, spawn(&cluster, 6, 5).await, &real[0]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_does_not_lead_to_it_if_its_founder_is_no_longer_in_the_list() {
    let (cluster, real, _second) = second_beside_five().await;
    change(&real[0], FounderChange::remove(addr(1))).await.unwrap();
    let _watcher = start(&cluster, 2, 1).await;
    cluster.net.part(6, 3..=5);
    assert_waits_for(&cluster, spawn_with(&cluster, 6, 2..=5).await, &real[0]).await;
}

/// The founder at port 3 has lost its disk since the list was right, so the leader must have told it of that time.
#[tokio::test(start_paused = true)]
async fn an_outdated_list_leads_to_the_cluster_that_it_once_named() {
    let (cluster, mut nodes) = grow_to(5).await;
    for port in [1, 2] {
        change(&nodes[4], FounderChange::remove(addr(port))).await.unwrap();
    }
    nodes.drain(..2).for_each(Node::kill);
    wipe(&cluster, nodes.remove(0)).await;
    let mut emptied = spawn_with(&cluster, 3, 3..=5).await;
    emptied.wait_until_started().await;
    change(&emptied, FounderChange::replace(addr(3), addr(3))).await.unwrap();
    let mut outdated = spawn(&cluster, 6, 3).await;
    outdated.wait_until_started().await;
    assert_eq!(outdated.view().cluster, emptied.view().cluster);
}

/// This network refuses no node of another cluster, like a connection that was made before that cluster was founded.
#[tokio::test(start_paused = true)]
async fn its_founder_reports_a_fault_although_its_connections_are_open() {
    let (cluster, mut nodes) = grow_to(3).await;
    wipe(&cluster, nodes.remove(0)).await;
    let second = cluster.start(1).await;
    let is_reported = || second.raft.status().fault.is_some_and(|it| it.contains("second cluster"));
    WAIT.until("it reports the fault", is_reported).await;
    for _ in 0..900 {
        sleep(Duration::from_millis(100)).await;
        assert!(is_reported(), "the claim is renewed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_grows_with_nodes_that_have_the_new_list() {
    for (listed, joining) in [(3, 2..=2), (5, 2..=3)] {
        let (cluster, first) = grow_to(1).await;
        let mut new = Vec::new();
        for port in joining {
            new.push(spawn(&cluster, port, listed).await);
        }
        for node in &mut new {
            node.wait_until_started().await;
            WAIT.until("it misses its vote", || node.raft.status().lacks_vote).await;
            change(&first[0], FounderChange::add(node.addr.clone())).await.unwrap();
            WAIT.until("it votes", || !node.raft.status().lacks_vote).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_has_shrunk_to_its_first_founder_is_not_taken_for_it() {
    let (cluster, mut nodes) = grow_to(3).await;
    for port in [3, 2] {
        change(&nodes[0], FounderChange::remove(addr(port))).await.unwrap();
    }
    nodes.drain(..).for_each(Node::kill);
    let _first = cluster.start(1).await;
    start(&cluster, 6, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_founders_were_all_started_empty_has_a_fault_until_they_return() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let watcher = cluster.start(4).await;
    for founder in founders {
        let port = founder.addr.port();
        founder.kill();
        drop(open_when_free(&cluster.path(port)).await);
        fs::rename(cluster.path(port), cluster.path(port + 10)).unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(watcher.raft.status().fault, None, "founders that are down may return");

    let empty = cluster.start_founders().await;
    let fault = WAIT.until("it has a fault", || watcher.raft.status().fault).await;
    assert!(fault.starts_with("the founders are now another cluster"), "{fault}");
    assert!(watcher.raft.status().needs_restart);
    assert!(log.text().contains(&fault));

    for founder in empty {
        let port = founder.addr.port();
        wipe(&cluster, founder).await;
        fs::rename(cluster.path(port + 10), cluster.path(port)).unwrap();
    }
    let _returned = [cluster.spawn(1).await, cluster.spawn(2).await];
    WAIT.until("it has a leader again", || watcher.raft.status().quorum).await;
    let status = watcher.raft.status();
    assert!(status.fault.is_none() && !status.needs_restart, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_second_cluster_at_a_minority_of_the_addresses_is_no_fault_of_other_nodes() {
    let (cluster, mut nodes) = grow_to(3).await;
    let watcher = cluster.start(4).await;
    wipe(&cluster, nodes.remove(0)).await;
    let _second = cluster.start(1).await;
    nodes.remove(0).kill();

    sleep(Duration::from_secs(40)).await;
    for node in [&watcher, &nodes[0]] {
        let status = node.raft.status();
        assert!(!status.quorum && !status.needs_restart, "{status:?}");
    }
}
