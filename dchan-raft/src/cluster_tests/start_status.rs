//! The typed status that a node publishes while it starts.

use std::time::Duration;

use tokio::sync::watch;

use super::net::{Cluster, Node, WAIT, addr, config, leader};
use crate::{FounderError, MissingFounders, QuorumLoss, RaftConfig, RaftMembership, StartStatus};

/// Begins to start the node at `port`, and returns it with its status.
async fn spawn(
    cluster: &Cluster,
    port: u16,
    config: RaftConfig,
) -> (Node, watch::Receiver<StartStatus>) {
    let (sender, status) = watch::channel(StartStatus::default());
    let new = |dir| Ok(RaftMembership::new(dir, config)?.report_start(sender));
    (Node::spawn_with(&cluster.net, port, &cluster.path(port), new).await.unwrap(), status)
}

async fn wait_for(status: &mut watch::Receiver<StartStatus>, expected: StartStatus) {
    let reached = status.wait_for(|status| *status == expected);
    let reached = WAIT.try_soon("the status", reached).await.map(drop);
    assert_eq!(reached, Ok(()), "expected {expected:?}, found {:?}", *status.borrow());
    assert_eq!(*status.borrow(), expected);
}

fn unreachable(ports: &[u16]) -> MissingFounders {
    let error = |at| format!("cannot reach {at}: unreachable: no node at this address");
    ports
        .iter()
        .map(|port| (addr(*port), FounderError::Unreachable(error(addr(*port)))))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn the_status_names_the_missing_founders_until_the_node_has_started() {
    let cluster = Cluster::new(config(3));
    let (founder, mut status) = spawn(&cluster, 1, config(3)).await;
    let (_joiner, mut joining) = spawn(&cluster, 4, config(3)).await;
    wait_for(&mut status, StartStatus::FoundersMissing(unreachable(&[2, 3]))).await;
    let second = cluster.spawn(2).await;
    wait_for(&mut status, StartStatus::FoundersMissing(unreachable(&[3]))).await;
    wait_for(&mut joining, StartStatus::NoCluster(unreachable(&[3]))).await;
    let third = cluster.spawn(3).await;
    wait_for(&mut status, StartStatus::Started).await;
    wait_for(&mut joining, StartStatus::Started).await;

    [second, third].into_iter().for_each(Node::kill);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(*status.borrow(), StartStatus::Started, "a later loss of the quorum is ignored");
    founder.kill();
}

#[tokio::test(start_paused = true)]
async fn the_status_names_a_founder_with_other_settings() {
    let cluster = Cluster::new(config(3));
    let (_founder, mut status) = spawn(&cluster, 1, config(3)).await;
    let _other = spawn(&cluster, 2, config(5)).await;
    let (theirs, ours) = (config(5).founders, config(3).founders);
    let reason = format!("founders: {theirs:?} there, {ours:?} here");
    wait_for(&mut status, StartStatus::SettingsConflict { founder: addr(2), reason }).await;
}

#[tokio::test(start_paused = true)]
async fn the_status_of_a_restarted_node_shows_that_founders_are_down() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    cluster.start(4).await.kill();
    founders.into_iter().for_each(Node::kill);

    let (_joiner, mut joining) = spawn(&cluster, 4, config(3)).await;
    wait_for(&mut joining, StartStatus::Rejoining(unreachable(&[1, 2, 3]))).await;
    let (_founder, mut status) = spawn(&cluster, 1, config(3)).await;
    wait_for(&mut status, StartStatus::Registering).await;
    wait_for(&mut status, StartStatus::NoQuorum(QuorumLoss::FoundersDown)).await;
    assert!(status.borrow().to_string().contains("the same transport"));
    let _second = cluster.spawn(2).await;
    wait_for(&mut status, StartStatus::Started).await;
    wait_for(&mut joining, StartStatus::Started).await;
}

#[tokio::test(start_paused = true)]
async fn the_status_names_the_transport_if_a_founder_is_silent() {
    let cluster = Cluster::new(config(3));
    cluster.net.part(4, [1, 2, 3]);
    let (_joiner, mut status) = spawn(&cluster, 4, config(3)).await;

    let hinted = status.wait_for(|status| status.to_string().contains("the same transport"));
    WAIT.soon("the hint", hinted).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_status_names_a_leader_that_works_and_cannot_be_reached() {
    let cluster = Cluster::new(config(3));
    let founders = cluster.start_founders().await;
    let leader_port = leader(&founders, None).await as u16 + 1;
    let follower_port = leader_port % 3 + 1;

    cluster.net.part(4, [1, 2, 3].into_iter().filter(|port| *port != follower_port));
    let (_joiner, mut status) = spawn(&cluster, 4, config(3)).await;
    let loss = status.wait_for(|status| matches!(status, StartStatus::NoQuorum(_)));
    let loss = WAIT.soon("the diagnosis", loss).await.unwrap().to_string();
    let expected = format!("cannot reach its leader at {}", addr(leader_port));
    assert!(loss.contains(&expected), "{loss}");

    cluster.net.heal();
    wait_for(&mut status, StartStatus::Started).await;
}
