//! Nodes whose leases expire, and nodes that leave.

use std::time::Duration;

use dchan_core::{Change, Membership, MembershipError, NodeEntry};
use tokio::time::Instant;
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, Node, config, leader, receiver_count},
};

#[tokio::test(start_paused = true)]
async fn a_learner_whose_lease_expires_is_removed_and_registers_again() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let learner = cluster.start(4).await;
    remove_and_reconnect(&cluster, &nodes, &learner).await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_whose_lease_expires_is_removed_and_registers_again() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let leading = leader(&nodes, None).await;
    let founder = nodes.remove((leading + 1) % 3);
    remove_and_reconnect(&cluster, &nodes, &founder).await;
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_removed_and_registers_again() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let leading = leader(&nodes, None).await;
    let old = nodes.remove(leading);
    remove_and_reconnect(&cluster, &nodes, &old).await;
}

async fn remove_and_reconnect(cluster: &Cluster, others: &[Node], node: &Node) {
    let before = others[0].view().nodes[&node.id()].clone();
    let tags = [("role".to_owned(), "gpu".to_owned())].into_iter().collect();
    let tagged = Change::Node { id: node.id(), entry: NodeEntry { tags, ..before.clone() } };
    node.raft.apply(vec![tagged, node.receiver(1)]).await.unwrap();
    cluster.net.isolate(node);
    let isolated = Instant::now();
    let id = node.id();
    let view = others[0]
        .wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
        .await;
    let took = isolated.elapsed();
    println!("removed after {took:?}");
    assert!(took > Duration::from_secs(8) && took < Duration::from_secs(16), "{took:?}");
    assert_eq!(receiver_count(&view), 0);
    cluster.net.heal();
    for other in others {
        let is_back = |view: &dchan_core::View| {
            view.nodes.get(&id).is_some_and(|entry| {
                assert!(entry.has_tag("role", "gpu"), "it has its latest tags at any time");
                entry.incarnation > before.incarnation && entry.boot == before.boot
            })
        };
        other.wait_for_view("the node registered again", is_back).await;
    }
    // The node works as before.
    node.raft.apply(vec![node.receiver(1)]).await.unwrap();
    others[0].wait_for_view("its receiver", |view| receiver_count(view) == 1).await;
    // A leader that was isolated must not remove the others, whose renewals it missed.
    pause().await;
    let view = others[0].view();
    for other in others {
        let incarnation = view.nodes.get(&other.id()).map(|entry| entry.incarnation);
        assert_eq!(incarnation, Some(other.me.incarnation), "{}", other.addr);
    }
}

/// No leader had a quorum during that time, so no renewal was missed.
#[tokio::test(start_paused = true)]
async fn no_lease_expires_while_all_nodes_are_disconnected() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes.push(cluster.start(4).await);
    let before = nodes[3].wait_for_view("all", |view| view.nodes.len() == 4).await;
    nodes.iter().for_each(|node| cluster.net.isolate(node));
    tokio::time::sleep(Duration::from_secs(60)).await;
    cluster.net.heal();
    tokio::time::sleep(Duration::from_secs(15)).await;
    leader(&nodes, None).await;
    for node in &nodes {
        assert_eq!(node.view().nodes, before.nodes, "{}", node.addr);
    }
}

/// A leader that loses its quorum must not leave behind a removal that the next one commits.
#[tokio::test(start_paused = true)]
async fn a_reconnected_node_stays_though_the_last_leader_was_about_to_remove_it() {
    let mut stayed = 0;
    // The lease expires at one of these times.
    for tenths in 88..106 {
        let cluster = Cluster::new(config(3));
        let mut nodes = cluster.start_founders().await;
        let leading = leader(&nodes, None).await;
        let old = nodes.remove(leading);
        let node = cluster.start(4).await;
        cluster.net.isolate(&node);
        tokio::time::sleep(Duration::from_millis(tenths * 100)).await;
        if !nodes[0].view().nodes.contains_key(&node.id()) {
            break;
        }
        cluster.net.isolate(&old);
        leader(&nodes, Some(old.id())).await;
        cluster.net.heal();
        pause().await;
        let incarnation = nodes[0].view().nodes.get(&node.id()).map(|entry| entry.incarnation);
        assert_eq!(incarnation, Some(node.me.incarnation), "after {tenths} tenths of a second");
        stayed += 1;
    }
    assert!(stayed > 0);
}

#[tokio::test(start_paused = true)]
async fn the_other_nodes_stay_when_a_leader_fails() {
    for seed in 0..20 {
        let mut config = config(3);
        config.seed = seed;
        let cluster = Cluster::new(config);
        let mut nodes = cluster.start_founders().await;
        let leading = leader(&nodes, None).await;
        let others = nodes[0].view().nodes.clone();
        let old = nodes.remove(leading);
        let id = old.id();
        old.kill();
        let view = nodes[0]
            .wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
            .await;
        assert_eq!(view.nodes, others.without(&id), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_renews_its_lease_stays() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let learner = cluster.start(4).await;
    let before = nodes[0].view();
    tokio::time::sleep(Duration::from_secs(60)).await;
    let after = learner.view();
    assert_eq!((&after.nodes, after.version), (&before.nodes, before.version));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_removed_and_all_its_tasks_end() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    pause().await;
    let before = tasks();
    let learner = cluster.start(4).await;
    assert!(tasks() > before);
    learner.raft.leave(Duration::from_secs(5)).await.unwrap();
    let id = learner.id();
    nodes[0]
        .wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
        .await;
    learner.raft.leave(Duration::from_secs(5)).await.unwrap();
    let after = learner.raft.apply(vec![learner.receiver(1)]).await;
    assert!(matches!(after, Err(MembershipError::Stopped)));
    learner.kill();
    pause().await;
    assert!(tasks() <= before, "{} tasks, {before} before", tasks());
}

/// Waits long enough for a leader to make a wrong change, if it is going to.
async fn pause() {
    tokio::time::sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_needs_no_other_node_to_finish_leaving() {
    let cluster = Cluster::new(config(1));
    let founder = cluster.start(1).await;
    let learner = cluster.start(4).await;
    cluster.net.set_round_trip(Duration::from_millis(50));
    let id = founder.id();
    let leaving = learner.raft.clone();
    let leaving = tokio::spawn(async move { leaving.leave(Duration::from_secs(5)).await });
    // An operator may stop the leader as soon as its view has no other node.
    founder
        .wait_for_view("only the leader", |view| view.nodes.keys().eq([&id]))
        .await;
    founder.raft.leave(Duration::from_secs(5)).await.unwrap();
    founder.kill();
    leaving.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_leaves_transfers_its_leadership() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let old = nodes.remove(leader(&nodes, None).await);
    let start = Instant::now();
    old.raft.leave(Duration::from_secs(10)).await.unwrap();
    println!("the leader left after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    leader(&nodes, Some(old.id())).await;
    nodes[0].wait_for_view("the node removed", |view| view.nodes.len() == 2).await;
    // The old leader is still a voter, and can be restarted.
    let port = old.addr.port();
    old.kill();
    let back = cluster.start(port).await;
    back.wait_for_view("all three", |view| view.nodes.len() == 3).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_works_without_a_quorum() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let last = nodes.pop().unwrap();
    nodes.into_iter().for_each(Node::kill);
    pause().await;
    let start = Instant::now();
    // No quorum can remove the node, and it does not wait for one.
    last.raft.leave(Duration::from_secs(9)).await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    last.kill();
    pause().await;
    let left = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    assert_eq!(left, 0, "all tasks have ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_left_releases_its_data_directory() {
    let mut config = config(1);
    config.writes = crate::Writes::Thread;
    let cluster = Cluster::new(config);
    for incarnation in 1..5 {
        let node = cluster.start(1).await;
        assert_eq!(node.me.incarnation.0, incarnation);
        node.raft.leave(Duration::from_secs(5)).await.unwrap();
        node.kill();
    }
    let last = cluster.start(1).await;
    last.raft.leave(Duration::from_secs(5)).await.unwrap();
    last.kill();
    crate::DataDir::open(cluster.path(1)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaving_works_before_there_is_a_cluster() {
    let cluster = Cluster::new(config(3));
    let node = cluster.spawn(1).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    node.raft.leave(Duration::from_secs(1)).await.unwrap();
    assert!(matches!(node.started.await.unwrap(), Err(MembershipError::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_without_its_data_is_replaced_before_its_lease_expires() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let old = cluster.start(4).await;
    let id = old.id();
    old.kill();
    cluster.wipe(4);
    let start = Instant::now();
    let new = cluster.start(4).await;
    assert_ne!(new.id(), id);
    nodes[0]
        .wait_for_view("the old node removed", |view| !view.nodes.contains_key(&id))
        .await;
    println!("the old node was removed after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    assert!(nodes[0].view().nodes.contains_key(&new.id()));
}

/// Replicas behind one name advertise the same address.
#[tokio::test(start_paused = true)]
async fn a_slow_node_stays_though_another_one_has_its_address() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    cluster.net.advertise(5, 4);
    let nodes = [cluster.start(4).await, cluster.start(5).await];
    let all = founders[0].wait_for_view("all nodes", |view| view.nodes.len() == 5).await;
    for slow in &nodes {
        // Both renew their leases once more.
        pause().await;
        cluster.net.isolate(slow);
        tokio::time::sleep(Duration::from_secs(6)).await;
        cluster.net.heal();
        pause().await;
        assert_eq!(founders[0].view().nodes, all.nodes, "{}", slow.addr);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_founder_keeps_its_vote_though_another_node_has_its_address() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let slow = &founders[(leader(&founders, None).await + 1) % 3];
    let voters = slow.raft.shared().unwrap().voters();
    cluster.net.advertise(4, slow.addr.port());
    let _guest = cluster.start(4).await;
    // The founder renews its lease once more.
    pause().await;
    cluster.net.isolate(slow);
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster.net.heal();
    pause().await;
    assert_eq!(slow.raft.shared().unwrap().voters(), voters);
}

/// Each break is shorter than an election may take.
#[tokio::test(start_paused = true)]
async fn short_breaks_are_not_reported_as_a_lost_quorum() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let mut config = config(3);
    config.times.removal_after = Duration::from_secs(60);
    config.times.lease = Duration::from_secs(15);
    let cluster = Cluster::new(config);
    let _founders = cluster.start_founders().await;
    let learner = cluster.start(4).await;
    for _ in 0..40 {
        cluster.net.isolate(&learner);
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.net.heal();
        tokio::time::sleep(Duration::from_secs(4)).await;
    }
    assert_eq!(log.lines_with("no leader with a majority"), [""; 0]);
}
