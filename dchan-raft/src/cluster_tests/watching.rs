//! Nodes that watch the membership view, and have no log.

use std::{collections::HashSet, time::Duration};

use dchan_core::{Boot, Change, LinkState, Membership, Version};
use dchan_test_support::left_out_for_few_files;
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, Node, WAIT, config, leader, receiver_count},
};

/// How many nodes Raft replicates to, the leader included.
fn replicated(leader: &Node) -> usize {
    let metrics = leader.raft.shared().unwrap().raft.get().unwrap().metrics();
    metrics.borrow_watched().membership_config.membership().nodes().count()
}

/// The founder that tells a node of changes.
fn source<'a>(node: &Node, founders: &'a [Node]) -> &'a Node {
    let source = node.raft.shared().unwrap().state.watching.source.lock().unwrap();
    founders.iter().find(|founder| founder.id() == source).expect("a founder")
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_and_goes_is_two_changes() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let shared = founders[leader(&founders, None).await].raft.shared().unwrap();
    let last_entry = || shared.metrics().unwrap().last_log_index.unwrap();
    let before = last_entry();
    let node = cluster.start(4).await;
    assert_eq!(replicated(&founders[0]), 3);
    node.raft.leave(Duration::from_secs(5)).await.unwrap();
    assert_eq!(last_entry() - before, 2, "log entries");
}

/// First the leader tells them of changes, and later another founder.
#[tokio::test(start_paused = true)]
async fn watchers_soon_see_the_changes_of_others() {
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(1));
    let founders = cluster.start_founders().await;
    let nodes = [cluster.start(4).await, cluster.start(5).await];
    let leading = leader(&founders, None).await;
    for (counter, leads) in [(0, true), (1, false)] {
        assert!(
            nodes
                .iter()
                .all(|node| (source(node, &founders).id() == founders[leading].id()) == leads)
        );
        let start = Instant::now();
        nodes[0].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
        let own = start.elapsed();
        nodes[1]
            .wait_for_view("the receiver", |view| receiver_count(view) > counter as usize)
            .await;
        println!("a change took {own:?}, and {:?} until another node saw it", start.elapsed());
        // Followers learn with the next heartbeat what is committed.
        assert!(own < Duration::from_millis(20) && start.elapsed() < Duration::from_millis(150));
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_series_of_changes_reaches_many_watchers_in_few_updates() {
    let cluster = Cluster::new(config(1));
    let founder = cluster.start(1).await;
    let watchers = join_all((2..42).map(|port| cluster.start(port))).await;

    let before = cluster.net.sent_by(&founder);
    for counter in 0..200 {
        founder.raft.apply(vec![founder.receiver(counter)]).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
    for watcher in &watchers {
        watcher.wait_for_view("all receivers", |view| receiver_count(view) == 200).await;
    }

    // One update for each change and watcher would make 8,000.
    let updates = cluster.net.sent_by(&founder) - before;
    assert!(updates < 2500, "{updates} updates");
}

#[tokio::test(start_paused = true)]
async fn a_refresh_overtakes_the_batch_and_serves_many_callers() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let watcher = cluster.start(4).await;
    let leading = leader(&founders, None).await;
    let leader = &founders[leading];
    let follower = &founders[(leading + 1) % 3];

    let version = leader.raft.apply(vec![leader.receiver(1)]).await.unwrap();
    assert_eq!(receiver_count(&watcher.view()), 0);

    let before = cluster.net.sent_by(&watcher);
    let answers = join_all((0..100).map(|_| watcher.raft.refresh_view())).await;
    assert_eq!(answers, [Some(version); 100]);
    assert_eq!(receiver_count(&watcher.view()), 1);
    assert!(cluster.net.sent_by(&watcher) - before < 10);

    assert_eq!(follower.raft.refresh_view().await, Some(version));
    assert_eq!(leader.raft.refresh_view().await, None);
    cluster.net.isolate(&watcher);
    assert_eq!(watcher.raft.refresh_view().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_new_watcher_does_not_wait_for_a_follower_that_hangs() {
    for offset in [1, 2] {
        let cluster = Cluster::new(config(3));
        let founders = cluster.start_founders().await;
        let follower = (leader(&founders, None).await + offset) % 3;
        cluster.net.isolate(&founders[follower]);

        let start = Instant::now();
        cluster.start(4).await;
        assert!(start.elapsed() < Duration::from_millis(500), "{:?}", start.elapsed());
    }
}

/// Which founder a node asks next depends on the addresses, so each of them must have its turn as the leader.
#[tokio::test(start_paused = true)]
async fn a_new_watcher_waits_only_once_for_a_leader_that_hangs() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let limit = config(3).times.request.mul_f64(1.5);

    let mut have_led = HashSet::new();
    let mut ports = 4..40;
    while have_led.len() < founders.len() {
        let leading = leader(&founders, None).await;
        have_led.insert(leading);
        cluster.net.isolate(&founders[leading]);

        let start = Instant::now();
        cluster.start(ports.next().expect("each founder leads once")).await.kill();
        assert!(start.elapsed() < limit, "{:?} without founder {leading}", start.elapsed());

        cluster.net.heal();
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_goes_on_with_another_founder() {
    let cluster = Cluster::new(config(3));
    let mut founders = cluster.start_founders().await;
    let node = cluster.start(4).await;
    sleep(Duration::from_secs(3)).await;
    let old = source(&node, &founders).id();
    let at = founders.iter().position(|founder| founder.id() == old).unwrap();
    // The source is cut off from the others, and this node is not.
    cluster.net.disconnect(&founders[at], &founders[(at + 1) % 3]);
    cluster.net.disconnect(&founders[at], &founders[(at + 2) % 3]);
    let other = &founders[(at + 1) % 3];
    other.raft.apply(vec![other.receiver(1)]).await.unwrap();
    let start = Instant::now();
    node.wait_for_view("the receiver", |view| receiver_count(view) == 1).await;
    println!("the node has found another source after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    cluster.net.heal();
    sleep(Duration::from_secs(3)).await;
    let gone = source(&node, &founders).id();
    let gone = founders.remove(founders.iter().position(|founder| founder.id() == gone).unwrap());
    gone.kill();
    let other = &founders[0];
    other.raft.apply(vec![other.receiver(2)]).await.unwrap();
    node.wait_for_view("the second receiver", |view| receiver_count(view) == 2)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_watcher_leaves_a_founder_that_is_silent_or_restarted_before_its_view_lags() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let node = cluster.start(4).await;
    let link =
        |boot, alive| LinkState { boot: Boot(boot), alive, version: Version(0), round_trip: None };
    for lost in [link(1, false), link(2, true)] {
        node.links
            .send_replace(founders.iter().map(|founder| (founder.id(), link(1, true))).collect());
        sleep(Duration::from_secs(3)).await;
        let old = source(&node, &founders).id();
        node.links.send_modify(|links| _ = links.insert(old, lost));
        sleep(Duration::from_millis(50)).await;
        assert_ne!(source(&node, &founders).id(), old);
    }
}

/// As after the founders were started from older files.
#[tokio::test(start_paused = true)]
async fn a_watcher_adds_no_changes_to_a_version_that_the_founders_have_lost() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let node = cluster.start(4).await;
    let link = |alive| LinkState { boot: Boot(1), alive, version: Version(0), round_trip: None };
    node.links
        .send_replace(founders.iter().map(|founder| (founder.id(), link(true))).collect());
    // By then, a follower is the source.
    sleep(Duration::from_secs(3)).await;

    // The watcher gets a change that no founder has, and then loses its source.
    let shared = node.raft.shared().unwrap();
    let old = source(&node, &founders).id();
    let before = node.view();
    let lost = crate::network::ViewUpdate {
        leader: before.leader,
        term: shared.term(),
        voters: Vec::new(),
        whole: None,
        after: before.version,
        changes: vec![crate::types::encode(&vec![founders[0].receiver(99)]).unwrap()],
    };
    crate::views::on_changed(&shared, old, &lost);
    assert_eq!(receiver_count(&node.view()), 1);
    node.links.send_modify(|links| _ = links.insert(old, link(false)));
    WAIT.until("it has another source", || source(&node, &founders).id() != old)
        .await;

    founders[0].raft.apply(vec![founders[0].receiver(1)]).await.unwrap();
    let last = founders[0].raft.apply(vec![founders[0].receiver(2)]).await.unwrap();
    let view = node.wait_for_view("the last change", |view| view.version >= last).await;
    let expected = founders[0].wait_for_view("as much", |view| view.version >= last).await;
    assert_eq!(view.receivers, expected.receivers);
}

#[tokio::test(start_paused = true)]
async fn a_large_view_arrives_in_parts_while_it_changes() {
    let mut config = config(3);
    config.limits.snapshot_chunk = 1024;
    config.limits.log_entries = 20;
    config.limits.kept_entries = 5;
    let cluster = Cluster::new(config);
    let founders = cluster.start_founders().await;
    for call in 0..10 {
        let some = (0..100).map(|one| founders[0].receiver(call * 100 + one)).collect();
        founders[0].raft.apply(some).await.unwrap();
    }
    cluster.net.set_round_trip(Duration::from_millis(5));
    let changes = async {
        for counter in 1000..1050 {
            founders[1].raft.apply(vec![founders[1].receiver(counter)]).await.unwrap();
        }
    };
    let (node, ()) = tokio::join!(cluster.start(4), changes);
    let view = node.wait_for_view("everything", |view| receiver_count(view) == 1050).await;
    assert_eq!(view.receivers, founders[0].view().receivers);
    assert!(view.is_sound());
}

/// The logs that dchan 0.2 and earlier have written have each node as a learner.
#[tokio::test(start_paused = true)]
async fn a_former_learner_leaves_raft_and_stays_in_the_cluster() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let learner = cluster.start_learner(4).await;
    assert_eq!(replicated(&founders[0]), 4);
    learner.kill();

    let new = cluster.start(4).await;
    WAIT.until("Raft no longer replicates to it", || replicated(&founders[0]) <= 3)
        .await;
    new.raft.apply(vec![new.receiver(1)]).await.unwrap();
    founders[0]
        .wait_for_view("its receiver", |view| receiver_count(view) == 1)
        .await;
}

/// Nodes come, go, fail and are cut off, and so are founders. In the end, all have the same view.
#[tokio::test(start_paused = true)]
async fn all_views_converge_after_any_faults() {
    for seed in 0..15 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut config = config(3);
        config.seed = seed;
        let cluster = Cluster::new(config);
        cluster.net.set_round_trip(Duration::from_millis(rng.u64(0..30)));
        let founders = cluster.start_founders().await;
        let mut nodes: Vec<Node> = join_all((4..12).map(|port| cluster.start(port))).await;
        let mut next = 12;
        for counter in 0..40 {
            match rng.u32(..8) {
                0 => cluster.net.isolate(&founders[rng.usize(..3)]),
                1 => cluster.net.isolate(&nodes[rng.usize(..nodes.len())]),
                2 => cluster
                    .net
                    .disconnect(&founders[rng.usize(..3)], &nodes[rng.usize(..nodes.len())]),
                3 => cluster.net.heal(),
                4 if nodes.len() > 4 => nodes.swap_remove(rng.usize(..nodes.len())).kill(),
                5 => {
                    nodes.push(cluster.spawn(next).await);
                    next += 1;
                }
                _ => {
                    let node = &nodes[rng.usize(..nodes.len())];
                    let change = vec![node.receiver(counter)];
                    let raft = node.raft.clone();
                    // It may wait for the end of a fault, and its node may be killed meanwhile.
                    tokio::spawn(async move { raft.apply(change).await });
                }
            }
            sleep(Duration::from_millis(rng.u64(..1500))).await;
        }
        cluster.net.heal();
        let is_complete = |view: &dchan_core::View| {
            let alive = |id| nodes.iter().chain(&founders).any(|node| node.id() == id);
            view.nodes.len() == nodes.len() + 3 && view.nodes.keys().all(|id| alive(*id))
        };
        founders[0].wait_for_view("all that run", is_complete).await;
        let last = founders[0].raft.apply(vec![founders[0].receiver(1000)]).await.unwrap();
        for node in nodes.iter().chain(&founders) {
            let view = node.wait_for_view("the last change", |view| view.version >= last).await;
            let now = founders[0].wait_for_view("as much", |now| now.version >= view.version).await;
            if now.version == view.version {
                assert_eq!(
                    (&view.nodes, &view.receivers),
                    (&now.nodes, &now.receivers),
                    "seed {seed}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_nodes_start_and_leave_at_once_without_a_warning() {
    if left_out_for_few_files() {
        return;
    }

    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(1));
    let founders = cluster.start_founders().await;
    let start = Instant::now();
    let nodes = start_many(&cluster, 200).await;
    println!("200 nodes have started after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    join_all(nodes.iter().map(|node| node.raft.leave(Duration::from_secs(9)))).await;
    founders[0].wait_for_view("only founders", |view| view.nodes.len() == 3).await;
    assert_eq!(log.text(), "");
}

/// Starts so many nodes at once, and waits until each sees all of them and three founders.
async fn start_many(cluster: &Cluster, count: u16) -> Vec<Node> {
    let mut nodes = join_all((4..4 + count).map(|port| cluster.spawn(port))).await;
    join_all(nodes.iter_mut().map(Node::wait_until_started)).await;
    for node in &nodes {
        node.wait_for_view("all nodes", |view| view.nodes.len() == usize::from(count) + 3)
            .await;
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn the_leader_works_for_changes_and_not_for_nodes() {
    if left_out_for_few_files() {
        return;
    }

    let mut requests = Vec::new();
    for count in [10, 100] {
        let cluster = Cluster::new(config(3));
        let founders = cluster.start_founders().await;
        let nodes = start_many(&cluster, count).await;
        // By then, others tell the nodes of changes.
        sleep(Duration::from_secs(5)).await;
        let leading = &founders[leader(&founders, None).await];
        let before = cluster.net.sent_by(leading);
        for counter in 0..100 {
            nodes[0].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        requests.push(cluster.net.sent_by(leading) - before);
    }
    println!("for 100 changes with 10 and 100 nodes, the leader has sent {requests:?} requests");
    assert!(requests[1] < requests[0] + 100, "{requests:?}");
}

/// `DCHAN_NODES=1000` has a thousand nodes.
#[tokio::test(start_paused = true)]
async fn many_nodes_survive_restarts_of_all_founders_and_partitions() {
    if left_out_for_few_files() {
        return;
    }

    let count = std::env::var("DCHAN_NODES").map_or(100, |count| count.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(1);
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(2));
    let mut founders = cluster.start_founders().await;
    let mut nodes = start_many(&cluster, count).await;
    for turn in 0..3 {
        let founder = founders.remove(0);
        let port = founder.addr.port();
        founder.raft.leave(Duration::from_secs(5)).await.unwrap();
        founder.kill();
        founders.push(cluster.start(port).await);
        // Some nodes are cut off for longer than a lease, and others are replaced.
        rng.shuffle(&mut nodes);
        nodes[..usize::from(count) / 10]
            .iter()
            .for_each(|node| cluster.net.isolate(node));
        for _ in 0..count / 20 {
            nodes.pop().unwrap().kill();
        }
        sleep(Duration::from_secs(15)).await;
        cluster.net.heal();
        let next = 10_000 + turn * 1000;
        let more = join_all((next..next + count / 20).map(|port| cluster.start(port))).await;
        nodes.extend(more);
    }
    let all = usize::from(count) + 3;
    founders[0].wait_for_view("all that run", |view| view.nodes.len() == all).await;
    let last = founders[0].raft.apply(vec![founders[0].receiver(1)]).await.unwrap();
    for node in &nodes {
        let view = node.wait_for_view("the last change", |view| view.version >= last).await;
        assert_eq!((view.nodes.len(), receiver_count(&view)), (all, 1));
    }
}

/// It must not remove or replace what it does not own, as a learner.
#[tokio::test(start_paused = true)]
async fn only_the_source_can_change_the_view_of_a_watcher() {
    let cluster = Cluster::new(config(3));
    let _founders = cluster.start_founders().await;
    let node = cluster.start(4).await;
    let before = node.view();
    let gone = Change::NodeGone { id: node.id(), incarnation: node.me.incarnation };
    let update = crate::network::ViewUpdate {
        leader: None,
        term: 99,
        voters: Vec::new(),
        whole: None,
        after: before.version,
        changes: vec![crate::types::encode(&vec![gone]).unwrap()],
    };
    let request = crate::network::Request::ViewChanged(update);
    let envelope = crate::network::Envelope { cluster: before.cluster, request };
    cluster
        .net
        .send_raw(&node, envelope.encode().unwrap().into())
        .await
        .expect("a response");
    assert_eq!(node.view(), before);
}

#[tokio::test(start_paused = true)]
async fn time_without_an_answer_does_not_show_that_a_watcher_is_ahead() {
    let cluster = Cluster::new(config(1));
    let _founder = cluster.start(1).await;
    let node = cluster.start(2).await;

    // This ends the renewals, so that only the test reports answers.
    let shared = node.raft.shared().unwrap();
    shared.tasks.leaving.cancel();

    shared.set_ahead(true);
    sleep(shared.config.times.removal_after).await;
    assert_eq!(shared.ahead_fault(), None);

    shared.set_ahead(true);
    assert!(shared.ahead_fault().is_some());
}
