//! Moves a founder's vote to the new node at its address, with Raft's joint consensus.
//!
//! A founder that has lost its data directory comes back with a new id. That new node is the *successor* of the old
//! voter. It becomes a learner first, and gets the vote in a later round, once it has caught up with the log. A *round*
//! is one call of `move_vote`, which the leader makes periodically. A *watcher* is a node of the view that gets no log.
//!
//! `times.lease` is the interval between two renewals of a lease, and `times.removal_after` is how long a lease lasts.

use std::collections::BTreeSet;

use dchan_core::{Addr, NodeId};
use openraft::BasicNode;
use tokio::time::{Instant, timeout};

use super::{
    members::{replication_addr, start_replication},
    removal::commit_removal,
};
use crate::{state::Shared, storage::Raft, types::Metrics};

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

    // Until a joint configuration ends, a quorum needs a majority of both the old and the new voters. So an interrupted
    // change is completed first. If that fails, the next round retries.
    if let [_, after] = &members.get_joint_config()[..] {
        replace_voters(shared, raft, metrics, after.clone()).await;
        return;
    }

    let Some(VoteMove { from, to }) = next_move(shared, metrics).await else {
        return recruit_successor(shared, raft, metrics).await;
    };

    let mut voters: BTreeSet<u64> = members.voter_ids().collect();
    voters.remove(&from);
    voters.insert(to);
    let is_committed = replace_voters(shared, raft, metrics, voters).await;
    if !is_committed {
        // The next round finds out whether the vote has moved.
        return;
    }

    let old = NodeId(from);
    let new = NodeId(to);
    let addr = replication_addr(raft, new).unwrap_or_default();
    tracing::warn!(%new, %old, %addr, "a founder lost its directory: its vote goes to the new node there");

    let incarnation = shared.view().nodes.get(&old).map(|node| node.incarnation);
    if let Some(incarnation) = incarnation {
        // If this fails, the old node stays in the view until its lease expires.
        commit_removal(shared, raft, &[(old, incarnation)]).await;
    }
}

/// Makes these nodes the only voters, unless the voters have changed since `metrics`. Returns whether that is committed
/// within the request timeout. If not, it may still be committed later.
async fn replace_voters(
    shared: &Shared,
    raft: &Raft,
    metrics: &Metrics,
    voters: BTreeSet<u64>,
) -> bool {
    let seen = &metrics.membership_config;
    let change = shared.state.member_changes.replace_voters(raft, seen, voters);
    timeout(shared.config.times.request, change).await.unwrap_or(false)
}

/// Returns a move from a voter to a learner at the same address, if the voter's process has exited, and the learner
/// responds there and has caught up.
async fn next_move(shared: &Shared, metrics: &Metrics) -> Option<VoteMove> {
    let (next, addr) = find_learner_successor(shared, metrics)?;
    if !has_caught_up(metrics, next.to) {
        return None;
    }

    let responds = shared.peers.is_at(NodeId(next.to), &addr, shared.config.times.request).await;
    if responds { Some(next) } else { None }
}

/// Returns a move to the first learner at the address of a voter whose process has exited, and that address.
fn find_learner_successor(shared: &Shared, metrics: &Metrics) -> Option<(VoteMove, Addr)> {
    let members = metrics.membership_config.membership();
    for learner in members.non_write_voter_ids() {
        let Some(node) = members.get_node(&learner) else {
            continue;
        };
        let voter = members
            .voter_ids()
            .find(|id| members.get_node(id).is_some_and(|voter| voter.addr == node.addr));
        let Some(voter) = voter else {
            continue;
        };

        let next = VoteMove { from: voter, to: learner };
        if has_voter_exited(shared, &next) {
            let addr: Addr = node.addr.parse().ok()?;
            return Some((next, addr));
        }
    }
    None
}

/// Makes a learner of a watcher at the address of a voter whose process has exited, so that a later round moves the
/// vote. A founder that was added later returns as a watcher, because its settings do not name it as a founder.
async fn recruit_successor(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    let Some((id, addr)) = find_watcher_successor(shared, metrics) else {
        return;
    };

    // A node without a data directory would lose the vote again at its next restart.
    let within = shared.config.times.request / 4;
    if let Ok(profile) = shared.peers.profile_of(id, &addr, within).await
        && shared.is_as_durable(&profile)
    {
        // After a failure, the next round retries.
        let _ = start_replication(shared, raft, id, &addr, within).await;
    }
}

/// Returns the first watcher at the address of a voter whose process has exited.
fn find_watcher_successor(shared: &Shared, metrics: &Metrics) -> Option<(NodeId, Addr)> {
    let members = metrics.membership_config.membership();
    let voters: Vec<(u64, &BasicNode)> = members
        .voter_ids()
        .filter_map(|id| Some((id, members.get_node(&id)?)))
        .collect();

    let view = shared.view();
    for (id, node) in &view.nodes {
        let is_watcher = members.get_node(&id.0).is_none();
        if !is_watcher {
            continue;
        }

        for (voter_id, voter) in &voters {
            let next = VoteMove { from: *voter_id, to: id.0 };
            if voter.addr == node.addr.as_str() && has_voter_exited(shared, &next) {
                return Some((*id, node.addr.clone()));
            }
        }
    }
    None
}

/// Returns whether the old voter's process seems to have exited. That is the case if its lease has expired, or if it
/// has not been renewed for two intervals nor since the new node joined. Without this check, a program started with a
/// founder's settings would take the vote of the running founder.
fn has_voter_exited(shared: &Shared, next: &VoteMove) -> bool {
    let old = NodeId(next.from);
    let new = NodeId(next.to);
    let times = &shared.config.times;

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
    // Only a leader has this metric.
    let Some(replication) = &metrics.replication else {
        return false;
    };
    let Some(matched) = replication.get(&id).copied().flatten() else {
        return false;
    };
    matched.index + MAX_LAG_ENTRIES >= metrics.last_log_index.unwrap_or(0)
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
        let mut nodes = cluster.start_founders().await;
        let new = cluster.start_learner(4).await;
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
