//! Data directories that were copied or wiped.

use std::{fs, path::Path, time::Duration};

use dchan_core::{Membership, MembershipError};
use dchan_test_support::Wait;
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, Node, WAIT, config, leader, open_when_free, receiver_count},
};
use crate::membership::is_log_erased;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// Waits until a node is refused, and returns the reason.
async fn wait_for_refusal(node: Node) -> String {
    let started = WAIT.soon("a refusal", node.started).await.unwrap();
    assert!(matches!(started, Err(MembershipError::Refused(_))), "{started:?}");
    started.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
async fn a_copy_of_a_running_node_does_not_start() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes.push(cluster.start(4).await);
    for (at, copied) in [(0, 11), (3, 14)] {
        let original = &nodes[at];
        let before = nodes[1].view();
        copy(&cluster.path(original.addr.port()), &cluster.path(copied));
        let reason = wait_for_refusal(cluster.spawn(copied).await).await;
        assert!(reason.contains(original.addr.as_str()), "{reason}");
        assert!(reason.contains("was its data directory copied?"), "{reason}");
        sleep(Duration::from_secs(20)).await;
        assert_eq!(nodes[1].view().nodes, before.nodes, "the original stays in the view");
        original.raft.apply(vec![original.receiver(1)]).await.unwrap();
    }
}

/// The copy was started while the original could not be reached. The process that started first then ends its Raft.
#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
async fn of_two_founders_with_the_same_identity_only_the_later_one_votes() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let leading = leader(&nodes, None).await;
    for at in [leading, (leading + 1) % 3] {
        let (id, port) = (nodes[at].id(), nodes[at].addr.port());
        cluster.net.isolate(&nodes[at]);
        leader(&nodes, Some(id)).await;
        copy(&cluster.path(port), &cluster.path(port + 10));
        let mut newer = cluster.spawn(port + 10).await;
        assert_eq!(newer.id(), id);
        newer.wait_until_started().await;
        cluster.net.heal();
        let older = nodes.remove(at);
        let (boot, newer_boot) = (older.me.boot, newer.me.boot);
        let wait = Wait::at_most(Duration::from_secs(3600)).every(Duration::from_millis(100));
        wait.until("the older one has a fault", || older.raft.status().fault.is_some())
            .await;
        let refused = older.raft.apply(vec![older.receiver(1)]).await;
        assert!(matches!(refused, Err(MembershipError::Refused(_))), "{refused:?}");
        let reason = refused.unwrap_err().to_string();
        assert!(!reason.contains("older files"), "{reason}");
        nodes.insert(at, newer);
        sleep(Duration::from_secs(30)).await;
        for node in &nodes {
            assert_eq!(node.view().nodes[&id].boot, newer_boot);
            node.raft.apply(vec![node.receiver(1)]).await.unwrap();
        }
        // When the older process leaves, the entry of the newer one stays.
        older.raft.leave(Duration::from_secs(5)).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes[0].view().nodes[&id].boot, newer_boot);
        assert_ne!(boot, newer_boot);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
async fn a_founder_with_older_files_is_accepted_at_its_second_start() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes.pop().unwrap().kill();
    copy(&cluster.path(3), &cluster.path(13));
    for _ in 0..5 {
        cluster.start(3).await.kill();
    }

    drop(open_when_free(&cluster.path(3)).await);
    copy(&cluster.path(13), &cluster.path(3));
    let mut refused = cluster.spawn(3).await;
    let started = WAIT.soon("a refusal", &mut refused.started).await.unwrap();
    assert!(matches!(started, Err(MembershipError::Refused(_))), "{started:?}");
    refused.kill();

    let accepted = cluster.start(3).await;
    accepted.raft.apply(vec![accepted.receiver(1)]).await.unwrap();
}

/// Both are started from the same files, and so have the same incarnation.
#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
async fn of_two_nodes_with_the_same_incarnation_the_second_does_not_start() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let original = nodes.pop().unwrap();
    let id = original.id();
    original.kill();
    copy(&cluster.path(3), &cluster.path(13));
    // The copy is started first, while no node runs at the old address.
    let copied = cluster.start(13).await;
    let original = cluster.spawn(3).await;
    assert_eq!(original.me.incarnation, copied.me.incarnation);
    let reason = wait_for_refusal(original).await;
    // A node that starts cannot tell a copy that runs from a later run of its own.
    assert!(reason.contains("started from older files"), "{reason}");
    assert!(reason.contains("was its data directory copied?"), "{reason}");
    sleep(Duration::from_secs(20)).await;
    assert_eq!(nodes[0].view().nodes[&id].boot, copied.me.boot);
    copied.raft.apply(vec![copied.receiver(1)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_lost_two_of_three_founders_reports_that_and_forms_no_other() {
    let (log, _guard) = LogCapture::start(Level::INFO);
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    nodes[0].raft.apply(vec![nodes[0].receiver(1)]).await.unwrap();
    let before = nodes[0].view();
    for port in [3, 2] {
        nodes.pop().unwrap().kill();
        cluster.wipe(port);
    }
    let wiped = [cluster.spawn(2).await, cluster.spawn(3).await];
    sleep(Duration::from_secs(60)).await;
    assert!(wiped.iter().all(|node| !node.started.is_finished()), "there is no quorum");
    for node in &wiped {
        assert_eq!(node.view().cluster, before.cluster, "no other cluster is formed");
        let seen = node.view();
        assert!(seen.nodes.is_empty() || seen.nodes == before.nodes, "{seen:?}");
    }
    // The remaining founder keeps its view, and cannot change it.
    let remaining = &nodes[0];
    assert_eq!(remaining.view().receivers, before.receivers);
    let waiting = remaining.raft.apply(vec![remaining.receiver(2)]);
    assert!(timeout(Duration::from_secs(60), waiting).await.is_err());
    assert!(log.text().contains("2 of 3 founders have lost their data directories"));
    assert!(log.text().contains("the cluster cannot recover"));
    // A new cluster is formed only when no node remembers the old one.
    nodes.pop().unwrap().kill();
    wiped.into_iter().for_each(Node::kill);
    (1..=3).for_each(|port| cluster.wipe(port));
    let anew = cluster.start_founders().await;
    assert_ne!(anew[0].view().cluster, before.cluster);
    assert_eq!(receiver_count(&anew[0].view()), 0);
}

#[tokio::test(start_paused = true)]
async fn founders_wiped_one_after_another_are_replaced_while_a_majority_is_healthy() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let learner = cluster.start(4).await;
    learner.raft.apply(vec![learner.receiver(1)]).await.unwrap();
    let before = learner.view();
    for port in 1..=3 {
        let old = nodes.remove(0);
        let id = old.id();
        old.kill();
        cluster.wipe(port);
        let new = cluster.start(port).await;
        learner
            .wait_for_view("the old node removed", |view| !view.nodes.contains_key(&id))
            .await;
        assert_eq!(new.view().cluster, before.cluster);
        nodes.push(new);
        // With another founder down, a change needs the vote of the new one.
        let other = nodes.remove(0);
        let down = other.addr.port();
        other.kill();
        learner.raft.apply(vec![learner.receiver(u64::from(port) + 1)]).await.unwrap();
        nodes.insert(0, cluster.start(down).await);
    }
    assert_eq!(receiver_count(&learner.view()), 4);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
async fn a_node_that_is_ahead_of_restored_founders_says_what_to_do() {
    let cluster = Cluster::new(config(1));
    let founder = cluster.start(1).await;
    let watcher = cluster.start(2).await;
    copy(&cluster.path(1), &cluster.path(11));
    for counter in 0..50 {
        founder.raft.apply(vec![founder.receiver(counter)]).await.unwrap();
    }
    watcher
        .wait_for_view("it has the changes", |view| receiver_count(view) == 50)
        .await;
    founder.kill();
    drop(open_when_free(&cluster.path(1)).await);
    cluster.wipe(1);
    copy(&cluster.path(11), &cluster.path(1));
    let _restored = cluster.start(1).await;
    let wait = Wait::at_most(Duration::from_secs(600)).every(Duration::from_millis(100));
    let fault = wait.until("it has a fault", || watcher.raft.status().fault).await;
    assert!(fault.contains("restart this node"), "{fault}");
}

/// Kills the nodes, and waits until their directories are free.
async fn kill_all(cluster: &Cluster, nodes: Vec<Node>) {
    let ports: Vec<_> = nodes.iter().map(|node| node.addr.port()).collect();
    for node in nodes {
        node.kill();
    }
    for port in ports {
        drop(open_when_free(&cluster.path(port)).await);
    }
}

async fn start_all(cluster: &Cluster, ports: &[u16]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for port in ports {
        nodes.push(cluster.spawn(*port).await);
    }
    for node in &mut nodes {
        node.wait_until_started().await;
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_pre_vote_counts_only_with_a_summary() {
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    let leading = nodes.remove(leader(&nodes, None).await);
    let id = leading.id();
    let term = leading.raft.status().term;
    cluster.net.lose_summaries(true);
    leading.kill();
    sleep(Duration::from_secs(5)).await;
    assert!(nodes.iter().all(|node| node.raft.status().term == term), "there was an election");

    cluster.net.lose_summaries(false);
    leader(&nodes, Some(id)).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_survivor_of_a_restored_majority_needs_a_restart() {
    let cluster = Cluster::new(config(3));
    kill_all(&cluster, cluster.start_founders().await).await;
    for port in 1..=3 {
        copy(&cluster.path(port), &cluster.path(port + 10));
    }
    let mut nodes = start_all(&cluster, &[1, 2, 3]).await;
    let follower = (leader(&nodes, None).await + 1) % 3;
    let survivor = nodes.remove(follower);
    let restored: Vec<u16> = nodes.iter().map(|node| node.addr.port()).collect();
    survivor.raft.apply(vec![survivor.receiver(1)]).await.unwrap();
    cluster.net.isolate(&survivor);
    kill_all(&cluster, nodes).await;

    for port in &restored {
        cluster.wipe(*port);
        copy(&cluster.path(port + 10), &cluster.path(*port));
    }
    let _majority = start_all(&cluster, &restored).await;
    assert!(!survivor.raft.status().needs_restart);
    cluster.net.heal();
    WAIT.until("it needs a restart", || survivor.raft.status().needs_restart).await;
    let fault = survivor.raft.status().fault.unwrap();
    assert!(fault.contains("started from older files"), "{fault}");
}

/// The lost log has the same term as the new one or later ones, each founder survives once, and either log is longer.
#[tokio::test(start_paused = true)]
async fn the_survivor_of_a_restored_majority_takes_its_log() {
    for (restarts, new_changes) in [(1, 0), (1, 20), (3, 0)] {
        for survivor in 1..=3 {
            let case = format!("{survivor} after {restarts} restarts and {new_changes} changes");
            let restored: Vec<u16> = (1..=3).filter(|port| *port != survivor).collect();
            let cluster = Cluster::new(config(3));
            kill_all(&cluster, cluster.start_founders().await).await;
            for port in &restored {
                copy(&cluster.path(*port), &cluster.path(port + 10));
            }
            for _ in 0..restarts {
                let nodes = start_all(&cluster, &[1, 2, 3]).await;
                for counter in 0..5 {
                    nodes[0].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
                }
                sleep(Duration::from_secs(2)).await;
                kill_all(&cluster, nodes).await;
            }

            for port in &restored {
                cluster.wipe(*port);
                copy(&cluster.path(port + 10), &cluster.path(*port));
            }
            let nodes = start_all(&cluster, &restored).await;
            for counter in 0..new_changes {
                nodes[0].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
            }
            let mut first = cluster.spawn(survivor).await;
            let started =
                Wait::at_most(Duration::from_secs(15)).soon(&case, &mut first.started).await;
            assert!(started.unwrap().is_err_and(|error| is_log_erased(&error)), "{case}");
            kill_all(&cluster, vec![first]).await;

            let second = cluster.start(survivor).await;
            let view = nodes[0]
                .wait_for_view(&case, |view| view.version == second.view().version)
                .await;
            assert_eq!(
                (&view.nodes, &view.receivers),
                (&second.view().nodes, &second.view().receivers)
            );
            assert!(nodes.iter().all(|node| node.raft.status().fault.is_none()), "{case}");
        }
    }
}

/// Both logs have the same terms, and have purged their beginnings, so Raft appends the new one to the lost one.
#[tokio::test(start_paused = true)]
async fn a_survivor_whose_log_was_spliced_with_the_restored_one_notices_by_its_view() {
    let mut config = config(3);
    config.limits.log_entries = 20;
    config.limits.kept_entries = 20;
    let cluster = Cluster::new(config);
    kill_all(&cluster, cluster.start_founders().await).await;
    for port in [1, 2] {
        copy(&cluster.path(port), &cluster.path(port + 10));
    }

    let mut nodes = start_all(&cluster, &[1, 2]).await;
    nodes.push(cluster.start(3).await);
    for counter in 0..40 {
        nodes[2].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
    }
    kill_all(&cluster, nodes).await;

    for port in [1, 2] {
        cluster.wipe(port);
        copy(&cluster.path(port + 10), &cluster.path(port));
    }
    let nodes = start_all(&cluster, &[1, 2]).await;
    for counter in 0..48 {
        nodes[0].raft.apply(vec![nodes[0].receiver(counter)]).await.unwrap();
    }

    let survivor = cluster.spawn(3).await;
    let fault = WAIT.until("it has a fault", || survivor.raft.status().fault).await;
    assert!(fault.contains("started from older files"), "{fault}");
    assert!(nodes.iter().all(|node| node.raft.status().fault.is_none()));
}
