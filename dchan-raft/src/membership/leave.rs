//! Graceful shutdown: transfers leadership, and removes this node from the view.

use std::time::Duration;

use dchan_core::{Change, MembershipError, NodeId};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::remaining_quorum::wait_until_quorum_gone;
use crate::{
    leader_client::{call_leader, propose},
    network::{Request, Response},
    state::Shared,
    storage::Raft,
    telemetry::targets,
    types::Metrics,
};

/// How often a departing leader checks whether the other nodes have learned of its removal.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Transfers leadership, and then removes this node from the view. Does nothing if the node has not joined yet, or if a
/// later process of this node is in the view.
///
/// Returns an error if this takes longer than `within`. If a majority of the voters has stopped, the node stays in the
/// view, which is not an error.
///
/// A founder keeps its vote so that it can return. Until then, it counts as a voter that is down.
pub(super) async fn leave_cluster(
    shared: &Shared,
    within: Duration,
) -> Result<(), MembershipError> {
    if shared.raft.get().is_none() && !shared.watches() {
        return Ok(());
    }
    if shared.watches() && !shared.telemetry().leader_responded_within(Duration::MAX) {
        // It registers only after a leader has answered.
        return Ok(());
    }
    if shared.state.superseded.borrow().is_some() {
        // The entry in the view belongs to another process.
        return Ok(());
    }
    let deadline = Instant::now() + within;
    let left = async {
        tokio::select! {
            biased;
            left = remove_self(shared, within) => left,
            () = wait_until_quorum_gone(shared) => {
                tracing::info!(target: targets::LEAVE, "stays in the membership view: no majority of the founders is left to change it");
                Ok(())
            }
        }
    };
    timeout_at(deadline, left).await.unwrap_or_else(|_| {
        let reason = "no quorum in time to remove this node: its lease expires instead";
        Err(MembershipError::Unknown(reason.into()))
    })
}

/// Transfers leadership, ends the replication to this node, and then removes it from the view. The first two steps take
/// half of `within` at most; the caller must limit the time of the last one. A founder keeps its vote.
async fn remove_self(shared: &Shared, within: Duration) -> Result<(), MembershipError> {
    // Leave half of the time for the removal. If the handover times out, the leader stops replicating to this node when
    // its lease expires.
    let raft = shared.raft.get();
    if let Some(raft) = raft {
        let handover = async {
            transfer_leadership(shared, raft).await;
            stop_replication(shared, raft).await;
        };
        let _ = timeout(within / 2, handover).await;
    }
    // This comes last, because an operator may stop the leader as soon as the view shows that this node is gone.
    let removal = Change::NodeGone { id: shared.me.id, incarnation: shared.instance().incarnation };
    propose(shared, vec![removal]).await?;
    if let Some(raft) = raft {
        // If this node is still the leader, no other node knows yet that the removal is committed.
        let _ = timeout(shared.config.times.election_max, wait_for_followers(shared, raft)).await;
    }
    Ok(())
}

/// If this node is the leader, waits until the other reachable nodes have learned of everything that is committed now.
/// Otherwise they might never learn that this node has left.
async fn wait_for_followers(shared: &Shared, raft: &Raft) {
    let mut metrics = raft.metrics();
    let committed = metrics.borrow_watched().local_committed.map(|last| last.index);
    let since = Instant::now();
    loop {
        let now = metrics.borrow_watched().clone();
        let is_leader = now.current_leader == Some(shared.me.id.0);
        let watchers_know = shared.state.watchers.all_know(shared.view().version);
        if !is_leader || (watchers_know && followers_know(shared, &now, committed, since)) {
            return;
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                return;
            },
            // The progress of watchers does not show in the metrics, so it has to be polled.
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns whether every reachable follower in the view has the log up to `committed`, and has answered a heartbeat
/// after `since`. That heartbeat told it that these entries are committed.
fn followers_know(
    shared: &Shared,
    metrics: &Metrics,
    committed: Option<u64>,
    since: Instant,
) -> bool {
    let members = metrics.membership_config.membership();
    let view = shared.view();
    let (Some(heartbeats), Some(replication)) = (&metrics.heartbeat, &metrics.replication) else {
        return true;
    };
    let others = view.nodes.keys().filter(|id| {
        **id != shared.me.id && members.get_node(&id.0).is_some() && !is_down(shared, **id)
    });
    others.copied().all(|id| {
        let heartbeat = heartbeats.get(&id.0).copied().flatten();
        let last = replication.get(&id.0).copied().flatten().map(|last| last.index);
        heartbeat.is_some_and(|answered| answered.elapsed() < since.elapsed()) && last >= committed
    })
}

/// If this node is the leader, transfers leadership to another voter. Retries until this node is no longer the leader,
/// or no other voter is available.
async fn transfer_leadership(shared: &Shared, raft: &Raft) {
    let mut metrics = raft.metrics();
    let mut backoff = shared.backoff(shared.config.times.election_min);
    loop {
        let now = metrics.borrow_watched().clone();
        if now.current_leader != Some(shared.me.id.0) {
            return;
        }
        let Some(successor) = successor(shared, &now) else {
            return;
        };
        tracing::info!(target: targets::LEAVE, to = %successor, "transfers leadership");
        if raft.trigger().transfer_leader(successor.0).await.is_err() {
            return;
        }
        let transferred = async {
            while metrics.borrow_watched().current_leader == Some(shared.me.id.0) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let limit = shared.config.times.election_max + backoff.next_wait();
        let _ = timeout(limit, transferred).await;
    }
}

/// Returns the voter with the longest log, among the reachable voters in the view.
fn successor(shared: &Shared, metrics: &Metrics) -> Option<NodeId> {
    let view = shared.view();
    let is_available =
        |id: &NodeId| *id != shared.me.id && view.nodes.contains_key(id) && !is_down(shared, *id);
    let replication = metrics.replication.as_ref()?;
    let last = |id: &NodeId| replication.get(&id.0).copied().flatten().map(|last| last.index);
    let others = metrics.membership_config.voter_ids().map(NodeId).filter(is_available);
    others.filter(|id| last(id).is_some()).max_by_key(last)
}

/// Whether the link to a node is known to be down.
fn is_down(shared: &Shared, id: NodeId) -> bool {
    shared.links.borrow().get(&id).is_some_and(|link| !link.alive)
}

/// Asks the leader to stop replicating to this node, and retries until it confirms. Does nothing for a voter.
async fn stop_replication(shared: &Shared, raft: &Raft) {
    if raft.voter_ids().any(|id| id == shared.me.id.0) {
        return;
    }
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    while !matches!(call_leader(shared, Request::Leave).await, Ok(Response::Done)) {
        sleep(backoff.next_wait()).await;
    }
}
