//! Removes failed and replaced nodes from the view.

use std::collections::BTreeMap;

use dchan_core::{Addr, Change, Incarnation, NodeEntry, NodeId, View};
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::members::set_replication;
use crate::{
    state::Shared,
    storage::Raft,
    telemetry::targets,
    types::{Command, CommandId, Metrics},
};

/// Removes nodes whose leases have expired from the view, and then stops replicating to those that are learners. Also
/// removes nodes that another node has replaced at their address. Call it only while this leader has a quorum:
/// otherwise leases may have expired because this node is cut off.
pub(super) async fn remove_silent_nodes(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    let (view, now) = (shared.view(), Instant::now());
    let members = metrics.membership_config.membership();
    let replicated = members.nodes().map(|(id, _)| NodeId(*id));
    let known = view.nodes.keys().copied().chain(replicated);
    let mut silent = {
        let mut leases = shared.state.leases.lock();
        leases.renew(shared.me.id, now);
        leases.check(metrics.current_term, known, now)
    };
    let replaced = replaced_nodes(shared, &view, members.voter_ids()).await;
    silent.extend(&replaced);
    if !remove_from_view(shared, raft, &view, &silent, &replaced).await {
        return;
    }
    let learners: Vec<u64> = members.non_write_voter_ids().collect();
    let silent_learners = silent.iter().filter(|id| learners.contains(&id.0));
    // A failure is repaired in the next round, as the lease is still expired.
    join_all(silent_learners.map(|id| set_replication(shared, raft, *id, None))).await;
}

/// Removes the `silent` nodes from the view, and returns whether all of them are gone. `replaced` lists the silent
/// nodes at whose address another node responds.
async fn remove_from_view(
    shared: &Shared,
    raft: &Raft,
    view: &View,
    silent: &[NodeId],
    replaced: &[NodeId],
) -> bool {
    let listed = silent.iter().filter_map(|id| Some((*id, view.nodes.get(id)?)));
    let listed: Vec<(NodeId, &NodeEntry)> = listed.collect();
    if listed.is_empty() {
        return true;
    }
    let removals: Vec<_> = listed.iter().map(|(id, node)| (*id, node.incarnation)).collect();
    if !commit_removal(shared, raft, &removals).await {
        return false;
    }
    for (id, node) in listed {
        let addr = &node.addr;
        if replaced.contains(&id) {
            tracing::info!(target: targets::LEADER, peer = %id, %addr, "node removed from the cluster: a new node runs at its address");
        } else {
            tracing::warn!(target: targets::LEADER, peer = %id, %addr, "node removed from the cluster: its lease expired");
        }
        shared.telemetry().count_removed_node();
    }
    true
}

/// Removes nodes from the view, if they have the given incarnation or a lower one. Returns whether the removal was
/// committed within the request timeout; if not, it may still be committed later. It is never retried, because a later
/// leader might then remove nodes that have returned.
pub(super) async fn commit_removal(
    shared: &Shared,
    raft: &Raft,
    nodes: &[(NodeId, Incarnation)],
) -> bool {
    let removal = |(id, incarnation): &(NodeId, Incarnation)| Change::NodeGone {
        id: *id,
        incarnation: *incarnation,
    };
    let changes: Vec<Change> = nodes.iter().map(removal).collect();
    let id = CommandId {
        node: shared.me.id,
        boot: shared.me.boot,
        first_incarnation: 0,
        sequence: CommandId::NOT_RETRIED,
    };
    let Ok(command) = Command::new(id, &changes) else {
        return false;
    };
    matches!(timeout(shared.config.times.request, raft.client_write(command)).await, Ok(Ok(_)))
}

/// Returns the nodes that have not renewed their lease since another node joined and began to respond at their address.
/// Their processes were restarted with a new identity, so there is no need to wait for their leases to expire.
///
/// Voters stay in the view until their votes have moved to the new nodes, because an operator who replaces founders
/// waits for the old node to leave the view before stopping the next founder.
async fn replaced_nodes(
    shared: &Shared,
    view: &View,
    voters: impl Iterator<Item = u64>,
) -> Vec<NodeId> {
    let voters: Vec<NodeId> = voters.map(NodeId).collect();
    let mut by_addr = BTreeMap::<&Addr, Vec<NodeId>>::new();
    for (id, node) in &view.nodes {
        by_addr.entry(&node.addr).or_default().push(*id);
    }
    let (now, times) = (Instant::now(), &shared.config.times);
    let mut replaced = Vec::new();
    for (addr, ids) in by_addr.into_iter().filter(|(_, ids)| ids.len() > 1) {
        let is_late = |id: &NodeId| {
            let time = shared.state.leases.lock().time_since_renewal(*id, now);
            time.is_some_and(|time| time > times.lease * 2)
        };
        let (mut late, live): (Vec<_>, Vec<_>) = ids.into_iter().partition(is_late);
        let [live] = live[..] else {
            continue;
        };
        let may_be_replaced = |id| shared.state.leases.lock().may_be_replaced(id, live);
        late.retain(|id| !voters.contains(id) && may_be_replaced(*id));
        if !late.is_empty() && shared.peers.is_at(live, addr, times.request).await {
            replaced.extend(late);
        }
    }
    replaced.sort();
    replaced
}
