//! Clusters whose founders' disks fail and lose power.

use std::{io, sync::Arc, time::Duration};

use dchan_core::{ClusterId, Membership, NodeId, View};
use dchan_test_support::Wait;
use openraft::storage::RaftLogStorage;
use tokio::time::timeout;

use super::{disk::SimulatedDisk, rounds};
use crate::{
    DataDir, NewError, RaftMembership, Writes,
    cluster_tests::net::{Cluster, Node, addr, config, receiver_count},
    storage::{self, Store},
    types::{InitialCluster, Vote},
};

/// Three founders, each with its database on a simulated disk.
pub(super) struct Founders {
    pub(super) cluster: Cluster,
    pub(super) disks: [SimulatedDisk; 3],
    pub(super) nodes: Vec<Node>,
}

impl Founders {
    /// Starts three founders with working disks, and waits until each has all of them in its view.
    pub(super) async fn start() -> Self {
        let mut founders = Self::not_started(7);
        for at in 0..3 {
            let node = founders.open(at).await.unwrap();
            founders.nodes.push(node);
        }
        founders.wait_until_started().await;
        founders
    }

    /// Three founders that are still to be started, each with an empty disk. `seed` is for the random numbers of their
    /// settings.
    fn not_started(seed: u64) -> Self {
        let mut config = config(3);
        config.seed = seed;
        Self { cluster: Cluster::new(config), disks: Default::default(), nodes: Vec::new() }
    }

    /// Waits until the founders in `nodes` have started, and each has three nodes in its view.
    async fn wait_until_started(&mut self) {
        for node in &mut self.nodes {
            node.wait_until_started().await;
        }
        for node in &self.nodes {
            node.wait_for_view("all founders", |view| view.nodes.len() >= 3).await;
        }
    }

    /// Starts a node without a vote, whose disk works.
    pub(super) async fn learner(&self) -> Node {
        self.cluster.start(4).await
    }

    /// Begins to start a founder, and does not wait.
    async fn open(&self, at: usize) -> Result<Node, NewError> {
        let (port, disk) = (at as u16 + 1, self.disks[at].open());
        let mut config = self.cluster.config.clone();
        config.seed += u64::from(port);
        let made = |dir| RaftMembership::with_backend(dir, config, disk);
        Node::spawn_with(&self.cluster.net, port, &self.cluster.path(port), made).await
    }

    /// Kills a founder. The indexes of later ones are lower until it is restarted.
    pub(super) fn kill(&mut self, at: usize) {
        self.nodes.remove(at).kill();
    }

    /// Starts a killed founder again with what is on its disk, and waits until it has started. `at` is its index before
    /// it was killed.
    pub(super) async fn restart(&mut self, at: usize) {
        let mut node = self.open(at).await.unwrap();
        node.wait_until_started().await;
        self.nodes.insert(at, node);
    }
}

/// Any founders lose power at any time, even all at once.
#[tokio::test(start_paused = true)]
async fn committed_changes_outlive_power_failures_of_founders() {
    for seed in 0..rounds(2) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut founders = Founders::start().await;
        let learner = founders.learner().await;
        let (mut counter, mut committed, mut round) = (0, 0, 0);
        // Little is committed while two founders are down, so the number of rounds varies.
        while round < 6 || committed <= 20 {
            round += 1;
            assert!(round <= 60, "seed {seed}: only {committed} committed in 60 rounds");
            let failing: Vec<usize> = (0..3).filter(|_| rng.u8(0..3) > 0).collect();
            for at in &failing {
                founders.disks[*at].fail_after(rng.u64(0..80), io::ErrorKind::Other);
            }
            for _ in 0..10 {
                counter += 1;
                let change = vec![learner.receiver(counter)];
                let applied = timeout(Duration::from_secs(1), learner.raft.apply(change)).await;
                committed += usize::from(matches!(applied, Ok(Ok(_))));
            }
            for at in failing.iter().rev() {
                founders.kill(*at);
                founders.disks[*at].lose_power(&mut rng);
            }
            for at in &failing {
                let node = founders.open(*at).await.unwrap();
                founders.nodes.insert(*at, node);
            }
            for at in &failing {
                founders.nodes[*at].wait_until_started().await;
            }
            let view = learner.view();
            let count = receiver_count(&view);
            assert!(count >= committed, "seed {seed}: {count} of {committed}");
            for node in &founders.nodes {
                let same =
                    node.wait_for_view("the same view", |seen| seen.version >= view.version).await;
                let count = receiver_count(&same);
                assert!(count >= committed, "seed {seed}: {count} of {committed}");
            }
        }
    }
}

/// Interrupts a bootstrap: the disk of founder `victim` fails after `after` writes. Then this founder or all of them
/// end, with or without a power failure, and are restarted. All must form one cluster. Returns whether the disk failed
/// in time.
async fn interrupt_bootstrap(victim: usize, after: u64, all: bool, power: bool) -> bool {
    let case = format!("founder {victim} ended after {after} writes, all: {all}, power: {power}");
    let mut rng = fastrand::Rng::with_seed(after);
    let mut founders = Founders::not_started(after);
    founders.disks[victim].fail_after(after, io::ErrorKind::Other);
    let mut started = Vec::new();
    for at in 0..3 {
        started.push(founders.open(at).await.ok());
    }
    let wait = Wait::at_most(Duration::from_secs(5)).every(Duration::from_millis(1));
    let has_failed = || founders.disks[victim].has_failed();
    let is_interrupted = wait.try_until("the disk fails", has_failed).await.is_ok();
    for (at, node) in started.iter_mut().enumerate().filter(|(at, _)| all || *at == victim) {
        if let Some(node) = node.take() {
            node.kill();
        }
        if power {
            founders.disks[at].lose_power(&mut rng);
        }
        founders.disks[at].repair();
    }
    for (at, node) in started.into_iter().enumerate() {
        let node = match node {
            Some(node) => node,
            None => founders.open(at).await.unwrap_or_else(|error| panic!("{case}: {error}")),
        };
        founders.nodes.push(node);
    }
    founders.wait_until_started().await;
    let clusters: Vec<_> = founders.nodes.iter().map(|node| node.view().cluster).collect();
    assert!(clusters[0].is_some() && clusters.iter().all(|one| *one == clusters[0]), "{case}");
    let node = &founders.nodes[victim];
    node.raft
        .apply(vec![node.receiver(1)])
        .await
        .unwrap_or_else(|e| panic!("{case}: {e}"));
    is_interrupted
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_bootstrap_continues_and_forms_one_cluster() {
    let (mut interrupted, mut round, rounds) = (0, 0, rounds(12));
    // In some rounds the cluster is formed before the disk fails.
    while round < rounds || interrupted <= rounds / 2 {
        assert!(round < 4 * rounds, "only {interrupted} of {round} were interrupted");
        let mut rng = fastrand::Rng::with_seed(round);
        let (victim, after) = (round as usize % 3, rng.u64(0..90));
        interrupted += u64::from(interrupt_bootstrap(victim, after, rng.bool(), rng.bool()).await);
        round += 1;
    }
    eprintln!("{interrupted} of {round} bootstraps were interrupted");
}

/// All founders have voted for the first leader, which is lost with its disk before it has replicated anything.
#[tokio::test(start_paused = true)]
async fn a_majority_of_the_founders_continues_without_the_first_leader() {
    let cluster = Cluster::new(config(3));
    let dirs =
        [2, 3].map(|port| (addr(port), Arc::new(DataDir::open(cluster.path(port)).unwrap())));
    let lost = (addr(1), NodeId(1));
    let others = dirs.iter().map(|(addr, dir)| (addr.clone(), dir.node_id()));
    let founders = [lost].into_iter().chain(others).collect();
    let initial = InitialCluster { cluster: ClusterId(9), founders };
    for (_, dir) in dirs {
        let backend = storage::backend(&dir).unwrap();
        let mut store = Store::open(dir, Writes::Inline, backend).unwrap();
        store.record_initial_cluster(initial.clone()).await.unwrap();
        store.save_vote(&Vote::new(1, 1)).await.unwrap();
    }
    let mut nodes = [cluster.spawn(2).await, cluster.spawn(3).await];
    for node in &mut nodes {
        node.wait_until_started().await;
    }
    // A new node at the address of the lost one gets its vote.
    let new = cluster.start(1).await;
    new.raft.apply(vec![new.receiver(1)]).await.unwrap();
    let is_complete = |view: &View| view.nodes.len() == 3 && receiver_count(view) == 1;
    for node in &nodes {
        node.wait_for_view("all founders, and a receiver", is_complete).await;
    }
}
