//! Clusters whose nodes all leave.

use std::{thread, time::Duration};

use dchan_core::{Membership, MembershipError};
use futures::future::join_all;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, Node, config, leader},
};

/// The time for leaving when a node is shut down within 10 s.
const WITHIN: Duration = Duration::from_secs(9);

/// Lets a node leave, and then ends it. Returns how long it took to leave.
async fn stop(node: Node) -> Duration {
    let start = Instant::now();
    let left = node.raft.leave(WITHIN).await;
    assert!(left.is_ok(), "{}: {left:?} after {:?}", node.addr, start.elapsed());
    node.kill();
    start.elapsed()
}

/// Starts so many founders and learners.
async fn start_nodes(seed: u64, founders: u16, learners: u16) -> Vec<Node> {
    let mut config = config(founders);
    config.seed = seed;
    let cluster = Cluster::new(config);
    cluster.net.set_round_trip(Duration::from_millis(seed % 5));
    let mut nodes = cluster.start_founders().await;
    for port in founders + 1..=founders + learners {
        nodes.push(cluster.start(port).await);
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn all_nodes_can_leave_at_once() {
    let mut longest = Duration::ZERO;
    for seed in 0..6 {
        for (founders, learners) in [(3, 0), (1, 2), (3, 2), (2, 0), (5, 1)] {
            let mut nodes = start_nodes(seed, founders, learners).await;
            fastrand::Rng::with_seed(seed).shuffle(&mut nodes);
            let stops = nodes.into_iter().enumerate().map(|(at, node)| async move {
                // With small delays for most seeds.
                sleep(Duration::from_millis(at as u64 * (seed % 7) * 10)).await;
                stop(node).await
            });
            let took = join_all(stops).await.into_iter().max().unwrap();
            assert!(took < Duration::from_secs(2), "seed {seed}, {founders}, {learners}: {took:?}");
            longest = longest.max(took);
        }
    }
    println!("the longest took {longest:?}");
}

#[tokio::test(start_paused = true)]
async fn all_nodes_can_leave_one_after_the_other() {
    for seed in 0..6 {
        let mut nodes = start_nodes(seed, 3, 2).await;
        fastrand::Rng::with_seed(seed).shuffle(&mut nodes);
        while let Some(node) = nodes.pop() {
            let id = node.id();
            let took = stop(node).await;
            assert!(took < Duration::from_secs(2), "seed {seed}: {took:?}");
            let founders = nodes.iter().filter(|node| node.addr.port() <= 3).count();
            for node in nodes.iter().filter(|_| founders >= 2) {
                node.wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
                    .await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_founder_waits_for_nobody() {
    for seed in 0..6 {
        let mut nodes = start_nodes(seed, 3, 0).await;
        fastrand::Rng::with_seed(seed).shuffle(&mut nodes);
        let last = nodes.pop().unwrap();
        for node in nodes {
            stop(node).await;
        }

        let took = stop(last).await;
        assert!(took < Duration::from_millis(100), "seed {seed}: {took:?}");
    }
}

/// Openraft takes one membership change at a time, and logs an error if it gets another.
#[tokio::test(start_paused = true)]
async fn many_nodes_can_join_and_leave_at_once_without_a_warning() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let cluster = Cluster::new(config(3));
    cluster.net.set_round_trip(Duration::from_millis(2));
    let founders = cluster.start_founders().await;
    let start = Instant::now();
    let mut learners = join_all((4..34).map(|port| cluster.spawn(port))).await;
    for node in &mut learners {
        node.wait_until_started().await;
    }
    let took = start.elapsed();
    println!("30 learners had started after {took:?}");
    assert!(took < Duration::from_secs(3), "{took:?}");
    join_all(learners.into_iter().map(stop)).await;
    founders[0].wait_for_view("only founders", |view| view.nodes.len() == 3).await;
    // Depending on task order, openraft may log and ignore a late message from a node that was just removed.
    let log = log.text();
    let warnings: Vec<_> = log
        .lines()
        .filter(|line| !line.contains("It may be from a delayed message, ignore"))
        .collect();
    assert!(warnings.is_empty(), "{warnings:#?}");
}

/// Openraft logs an error if it is called when it has stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_stops_after_the_last_task_that_may_call_it() {
    let node = Cluster::new(config(1)).start(1).await;
    let shared = node.raft.shared().unwrap();
    let (begun, is_in_hand) = oneshot::channel();
    let (ended, has_ended) = oneshot::channel();
    let handling = shared.clone();
    shared.spawn(Box::pin(async move {
        begun.send(()).unwrap();
        // Simulates a thread that the operating system does not schedule for a while, so that it misses the stop.
        let deadline = Instant::now() + Duration::from_millis(300);
        let is_running = || handling.metrics().unwrap().running_state.is_ok();
        while is_running() && Instant::now() < deadline {
            thread::yield_now();
        }
        ended.send(!is_running()).unwrap();
    }));
    is_in_hand.await.unwrap();
    stop(node).await;
    assert!(!has_ended.await.unwrap(), "a task could have called it after that");
}

/// The others may still have a quorum, and remove the node when its lease expires.
#[tokio::test(start_paused = true)]
async fn an_isolated_node_reports_that_it_may_still_be_in_the_view() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let isolated = nodes.remove((leader(&nodes, None).await + 1) % 3);
    cluster.net.isolate(&isolated);
    let left = isolated.raft.leave(Duration::from_secs(3)).await;
    assert!(matches!(left, Err(MembershipError::Unknown(_))), "{left:?}");
}
