//! Changes of the nodes that vote.

use std::time::Duration;

use dchan_core::{FounderChange, Membership, MembershipError};
use dchan_test_support::Wait;
use tokio::time::{Instant, sleep};
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, Node, TIMEOUT, WAIT, addr, config, leader, receiver_count},
};
use crate::{
    RaftConfig, Times,
    network::{Request, Response},
};

/// The ports of the founders, as a node knows them.
pub(super) async fn founders(node: &Node) -> Vec<u16> {
    node.raft
        .founders()
        .await
        .unwrap()
        .iter()
        .map(|founder| founder.addr.port())
        .collect()
}

pub(super) async fn change(node: &Node, change: FounderChange) -> Result<(), MembershipError> {
    WAIT.soon("the change ends", node.raft.change_founders(change)).await
}

#[tokio::test(start_paused = true)]
async fn the_node_that_changes_the_founders_knows_the_new_ones() {
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(10));
    let all = cluster.start_founders().await;
    let (_new, watcher) = (cluster.start(4).await, cluster.start(5).await);
    let leading = &all[leader(&all, None).await];
    let source = || *watcher.raft.shared().unwrap().state.watching.source.lock();
    let follows_another = || source() != Some(leading.id());
    WAIT.every(Duration::from_millis(100))
        .until("it follows another", follows_another)
        .await;
    // The founder that tells the watcher of changes does not hear of these.
    let behind = all.iter().find(|founder| Some(founder.id()) == source()).unwrap();
    cluster.net.disconnect(behind, leading);
    for node in all.iter().chain([&watcher]).filter(|node| node.id() != behind.id()) {
        change(node, FounderChange::add(addr(4))).await.unwrap();
        assert_eq!(founders(node).await, [1, 2, 3, 4]);
        change(node, FounderChange::remove(addr(4))).await.unwrap();
        assert_eq!(founders(node).await, [1, 2, 3]);
    }
}

/// The cluster keeps working after its original single founder is gone.
#[tokio::test(start_paused = true)]
async fn one_founder_becomes_three_and_then_fails() {
    let cluster = Cluster::new(config(1));
    cluster.net.set_round_trip(Duration::from_millis(1));
    let first = cluster.start(1).await;
    let (second, third, other) =
        (cluster.start(2).await, cluster.start(3).await, cluster.start(4).await);
    let changes = async {
        for counter in 0..200 {
            other.raft.apply(vec![other.receiver(counter)]).await.unwrap();
        }
    };
    let grow = async {
        change(&other, FounderChange::add(addr(2))).await.unwrap();
        change(&second, FounderChange::add(addr(3))).await.unwrap();
        // Repeating it does no harm.
        change(&second, FounderChange::add(addr(3))).await.unwrap();
    };
    tokio::join!(changes, grow);
    for node in [&first, &second, &third] {
        assert_eq!(founders(node).await, [1, 2, 3]);
    }
    other
        .wait_for_view("all its receivers", |view| receiver_count(view) == 200)
        .await;
    first.kill();
    for node in [&second, &third, &other] {
        node.raft.apply(vec![node.receiver(1000)]).await.unwrap();
    }
    let restarted = third.addr.port();
    third.kill();
    // It finds the cluster, although the only founder that it was started with is gone, and votes again.
    let third = cluster.start(restarted).await;
    assert_eq!(founders(&third).await, [1, 2, 3]);
    third.raft.apply(vec![third.receiver(1001)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_founder_can_be_replaced_also_the_leader() {
    let cluster = Cluster::new(config(3));
    let old = cluster.start_founders().await;
    let new = [cluster.start(4).await, cluster.start(5).await, cluster.start(6).await];
    let watcher = cluster.start(7).await;
    for (gone, node) in old.into_iter().zip(&new) {
        change(&watcher, FounderChange::replace(gone.addr.clone(), node.addr.clone()))
            .await
            .unwrap();
        // It stays in the cluster, and can still change its own entry.
        WAIT.soon("its change", gone.raft.apply(vec![gone.receiver(1)])).await.unwrap();
        gone.raft.leave(Duration::from_secs(5)).await.unwrap();
        gone.kill();
        watcher
            .raft
            .apply(vec![watcher.receiver(u64::from(node.addr.port()))])
            .await
            .unwrap();
    }
    assert_eq!(founders(&watcher).await, [4, 5, 6]);
    leader(&new, None).await;
    let late = watcher.wait_for_view("four nodes", |view| view.nodes.len() == 4).await;
    assert_eq!(receiver_count(&late), 3);
}

/// The settings of programs stay as they were while founders are replaced, so their restarts must not depend on them.
#[tokio::test(start_paused = true)]
async fn nodes_find_the_cluster_after_all_founders_of_their_settings_were_replaced() {
    let cluster = Cluster::new(config(2));
    let old = cluster.start_founders().await;
    let watcher = cluster.start(3).await;
    let new = [cluster.start(4).await, cluster.start(5).await];
    for (gone, node) in old.into_iter().zip(&new) {
        let replaced = FounderChange::replace(gone.addr.clone(), node.addr.clone());
        change(&new[1], replaced).await.unwrap();
        gone.raft.leave(Duration::from_secs(5)).await.unwrap();
        gone.kill();
    }
    // Every later update includes the current founders.
    new[0].raft.apply(vec![new[0].receiver(1)]).await.unwrap();
    watcher.wait_for_view("the change", |view| receiver_count(view) == 1).await;
    watcher.kill();
    let restarted = cluster.start(3).await;
    assert_eq!(founders(&restarted).await, [4, 5]);
    // A former founder, which still replicates the log, also finds the cluster.
    let first = cluster.start(1).await;
    first.raft.apply(vec![first.receiver(1)]).await.unwrap();
}

/// Its machine is gone, and another one with a new address and an empty disk takes its place.
#[tokio::test(start_paused = true)]
async fn a_founder_that_has_moved_without_its_disk_is_replaced() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes.remove(2).kill();
    let new = cluster.start(4).await;
    change(&new, FounderChange::replace(addr(3), addr(4))).await.unwrap();
    assert_eq!(founders(&nodes[0]).await, [1, 2, 4]);
    nodes.remove(0).kill();
    new.raft.apply(vec![new.receiver(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_done_is_refused_with_the_reason() {
    let cluster = Cluster::new(config(1));
    let node = cluster.start(1).await;
    let refusal = async |wanted| change(&node, wanted).await.unwrap_err().to_string();
    let text = refusal(FounderChange::add(addr(9))).await;
    assert!(text.contains("no node of this cluster answers at 127.0.0.1:9"), "{text}");
    let text = refusal(FounderChange::remove(addr(9))).await;
    assert!(text.contains("is no founder: these are 127.0.0.1:1"), "{text}");
    let text = refusal(FounderChange::remove(addr(1))).await;
    assert!(text.contains("the last founder"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_would_lose_the_quorum_is_refused() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let leading = nodes.remove(leader(&nodes, None).await);
    let (live, dead) = (nodes.remove(0), nodes.remove(0));
    let dead_addr = dead.addr.clone();
    cluster.net.isolate(&dead);
    for wrong in [&live, &leading] {
        let refusal = change(&live, FounderChange::remove(wrong.addr.clone())).await.unwrap_err();
        assert!(matches!(refusal, MembershipError::FoundersNotChanged(_)), "{refusal}");
        let text = refusal.to_string();
        assert!(
            text.contains("1 of the 2 founders after") && text.ends_with(dead_addr.as_str()),
            "{text}"
        );
    }
    WAIT.soon("there is a quorum", live.raft.apply(vec![live.receiver(1)]))
        .await
        .unwrap();
    assert_eq!(founders(&leading).await, [1, 2, 3]);
    change(&live, FounderChange::remove(dead_addr)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_do_not_overwrite_each_other() {
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(10));
    let all = cluster.start_founders().await;
    let new = [cluster.start(4).await, cluster.start(5).await];
    let [one, other] = [0, 1].map(|at| change(&all[at], FounderChange::add(new[at].addr.clone())));
    let (one, other) = tokio::join!(one, other);
    one.and(other).unwrap();
    assert_eq!(founders(&all[leader(&all, None).await]).await, [1, 2, 3, 4, 5]);
    let refusal = change(&all[0], FounderChange::replace(addr(1), addr(2))).await.unwrap_err();
    assert!(refusal.to_string().contains("127.0.0.1:2 is a founder already"), "{refusal}");
}

/// The leader may have logged the change by then. It then needs a vote that the node's own log does not show.
#[tokio::test(start_paused = true)]
async fn a_node_that_crashes_during_its_promotion_runs_raft_again() {
    let cluster = Cluster::new(config(1));
    let (first, second) = (cluster.start(1).await, cluster.start(2).await);
    let leader = first.raft.shared().unwrap();
    let asked = leader.peers.call(second.id(), &second.addr, Request::RunRaft, TIMEOUT).await;
    assert!(matches!(asked, Ok(Response::Done)), "{asked:?}");
    second.kill();
    assert!(!cluster.start(2).await.raft.shared().unwrap().watches());
}

/// Its settings do not name it as a founder, so it returns as a watcher.
#[tokio::test(start_paused = true)]
async fn an_added_founder_that_loses_its_directory_gets_its_vote_back() {
    let cluster = Cluster::new(config(2));
    let all = cluster.start_founders().await;
    let added = cluster.start(3).await;
    change(&all[0], FounderChange::add(addr(3))).await.unwrap();
    added.kill();
    cluster.wipe(3);
    let new = cluster.start(3).await;
    WAIT.until("it votes", || new.raft.shared().unwrap().votes()).await;
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_has_missed_all_replacements_finds_the_new_founders() {
    let cluster = Cluster::new(config(1));
    let (old, new, watcher) =
        (cluster.start(1).await, cluster.start(2).await, cluster.start(3).await);
    cluster.net.isolate(&watcher);
    change(&new, FounderChange::replace(addr(1), addr(2))).await.unwrap();
    old.kill();
    new.wait_for_view("only itself", |view| view.nodes.len() == 1).await;
    cluster.net.heal();
    watcher
        .wait_for_view("the new founder leads", |view| view.leader == Some(new.id()))
        .await;
    new.wait_for_view("the watcher", |view| view.nodes.contains_key(&watcher.id()))
        .await;
    assert_eq!(founders(&watcher).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_from_the_leader_alone_keeps_its_lease() {
    assert_lease_is_forwarded(config(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_is_shorter_than_a_request_is_forwarded_in_time() {
    let mut config = config(3);
    config.times.lease = Duration::from_millis(250);
    config.times.removal_after = Duration::from_secs(1);
    assert_lease_is_forwarded(config).await;
}

async fn assert_lease_is_forwarded(config: RaftConfig) {
    let cluster = Cluster::new(config);
    let all = cluster.start_founders().await;
    let watcher = cluster.start(4).await;
    let leading = &all[leader(&all, None).await];
    cluster.net.disconnect(&watcher, leading);
    let mut view = leading.raft.view();
    let removed = view.wait_for(|view| !view.nodes.contains_key(&watcher.id()));
    assert!(tokio::time::timeout(Duration::from_secs(60), removed).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn founders_that_are_far_apart_agree_with_times_for_that() {
    for seed in 0..10 {
        let mut config = config(3);
        config.seed = seed * 100;
        let round_trip = Duration::from_millis(300);
        config.times = Times::for_round_trip(round_trip);
        let cluster = Cluster::new(config);
        cluster.net.set_round_trip(round_trip);
        let start = Instant::now();
        let nodes = cluster.start_founders().await;
        let late = cluster.start(4).await;
        late.raft.apply(vec![late.receiver(1)]).await.unwrap();
        println!("seed {seed}: the first receiver after {:?}", start.elapsed());
        assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
        let leading = leader(&nodes, None).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(leader(&nodes, None).await, leading, "it stays");
    }
}

/// Otherwise the operator would search in vain for founders that are down.
#[tokio::test(start_paused = true)]
async fn a_watcher_tells_whether_founders_without_a_leader_answer() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(3));
    let all = cluster.start_founders().await;
    let _watcher = cluster.start(4).await;
    let until_logged = async |text: &str| {
        let before = log.lines_with(text).len();
        let wait = Wait::at_most(Duration::from_secs(600)).every(Duration::from_secs(1));
        wait.until(text, || log.lines_with(text).len() != before).await;
    };
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        cluster.net.disconnect(&all[one], &all[other]);
    }
    until_logged("although most founders answer").await;
    all.into_iter().for_each(Node::kill);
    until_logged("until a majority of the founders runs again").await;
}
