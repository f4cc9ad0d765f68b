//! Moves a founder's vote to the new node at its address, with Raft's joint consensus.

use std::collections::BTreeSet;

use dchan_core::{Addr, NodeId};
use openraft::BasicNode;
use tokio::time::{Instant, timeout};

use super::{
    members::{replication_addr, start_replication},
    removal::commit_removal,
};
use crate::{state::Shared, storage::Raft, telemetry::targets, types::Metrics};

/// The maximum replication lag, in log entries, at which a node can become a voter.
const MAX_LAG_ENTRIES: u64 = 64;

/// A vote that moves from one node to another.
struct VoteMove {
    from: u64,
    to: u64,
}

/// Moves the vote of a founder that has lost its data directory to the new node at its address, and removes the old
/// node from the view. Makes at most one change per call, and first completes an interrupted change of the voters.
pub(super) async fn move_vote(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    let members = metrics.membership_config.membership();
    if let [_, after] = &members.get_joint_config()[..] {
        // Until the joint configuration ends, a quorum needs a majority of both the old and the new voters. If this
        // fails, the next round retries.
        let change = shared.state.member_changes.replace_voters(
            raft,
            &metrics.membership_config,
            after.clone(),
        );
        let _ = timeout(shared.config.times.request, change).await;
        return;
    }
    let Some(VoteMove { from, to }) = next_move(shared, metrics).await else {
        return recruit_successor(shared, raft, metrics).await;
    };
    let mut voters: BTreeSet<u64> = members.voter_ids().collect();
    voters.remove(&from);
    voters.insert(to);
    let change =
        shared
            .state
            .member_changes
            .replace_voters(raft, &metrics.membership_config, voters);
    // If the time runs out, the next round finds out whether the vote has moved.
    if !matches!(timeout(shared.config.times.request, change).await, Ok(true)) {
        return;
    }
    let (old, new) = (NodeId(from), NodeId(to));
    let addr = replication_addr(raft, new).unwrap_or_default();
    tracing::warn!(target: targets::LEADER, %new, %old, %addr, "a founder lost its directory: its vote goes to the new node there");
    let incarnation = shared.view().nodes.get(&old).map(|node| node.incarnation);
    if let Some(incarnation) = incarnation {
        // After a failure the old node stays until its lease expires.
        commit_removal(shared, raft, &[(old, incarnation)]).await;
    }
}

/// Returns a move from a voter to a learner at the same address, if the voter's process has exited, and the learner
/// responds there and has caught up.
async fn next_move(shared: &Shared, metrics: &Metrics) -> Option<VoteMove> {
    let members = metrics.membership_config.membership();
    let (next, addr) = members.non_write_voter_ids().find_map(|learner| {
        let addr = &members.get_node(&learner)?.addr;
        let has_addr = |id: &u64| members.get_node(id).is_some_and(|node| node.addr == *addr);
        let next = VoteMove { from: members.voter_ids().find(has_addr)?, to: learner };
        has_ended(shared, &next).then_some((next, addr))
    })?;
    let addr: Addr = addr.parse().ok()?;
    let is_ready = has_caught_up(metrics, next.to)
        && shared.peers.is_at(NodeId(next.to), &addr, shared.config.times.request).await;
    is_ready.then_some(next)
}

/// Makes a learner of a watcher at the address of a voter whose process has exited, so that a later round moves the
/// vote. A founder that was added later returns as a watcher, because its settings do not name it as a founder.
async fn recruit_successor(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    let (members, view) = (metrics.membership_config.membership(), shared.view());
    let voters: Vec<_> = members
        .voter_ids()
        .filter_map(|id| Some((id, members.get_node(&id)?)))
        .collect();
    let successor = view.nodes.iter().find(|(id, node)| {
        let has_left = |(from, voter): &(u64, &BasicNode)| {
            voter.addr == node.addr.as_str()
                && has_ended(shared, &VoteMove { from: *from, to: id.0 })
        };
        members.get_node(&id.0).is_none() && voters.iter().any(has_left)
    });
    let Some((id, node)) = successor else {
        return;
    };
    let within = shared.config.times.request / 4;
    let profile = shared.peers.profile_of(*id, &node.addr, within).await;
    if matches!(profile, Ok(Some(its)) if shared.is_as_durable(&its)) {
        // After a failure, the next round retries.
        let _ = start_replication(shared, raft, *id, &node.addr, within).await;
    }
}

/// Returns whether the old voter's process seems to have exited. That is the case if its lease has expired, or if it
/// has not been renewed for two intervals nor since the new node joined. Without this check, a program started with a
/// founder's settings would take the vote of the running founder.
fn has_ended(shared: &Shared, next: &VoteMove) -> bool {
    let (old, new, times) = (NodeId(next.from), NodeId(next.to), &shared.config.times);
    let leases = shared.state.leases.lock();
    let is_replaced = leases.may_be_replaced(old, new);
    let limit = if is_replaced {
        times.lease * 2
    } else {
        times.removal_after
    };
    leases.time_since_renewal(old, Instant::now()).is_some_and(|time| time > limit)
}

/// Returns whether a node is at most `MAX_LAG_ENTRIES` behind this leader's log, so that it can become a voter.
pub(super) fn has_caught_up(metrics: &Metrics, id: u64) -> bool {
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten());
    matched.is_some_and(|last| last.index + MAX_LAG_ENTRIES >= metrics.last_log_index.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::{ChangeMembers, async_runtime::watch::WatchReceiver};

    use super::*;
    use crate::cluster_tests::net::{Cluster, config, leader};

    /// A leader may fail between the two steps of a move. Until the next one finishes it, the majority of the old
    /// voters counts too, and one of them is gone.
    #[tokio::test(start_paused = true)]
    async fn an_unfinished_move_is_finished() {
        let cluster = Cluster::new(config(3));
        cluster.net.set_old(1..=3);
        let mut nodes = cluster.start_founders().await;
        let new = cluster.start(4).await;
        let follower = (leader(&nodes, None).await + 1) % 3;
        let old = nodes.remove(follower);
        let shared = nodes[leader(&nodes, None).await].raft.shared().unwrap();
        let raft = shared.raft.get().unwrap();
        let mut next: BTreeSet<u64> = raft.voter_ids().collect();
        next.remove(&old.id().0);
        next.insert(new.id().0);
        old.kill();
        let mut metrics = raft.metrics();
        let configs = |metrics: &Metrics| {
            let members = metrics.membership_config.membership();
            members.get_joint_config().clone()
        };
        {
            let change = ChangeMembers::ReplaceAllVoters(next.clone());
            let mut change = Box::pin(shared.scope(raft.change_membership(change, false)));
            while configs(&metrics.borrow_watched()).len() < 2 {
                tokio::select! {
                    biased;
                    changed = metrics.changed() => changed.unwrap(),
                    done = &mut change => panic!("finished before it was interrupted: {done:?}"),
                }
            }
        }
        let finished = async {
            while configs(&metrics.borrow_watched()) != [next.clone()] {
                metrics.changed().await.unwrap();
            }
        };
        timeout(Duration::from_secs(5), finished).await.expect("one set of voters");
    }
}
