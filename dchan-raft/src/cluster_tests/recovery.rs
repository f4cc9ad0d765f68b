//! The recovery of a cluster that has lost a majority of its founders.

use std::time::Duration;

use dchan_core::{FounderChange, Membership};
use tokio::time::{sleep, timeout};

use super::{
    founders::{change, founders},
    net::{Cluster, Node, WAIT, addr, config, leader, open_when_free, receiver_count},
};
use crate::{Recovery, RecoveryError, types::Epoch};

async fn open(cluster: &Cluster, port: u16) -> Result<Recovery, RecoveryError> {
    drop(open_when_free(&cluster.path(port)).await);
    Recovery::open(cluster.path(port)).await
}

async fn recover(cluster: &Cluster, port: u16) -> Node {
    open(cluster, port).await.unwrap().run().await.unwrap();
    cluster.start(port).await
}

async fn add_receiver(node: &Node, counter: u64) {
    WAIT.soon("the change", node.raft.apply(vec![node.receiver(counter)]))
        .await
        .unwrap();
}

/// Waits until all nodes follow this leader in a recovered cluster, and checks that each can change its view.
async fn assert_follow(nodes: &[&Node], leading: &Node) {
    for node in nodes {
        let follows = |view: &dchan_core::View| {
            Epoch::of(view.version.0) == Epoch::of(leading.view().version.0)
                && view.leader == Some(leading.id())
        };
        node.wait_for_view("it follows", follows).await;
        // The recovered view may list the node's earlier process, and would ignore a receiver of this one.
        let is_listed = |view: &dchan_core::View| {
            view.nodes.get(&node.id()).is_some_and(|entry| entry.boot == node.me.boot)
        };
        leading.wait_for_view("it is listed", is_listed).await;
        add_receiver(node, 1000).await;
        leading
            .wait_for_view("its receiver", |view| {
                view.receivers_on(node.id()).any(|(_, id)| id.counter == 1000)
            })
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_follows_a_survivor_whose_log_is_behind_its_view() {
    let cluster = Cluster::new(config(3));
    let all = cluster.start_founders().await;
    let watcher = cluster.start(4).await;
    add_receiver(&watcher, 0).await;
    all[0].wait_for_view("the receiver", |view| receiver_count(view) == 1).await;
    cluster.net.isolate(&all[0]);
    for counter in 1..20 {
        add_receiver(&watcher, counter).await;
    }
    all.into_iter().for_each(Node::kill);
    cluster.net.heal();
    assert!(matches!(open(&cluster, 9).await, Err(RecoveryError::NoLog(_))));
    let seen = open(&cluster, 1).await.unwrap().survivor().clone();
    assert_eq!((seen.founders.len(), seen.nodes, seen.receivers), (3, 4, 1));
    let survivor = recover(&cluster, 1).await;
    assert_eq!(survivor.view().cluster, watcher.view().cluster);
    assert_follow(&[&watcher], &survivor).await;
    assert_eq!(receiver_count(&watcher.view()), 2);
    for port in [2, 3] {
        drop(open_when_free(&cluster.path(port)).await);
        cluster.wipe(port);
    }
    let _new = [cluster.start(2).await, cluster.start(3).await];
    for port in [2, 3] {
        change(&watcher, FounderChange::add(addr(port))).await.unwrap();
    }
    survivor.kill();
    add_receiver(&watcher, 1001).await;
}

/// They have a longer log and a majority of the old cluster, and would overwrite the recovered log.
#[tokio::test(start_paused = true)]
async fn former_founders_that_have_a_leader_give_up_their_votes() {
    let cluster = Cluster::new(config(3));
    let mut former = cluster.start_founders().await;
    let survivor = former.remove(0);
    cluster.net.isolate(&survivor);
    let id = survivor.id();
    survivor.kill();
    leader(&former, Some(id)).await;
    add_receiver(&former[0], 1).await;
    let survivor = recover(&cluster, 1).await;
    add_receiver(&survivor, 1).await;
    let term = survivor.raft.status().term;
    cluster.net.set_round_trip(Duration::from_millis(10));
    cluster.net.heal();
    let has_met = |node: &Node| {
        let shared = node.raft.shared().unwrap();
        shared.peers.epoch().max(Epoch::of(shared.term())).is_recovered()
    };
    WAIT.every(Duration::from_millis(1))
        .until("they meet", || former.iter().any(has_met))
        .await;
    cluster.net.isolate(&survivor);
    let changed =
        timeout(Duration::from_secs(30), former[0].raft.apply(vec![former[0].receiver(2)]));
    assert!(changed.await.is_err(), "they have elected another leader");
    cluster.net.heal();
    assert_follow(&[&former[0], &former[1]], &survivor).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(survivor.raft.status().term, term, "its leadership is not disturbed");
    assert_eq!(survivor.view().receivers_on(id).count(), 1);
    assert_eq!(founders(&former[0]).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn of_two_recovered_survivors_one_yields() {
    let cluster = Cluster::new(config(5));
    let mut all = cluster.start_founders().await;
    all.sort_by_key(Node::id);
    // Each survivor is then the first founder in its own log.
    let ports = [0, 1].map(|at| all[at].addr.port());
    all.remove(0).kill();
    change(&all[0], FounderChange::remove(addr(ports[0]))).await.unwrap();
    all.into_iter().for_each(Node::kill);
    // The one that yields can then get the other's view before it has registered there.
    cluster.net.set_round_trip(Duration::from_millis(10));
    let both = [recover(&cluster, ports[0]).await, recover(&cluster, ports[1]).await];
    let leading = leader(&both, None).await;
    assert_follow(&[&both[1 - leading]], &both[leading]).await;
}

#[tokio::test(start_paused = true)]
async fn lost_founders_are_dialled_ever_less_often() {
    let cluster = Cluster::new(config(3));
    cluster.start_founders().await.into_iter().for_each(Node::kill);
    let _survivor = recover(&cluster, 1).await;
    sleep(Duration::from_secs(100)).await;
    let before = cluster.net.dials_to(2);
    sleep(Duration::from_secs(300)).await;
    let dials = cluster.net.dials_to(2) - before;
    assert!((9..=11).contains(&dials), "{dials}");
}
