//! The members follow the founders, and a lost replica makes a new member.

use dchan_core::{Change, NodeId};
use tokio::time::sleep;
use tracing::Level;

use super::{
    cluster::{Cluster, WAIT, addr, secs},
    toy::Command,
};
use crate::{
    cluster_tests::log_capture::LogCapture,
    group::{MEMBER_TAG, ReplicaState},
};

fn is_tagged(cluster: &Cluster, number: u64) -> bool {
    cluster.list.view.borrow().nodes[&NodeId(number)].tags.contains_key(MEMBER_TAG)
}

#[tokio::test(start_paused = true)]
async fn all_founders_are_replaced_in_turn_without_a_warning() {
    let (log, _guard) = LogCapture::start(Level::INFO);
    let mut cluster = Cluster::running(1).await;
    cluster.start_all(2..=6).await;
    let steps: [&[u64]; 7] =
        [&[1, 2, 3], &[2, 3, 4], &[3, 4, 5], &[4, 5, 6], &[1], &[2], &[1, 2, 3, 4, 5]];
    for (founders, first) in steps.into_iter().zip((10..).step_by(40)) {
        cluster.set_founders(founders);
        cluster.add(first..first + 40, 300).await;
        cluster.check().await;
        for number in 1..=6 {
            let (is_member, machine) = (founders.contains(&number), &cluster.machines[&number]);
            let is_settled = || {
                is_tagged(&cluster, number) == is_member
                    && machine.has("/replicated/copy") == is_member
            };
            WAIT.until("only founders have a tag and files", is_settled).await;
        }
    }
    for member in std::mem::take(&mut cluster.members).into_values() {
        member.process.clone().run(member.group.step_down(secs(1))).await;
        member.process.clone().run(member.node.clone().shutdown()).await.unwrap();
        WAIT.soon("the member ends", member.group.closed()).await;
    }
    let lines = log.lines_with(" dchan_raft::group::");
    let loud: Vec<_> = lines.iter().filter(|line| !line.contains("INFO")).collect();
    assert!(loud.is_empty() && !lines.is_empty(), "{loud:#?}");
}

#[tokio::test(start_paused = true)]
async fn nobody_loses_a_vote_until_the_new_founder_has_a_replica() {
    let mut cluster = Cluster::running(3).await;
    let _without_directory = cluster.start_node(4, false).await;
    cluster.set_founders(&[1, 2, 4]);
    sleep(secs(5)).await;
    let replicas = cluster.status(cluster.leader().await.0).copies;
    let votes: Vec<_> = replicas
        .iter()
        .map(|replica| (replica.node.0, replica.is_founder, replica.votes))
        .collect();
    assert_eq!(votes, [(1, true, true), (2, true, true), (4, true, false), (3, false, true)]);
    assert!(
        matches!(&replicas[2].state, ReplicaState::Missing(why) if why.contains("data directory"))
    );
    assert_eq!(replicas[2].addr, Some(addr(4)));
}

#[tokio::test(start_paused = true)]
async fn the_tag_returns_with_its_node() {
    let cluster = Cluster::running(1).await;
    let mut entry = cluster.list.view.borrow().nodes[&NodeId(1)].clone();
    assert!(entry.tags.remove(MEMBER_TAG).is_some());
    cluster.list.remove(1);
    sleep(secs(1)).await;
    cluster.list.change(&[Change::Node { id: NodeId(1), entry }]);
    WAIT.until("the tag is back", || is_tagged(&cluster, 1)).await;
}

#[tokio::test(start_paused = true)]
async fn an_emptied_member_cannot_elect_one_that_is_behind() {
    let mut cluster = Cluster::running(3).await;
    let ((leader, _), followers) = (cluster.leader().await, cluster.followers().await);
    cluster.kill(followers[0]).await;
    cluster.add(10..60, 100).await;
    cluster.kill(leader).await;
    cluster.wipe(followers[1]).await;
    cluster.start(followers[0]).await;
    cluster.found(followers[1]).await.unwrap();
    cluster.assert_no_leader().await;
    cluster.fault(followers[1], "has no copy").await;
    cluster.start(leader).await;
    cluster.check().await;
}

#[tokio::test(start_paused = true)]
async fn an_emptied_member_gets_a_snapshot_under_load_and_without_an_election() {
    let mut cluster = Cluster::new(3, 1);
    cluster.segment = 256 << 10;
    cluster.start_all(1..=3).await;
    for first in (0..20_000).step_by(1000) {
        cluster
            .commit(Command { add: (first..first + 1000).collect(), remove: vec![] }, 200)
            .await;
    }
    sleep(secs(3)).await;
    let ((_, term), emptied) = (cluster.leader().await, cluster.followers().await[0]);
    cluster.wipe(emptied).await;
    for key in 20_000..20_400 {
        cluster
            .commit(Command { add: vec![key], remove: vec![key - 20_000] }, 5000)
            .await;
    }
    cluster.check().await;
    assert!(term.has_lease(), "there was an election");
    assert!(
        cluster.machines[&emptied]
            .files()
            .keys()
            .any(|path| path.extension() == Some("blobs".as_ref()))
    );
    cluster.lose_power(emptied).await;
    cluster.start(emptied).await;
    cluster.check().await;
    cluster.assert_none_set_aside();
}

#[tokio::test(start_paused = true)]
async fn an_older_replica_that_is_brought_back_makes_a_new_member() {
    let mut cluster = Cluster::running(3).await;
    let ((_, term), follower) = (cluster.leader().await, cluster.followers().await[0]);
    let backup = cluster.machines[&follower].files();
    cluster.add(10..15, 100).await;
    cluster.check().await;
    cluster.kill(follower).await;
    cluster.machines[&follower].set_files(backup);
    cluster.start(follower).await;
    cluster.check().await;
    assert!(cluster.machines[&follower].has("/replicated/damaged-1") && term.has_lease());
}
