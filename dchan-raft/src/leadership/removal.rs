//! Removes failed and replaced nodes from the view.
//!
//! A node is *silent* if it does not renew its lease. It is *replaced* if, in addition, a new node answers at its
//! address. A replaced node is removed before its lease expires.
//!
//! `times.lease` is the interval between two renewals of a lease, and `times.removal_after` is how long a lease lasts.

use std::collections::BTreeMap;

use dchan_core::{Addr, Change, Incarnation, NodeEntry, NodeId, View};
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::members::set_replication;
use crate::{
    state::Shared,
    storage::Raft,
    types::{Command, CommandId, Metrics},
};

/// Removes nodes whose leases have expired from the view, and then stops replicating to those that are learners. Also
/// removes nodes that another node has replaced at their address. Call it only while this leader has a quorum:
/// otherwise leases may have expired because this node is cut off.
pub(super) async fn remove_silent_nodes(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    let view = shared.view();
    let now = Instant::now();

    // Every node in the view needs a lease, and so does every node that gets the log, whether or not it has registered.
    let members = metrics.membership_config.membership();
    let replicated = members.nodes().map(|(id, _)| NodeId(*id));
    let known = view.nodes.keys().copied().chain(replicated);
    let mut silent = {
        let mut leases = shared.state.leases.lock();
        // The leader never removes itself.
        leases.renew(shared.me.id, now);
        // This returns the expired leases. It also gives new nodes a lease, and forgets all nodes but `known`.
        leases.check(metrics.current_term, known, now)
    };

    let replaced = replaced_nodes(shared, &view, members.voter_ids()).await;
    for node in &replaced {
        // Its lease may have expired too.
        if !silent.contains(node) {
            silent.push(*node);
        }
    }

    let are_removed = remove_from_view(shared, raft, &view, &silent, &replaced).await;
    if !are_removed {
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
    // A voter stays silent in every round after its removal, because it remains in the Raft membership.
    let listed: Vec<(NodeId, &NodeEntry)> =
        silent.iter().filter_map(|id| Some((*id, view.nodes.get(id)?))).collect();
    if listed.is_empty() {
        return true;
    }

    let removals: Vec<_> = listed.iter().map(|(id, node)| (*id, node.incarnation)).collect();
    let is_committed = commit_removal(shared, raft, &removals).await;
    if !is_committed {
        return false;
    }

    for (id, node) in listed {
        let addr = &node.addr;
        if replaced.contains(&id) {
            tracing::info!(peer = %id, %addr, "node removed from the cluster: a new node runs at its address");
        } else {
            tracing::warn!(peer = %id, %addr, "node removed from the cluster: its lease expired");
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
    let changes: Vec<Change> = nodes
        .iter()
        .map(|&(id, incarnation)| Change::NodeGone { id, incarnation })
        .collect();
    let id = CommandId {
        node: shared.me.id,
        boot: shared.me.boot,
        // This field only serves to recognise a retry, so it is not read for this command.
        first_incarnation: 0,
        sequence: CommandId::NOT_RETRIED,
    };
    let Ok(command) = Command::new(id, &changes) else {
        return false;
    };

    let written = timeout(shared.config.times.request, raft.client_write(command)).await;
    matches!(written, Ok(Ok(_)))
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

    let now = Instant::now();
    let mut replaced = Vec::new();
    for (addr, ids) in by_addr {
        if ids.len() < 2 {
            continue;
        }

        // Several running nodes can share an address, as behind a load balancer. So a node counts as the successor only
        // if it is the only one there that still renews its lease.
        let (mut late, live): (Vec<NodeId>, Vec<NodeId>) =
            ids.into_iter().partition(|id| is_renewal_late(shared, *id, now));
        let [successor] = live[..] else {
            continue;
        };

        // A node that has renewed its lease since the successor got its own has run beside it, and was not replaced.
        late.retain(|id| {
            !voters.contains(id) && shared.state.leases.lock().may_be_replaced(*id, successor)
        });
        if !late.is_empty()
            && shared.peers.is_at(successor, addr, shared.config.times.request).await
        {
            replaced.extend(late);
        }
    }

    replaced.sort();
    replaced
}

/// Whether a node has not renewed its lease for two intervals. Even a watcher renews it more often than that.
fn is_renewal_late(shared: &Shared, id: NodeId, now: Instant) -> bool {
    let time = shared.state.leases.lock().time_since_renewal(id, now);
    time.is_some_and(|time| time > shared.config.times.lease * 2)
}
