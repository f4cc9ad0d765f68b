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
    types::{Metrics, handover},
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
        // The start has not got as far as the registration.
        return Ok(());
    }
    if shared.watches() && !shared.telemetry().leader_responded_within(Duration::MAX) {
        // No leader has ever answered this watcher, so it has not registered.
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
                tracing::info!("stays in the membership view: no majority of the founders is left to change it");
                Ok(())
            }
        }
    };

    match timeout_at(deadline, left).await {
        Ok(result) => result,
        Err(_) => {
            let reason = "no quorum in time to remove this node: its lease expires instead";
            Err(MembershipError::Unknown(reason.into()))
        }
    }
}

/// Transfers leadership, ends the replication to this node, and then removes it from the view. The first two steps take
/// half of `within` at most; the caller must limit the time of the last one. A founder keeps its vote.
async fn remove_self(shared: &Shared, within: Duration) -> Result<(), MembershipError> {
    // Leave half of the time for the removal. If the handover times out, the leader stops replicating to this node when
    // its lease expires.
    let raft = shared.raft.get();
    if let Some(raft) = raft {
        let handing_over = async {
            transfer_leadership(shared, raft).await;
            stop_replication(shared, raft).await;
        };
        let _ = timeout(within / 2, handing_over).await;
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
        let latest = metrics.borrow_watched().clone();
        if latest.current_leader != Some(shared.me.id.0) {
            return;
        }

        let watchers_know = shared.state.watchers.all_know(shared.view().version);
        if watchers_know && followers_know(shared, &latest, committed, since) {
            return;
        }

        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                return;
            },
            // Watchers run no Raft, and are sent the view instead. Their progress does not show in the metrics, so it
            // has to be polled.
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
    // Only a leader has these metrics.
    let (Some(heartbeats), Some(replication)) = (&metrics.heartbeat, &metrics.replication) else {
        return true;
    };

    for id in view.nodes.keys() {
        // Learners count too. Watchers are in the view, but not in the Raft membership.
        let is_follower = *id != shared.me.id && members.get_node(&id.0).is_some();
        if !is_follower || shared.is_link_down(*id) {
            continue;
        }

        let last_heartbeat = heartbeats.get(&id.0).copied().flatten();
        let has_answered =
            last_heartbeat.is_some_and(|answered| answered.elapsed() < since.elapsed());
        let matched = replication.get(&id.0).copied().flatten().map(|last| last.index);
        if !has_answered || matched < committed {
            return false;
        }
    }
    true
}

/// If this node is the leader, transfers leadership to another voter. Retries until this node is no longer the leader,
/// or no other voter is available.
async fn transfer_leadership(shared: &Shared, raft: &Raft) {
    let mut metrics = raft.metrics();
    let mut backoff = shared.backoff(shared.config.times.election_min);
    loop {
        let latest = metrics.borrow_watched().clone();
        if latest.current_leader != Some(shared.me.id.0) {
            return;
        }
        let Some(successor) = successor(shared, &latest) else {
            return;
        };

        tracing::info!(to = %successor, "transfers leadership");
        // A successor that takes even longer gets the transfer all the same, so that the others begin an election.
        let catching_up = handover::wait_until_caught_up(raft, successor.0);
        let _is_late = timeout(shared.config.times.request, catching_up).await;

        if raft.trigger().transfer_leader(successor.0).await.is_err() {
            return;
        }

        // Give the successor the time of an election. If this node still leads after that, it tries again.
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
    let replication = metrics.replication.as_ref()?;

    let mut candidates = Vec::new();
    for id in metrics.membership_config.voter_ids().map(NodeId) {
        let is_available =
            id != shared.me.id && view.nodes.contains_key(&id) && !shared.is_link_down(id);
        if is_available && let Some(matched) = replication.get(&id.0).copied().flatten() {
            candidates.push((id, matched.index));
        }
    }

    let (id, _) = candidates.into_iter().max_by_key(|(_, matched)| *matched)?;
    Some(id)
}

/// Asks the leader to stop replicating to this node, and retries until it confirms. Does nothing for a voter.
async fn stop_replication(shared: &Shared, raft: &Raft) {
    if raft.voter_ids().any(|id| id == shared.me.id.0) {
        return;
    }

    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    loop {
        let response = call_leader(shared, Request::Leave).await;
        if matches!(response, Ok(Response::Done)) {
            return;
        }
        sleep(backoff.next_wait()).await;
    }
}
