//! How founders form a cluster, and how other nodes join it.

use std::time::Duration;

use dchan_core::{Addr, Membership};
use tokio::time::Instant;
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{self, Cluster, Node, WAIT, addr, config, leader, receiver_count},
};

#[tokio::test(start_paused = true)]
async fn three_founders_form_a_cluster() {
    let cluster = Cluster::new(config(3));
    let start = Instant::now();
    let nodes = cluster.start_founders().await;
    leader(&nodes, None).await;
    let took = start.elapsed();
    println!("a cold cluster of three was up after {took:?}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    let first = nodes[0].view();
    assert!(nodes.iter().all(|node| node.view().cluster == first.cluster));
    let addrs: Vec<Addr> = first.nodes.values().map(|node| node.addr.clone()).collect();
    assert!((1..=3).all(|port| addrs.contains(&addr(port))));
}

#[tokio::test(start_paused = true)]
async fn a_single_founder_forms_a_cluster() {
    let cluster = Cluster::new(config(1));
    let nodes = cluster.start_founders().await;
    nodes[0].raft.apply(vec![nodes[0].receiver(1)]).await.unwrap();
    assert_eq!(receiver_count(&nodes[0].view()), 1);
}

/// A single voter is its own majority, and gets no acknowledgements.
#[tokio::test(start_paused = true)]
async fn a_single_founder_logs_no_warning() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(1));
    let founder = cluster.start(1).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    founder.raft.leave(Duration::from_secs(9)).await.unwrap();
    assert_eq!(log.text(), "");
}

#[tokio::test(start_paused = true)]
async fn no_cluster_is_formed_before_all_founders_run() {
    let cluster = Cluster::new(config(3));
    let (mut a, mut b) = (cluster.spawn(1).await, cluster.spawn(2).await);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(a.view().cluster.is_none() && b.view().cluster.is_none());
    assert!(!a.started.is_finished() && !b.started.is_finished());
    let last = Instant::now();
    let mut c = cluster.spawn(3).await;
    for node in [&mut a, &mut b, &mut c] {
        node.wait_until_started().await;
    }
    println!("the cluster was formed {:?} after the last founder started", last.elapsed());
    assert!(last.elapsed() < Duration::from_secs(2));
    c.wait_for_view("three nodes", |view| view.nodes.len() == 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_with_another_list_of_founders_gives_up_and_the_others_wait() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(3));
    let (mut a, mut b) = (cluster.spawn(1).await, cluster.spawn(2).await);
    let mut other = cluster.config.clone();
    other.founders = vec![addr(1), addr(3)];
    let mut misconfigured = Node::spawn(&cluster.net, 3, &cluster.path(3), other).await;
    let refused = WAIT.soon("a refusal", &mut misconfigured.started).await.unwrap();
    let text = refused.unwrap_err().to_string();
    let both = "[127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3] there, [127.0.0.1:1, 127.0.0.1:3] here";
    assert!(text.contains(both), "{text}");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!a.started.is_finished() && !b.started.is_finished());
    let text = log.text();
    assert!(text.contains("waits for a founder to be started with other settings"), "{text}");
    misconfigured.kill();
    let mut corrected = cluster.spawn(3).await;
    for node in [&mut a, &mut b, &mut corrected] {
        node.wait_until_started().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_cluster_is_the_same_cluster() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    let before = nodes[0].view();
    nodes[0].raft.apply(vec![nodes[0].receiver(1)]).await.unwrap();
    let (first, second) = (nodes[0].id(), nodes[1].id());
    nodes.into_iter().for_each(net::Node::kill);
    // Unlike the first start, this one needs only a majority.
    let (mut a, mut b) = (cluster.spawn(1).await, cluster.spawn(2).await);
    assert_eq!(a.view().cluster, before.cluster, "known before any other node is asked");
    a.wait_until_started().await;
    b.wait_until_started().await;
    let after = b
        .wait_for_view("the new process of the first node", |view| {
            view.nodes.get(&first).is_some_and(|n| n.boot == a.me.boot)
        })
        .await;
    assert_eq!(after.cluster, before.cluster);
    assert_eq!((a.id(), b.id()), (first, second));
    assert!(after.nodes[&first].incarnation > before.nodes[&first].incarnation);
    assert_eq!(receiver_count(&after), 0, "the receivers of the old process are removed");
}

#[tokio::test(start_paused = true)]
async fn restarted_founders_are_back_soon_after_the_lease_has_ended() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    for round in 0..10 {
        nodes.into_iter().for_each(net::Node::kill);
        let start = Instant::now();
        nodes = cluster.start_founders().await;
        let took = start.elapsed();
        assert!(took < Duration::from_secs(1), "{took:?} in round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_nodes_join_through_any_founder_and_do_not_vote() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    for port in [4, 5] {
        nodes.push(cluster.start(port).await);
    }
    for node in &nodes {
        node.wait_for_view("five nodes", |view| view.nodes.len() == 5).await;
    }
    // A node can join while a founder is down.
    nodes.remove(0).kill();
    let late = cluster.start(6).await;
    assert_eq!(late.view().cluster, nodes[0].view().cluster);
    // If nodes 4 and 5 had votes, the two remaining founders would be no quorum.
    nodes.retain(|node| node.addr < addr(4));
    let node = &nodes[0];
    node.raft.apply(vec![node.receiver(1)]).await.unwrap();
}

/// The old leader does not know that it was replaced, and the new node knows no other.
#[tokio::test(start_paused = true)]
async fn a_node_can_join_though_it_first_asks_a_leader_without_a_quorum() {
    let cluster = Cluster::new(config(3));
    let nodes = cluster.start_founders().await;
    // The founder that a new node asks first.
    let first = 1;
    while leader(&nodes, None).await != first {
        let leading = &nodes[leader(&nodes, None).await];
        cluster.net.isolate(leading);
        leader(&nodes, Some(leading.id())).await;
        cluster.net.heal();
    }
    cluster.net.disconnect(&nodes[first], &nodes[0]);
    cluster.net.disconnect(&nodes[first], &nodes[2]);
    leader(&nodes, Some(nodes[first].id())).await;
    let late = cluster.start_learner(4).await;
    nodes[0]
        .wait_for_view("the new node", |view| view.nodes.contains_key(&late.id()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_late_gets_a_snapshot() {
    let mut config = config(3);
    config.limits.log_entries = 20;
    config.limits.kept_entries = 5;
    config.limits.snapshot_chunk = 1024;
    let cluster = Cluster::new(config);
    let nodes = cluster.start_founders().await;
    for counter in 0..200 {
        let node = &nodes[counter as usize % 3];
        node.raft.apply(vec![node.receiver(counter)]).await.unwrap();
    }
    let late = cluster.start_learner(4).await;
    let view = late.wait_for_view("everything", |view| receiver_count(view) == 200).await;
    assert_eq!(view.nodes.len(), 4);
    assert!(cluster.path(4).join("snapshot").exists());
    // The received snapshot is on disk.
    late.kill();
    let again = cluster.start_learner(4).await;
    again.wait_for_view("everything", |view| receiver_count(view) == 200).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_can_join_though_its_first_snapshot_takes_longer_than_a_lease() {
    let mut config = config(3);
    config.limits.log_entries = 20;
    config.limits.kept_entries = 5;
    config.limits.snapshot_chunk = 1024;
    config.times.removal_after = Duration::from_secs(3);
    config.times.lease = Duration::from_millis(700);
    let cluster = Cluster::new(config);
    let nodes = cluster.start_founders().await;
    for call in 0..30 {
        let some = (0..100).map(|one| nodes[0].receiver(call * 100 + one)).collect();
        nodes[0].raft.apply(some).await.unwrap();
    }
    cluster.net.set_round_trip(Duration::from_millis(90));
    let start = Instant::now();
    let late = cluster.start_learner(4).await;
    println!("the node had joined after {:?}", start.elapsed());
    assert!(start.elapsed() > cluster.config.times.removal_after, "{:?}", start.elapsed());
    assert_eq!(late.me.incarnation, late.view().nodes[&late.id()].incarnation);
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_lost_its_data_directory_is_replaced() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let old = nodes[2].id();
    nodes.pop().unwrap().kill();
    cluster.wipe(3);
    let new = cluster.start(3).await;
    assert_ne!(new.id(), old);
    new.wait_for_view("the old node removed", |view| !view.nodes.contains_key(&old))
        .await;
    assert_eq!(new.view().cluster, nodes[0].view().cluster);
    // With another founder down, a change needs the vote of the new one.
    nodes.pop().unwrap().kill();
    new.raft.apply(vec![new.receiver(1)]).await.unwrap();
    nodes[0].wait_for_view("its receiver", |view| receiver_count(view) == 1).await;
}

/// A program that is started in the container of a founder may have the settings of the founder, but not its directory.
#[tokio::test(start_paused = true)]
async fn a_founder_that_runs_keeps_its_vote_though_another_node_has_its_address() {
    let cluster = Cluster::new(config(2));
    let nodes = cluster.start_founders().await;
    for founder in &nodes {
        let voters = founder.raft.shared().unwrap().voters();
        cluster.net.advertise(3, founder.addr.port());
        let guest = cluster.start(3).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(founder.raft.shared().unwrap().voters(), voters);
        guest.kill();
        cluster.wipe(3);
    }
    nodes[0].raft.apply(vec![nodes[0].receiver(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lost_founder_is_replaced_though_other_nodes_have_the_address_of_one_that_runs() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    for port in 4..9 {
        cluster.net.advertise(port, 1);
        nodes.push(cluster.start(port).await);
    }
    nodes.remove(2).kill();
    cluster.wipe(3);
    let new = cluster.start(3).await;
    let has_vote =
        || nodes[0].raft.shared().unwrap().voters().iter().any(|(id, _)| *id == new.id());
    WAIT.until("the new node gets the vote", has_vote).await;
}
