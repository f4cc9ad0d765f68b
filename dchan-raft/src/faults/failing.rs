//! Nodes whose disks fail while they run.

use std::{io, time::Duration};

use dchan_core::{Membership, MembershipError};
use tracing::Level;

use super::{cluster::Founders, disk::SimulatedDisk};
use crate::{
    RaftMembership, Writes,
    cluster_tests::{
        log_capture::LogCapture,
        net::{Cluster, Node, WAIT, config, leader, open_when_free, receiver_count},
    },
};

/// Lets the disk of the leader or of a follower fail with this error. Checks that the node loses its vote and stays in
/// the view, and that it recovers when it is restarted with a working disk.
async fn disk_fails(of_leader: bool, error: io::ErrorKind) {
    let mut founders = Founders::start().await;
    let learner = founders.learner().await;
    let leading = leader(&founders.nodes, None).await;
    let at = if of_leader { leading } else { (leading + 1) % 3 };
    let id = founders.nodes[at].id();
    founders.nodes[at]
        .raft
        .apply(vec![founders.nodes[at].receiver(1)])
        .await
        .unwrap();
    assert_eq!(founders.nodes[at].raft.status().fault, None);
    founders.disks[at].fail_after(3, error);
    // The other two founders are a quorum.
    for counter in 0..20 {
        learner.raft.apply(vec![learner.receiver(counter)]).await.unwrap();
    }
    let failed = &founders.nodes[at];
    let refused = failed.raft.apply(vec![failed.receiver(2)]).await;
    assert!(matches!(refused, Err(MembershipError::Storage(_))), "{refused:?}");
    let fault = failed.raft.status().fault.unwrap();
    assert!(fault.contains("until it is restarted"), "{fault}");
    assert!(failed.raft.status().needs_restart);
    assert!(failed.view().leader.is_none());
    // The failed node has no vote: without another founder there is no quorum.
    let other = (0..3).find(|other| *other != at && *other != leading).unwrap();
    founders.kill(other);
    let waiting = learner.raft.apply(vec![learner.receiver(100)]);
    assert!(tokio::time::timeout(Duration::from_secs(8), waiting).await.is_err());
    founders.restart(other).await;
    // The failed node stays in the view, as its channels still work.
    tokio::time::sleep(Duration::from_secs(60)).await;
    let view = learner.view();
    assert!(view.nodes.contains_key(&id));
    assert_eq!(receiver_count(&view), 21 + 1, "those of the learner, and that of the failed node");
    // With a working disk it recovers.
    founders.disks[at].repair();
    founders.kill(at);
    founders.restart(at).await;
    let restarted = &founders.nodes[at];
    restarted.raft.apply(vec![restarted.receiver(3)]).await.unwrap();
    assert_eq!(restarted.raft.status().fault, None);
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_disk_is_read_only_does_not_vote_and_stays_in_the_view() {
    disk_fails(false, io::ErrorKind::ReadOnlyFilesystem).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_fails_is_replaced_and_stays_in_the_view() {
    disk_fails(true, io::ErrorKind::Other).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_has_failed_can_leave() {
    let founders = Founders::start().await;
    founders.disks[0].fail_after(0, io::ErrorKind::StorageFull);
    let failed = &founders.nodes[0];
    let id = failed.id();
    assert!(failed.raft.apply(vec![failed.receiver(1)]).await.is_err());
    failed.raft.leave(Duration::from_secs(10)).await.unwrap();
    founders.nodes[1]
        .wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
        .await;
}

/// In real time, as another thread waits for the disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_hangs_can_stop() {
    let mut config = config(1);
    config.writes = Writes::Thread;
    config.times.removal_after = config.times.lease * 4;
    let (cluster, disk) = (Cluster::new(config.clone()), SimulatedDisk::default());
    let made = |dir| RaftMembership::with_backend(dir, config, disk.open());
    let mut node = Node::spawn_with(&cluster.net, 1, &cluster.path(1), made).await.unwrap();
    node.wait_until_started().await;
    let hanging = disk.hang();
    let change = node.raft.apply(vec![node.receiver(1)]);
    assert!(tokio::time::timeout(Duration::from_millis(100), change).await.is_err());
    WAIT.until("it reports the disk", || {
        node.raft.status().fault.is_some_and(|fault| fault.contains("disk"))
    })
    .await;
    let stopped = node.raft.leave(Duration::from_secs(2));
    let stopped = tokio::time::timeout(Duration::from_secs(8), stopped).await;
    assert!(stopped.expect("it waits no longer").is_err(), "it is still in the view");
    drop((node, hanging));
}

/// In real time, as other threads wait for the disks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_goes_on_by_itself_when_its_full_disk_has_room_again() {
    let mut config = config(3);
    config.writes = Writes::Thread;
    let cluster = Cluster::new(config.clone());
    let disks: [SimulatedDisk; 3] = Default::default();
    let mut nodes = Vec::new();
    for (port, disk) in (1..).zip(&disks) {
        config.seed += 1;
        let made = |dir| RaftMembership::with_backend(dir, config.clone(), disk.open());
        nodes.push(Node::spawn_with(&cluster.net, port, &cluster.path(port), made).await.unwrap());
    }
    for node in &mut nodes {
        node.wait_until_started().await;
    }

    // The others decide without it, even if it leads.
    let at = leader(&nodes, None).await;
    let full = &nodes[at];
    let other = &nodes[(at + 1) % 3];
    disks[at].fail_after(0, io::ErrorKind::StorageFull);
    for counter in 0..3 {
        WAIT.soon("a change", other.raft.apply(vec![other.receiver(counter)]))
            .await
            .unwrap();
    }
    let fault = WAIT.until("it reports the disk", || full.raft.status().fault).await;
    assert!(fault.contains("is full") && !full.raft.status().needs_restart, "{fault}");

    // Its vote counts again: the next change needs it, as the third disk is full now.
    disks[at].repair();
    disks[(at + 2) % 3].fail_after(0, io::ErrorKind::QuotaExceeded);
    WAIT.soon("a change", full.raft.apply(vec![full.receiver(1)])).await.unwrap();
    WAIT.until("the fault has ended", || full.raft.status().fault.is_none()).await;

    let waiting = &nodes[(at + 2) % 3];
    WAIT.until("the third one waits", || waiting.raft.status().fault).await;
    waiting.raft.leave(Duration::from_secs(30)).await.unwrap();
    open_when_free(&cluster.path(waiting.addr.port())).await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_does_not_call_the_others_down_if_they_answer() {
    let (log, _guard) = LogCapture::start(Level::WARN);
    let founders = Founders::start().await;
    let at = leader(&founders.nodes, None).await;
    for failing in [at, (at + 1) % 3] {
        founders.disks[failing].fail_after(0, io::ErrorKind::Other);
    }
    let healthy = &founders.nodes[(at + 2) % 3];
    let change = healthy.raft.apply(vec![healthy.receiver(1)]);
    assert!(tokio::time::timeout(Duration::from_secs(60), change).await.is_err());

    assert!(log.text().contains("although most founders answer"), "{}", log.text());
    assert_eq!(log.lines_with("dchan recover"), [""; 0]);
}

/// The operator should look at the disk, not at the founders.
#[tokio::test(start_paused = true)]
async fn a_removed_node_whose_disk_has_failed_does_not_report_a_lost_quorum() {
    let founders = Founders::start().await;
    founders.disks[0].fail_after(0, io::ErrorKind::StorageFull);
    let failed = &founders.nodes[0];
    let id = failed.id();
    assert!(failed.raft.apply(vec![failed.receiver(1)]).await.is_err());
    founders.cluster.net.isolate(failed);
    founders.nodes[1]
        .wait_for_view("the node removed", |view| !view.nodes.contains_key(&id))
        .await;
    founders.cluster.net.heal();
    WAIT.until("the leader answers", || failed.raft.status().quorum).await;
    let (log, _guard) = LogCapture::start(Level::WARN);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(log.lines_with("no leader with a majority"), [""; 0]);
}
