//! Handles the requests that only the leader can serve.

use dchan_core::{Addr, NodeId};
use openraft::{BasicNode, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, timeout};

use super::{
    authorize,
    members::{replication_addr, set_replication},
    quorum::has_quorum,
    voters::change_voters,
};
use crate::{
    network::{LeaseStatus, ProcessInstance, Request, Response},
    state::Shared,
    storage::Raft,
    telemetry::Malformed,
    types::Command,
};

/// Handles a request for the leader. Responds with [`Response::NotLeader`] if this node is not the leader, or if its
/// log is from before the cluster's last recovery.
pub(crate) async fn handle_request(shared: &Shared, from: NodeId, request: Request) -> Response {
    let Some(raft) = shared.current_raft().filter(|raft| raft.is_leader()) else {
        return Response::NotLeader(shared.leader());
    };

    match request {
        Request::Propose(command) => propose(shared, raft, from, command).await,
        Request::Join { addr } => join(shared, raft, from, addr).await,
        Request::RenewLease(_) => renew_lease(shared, raft, from),
        // Only a voter may speak for another node.
        Request::RenewLeaseOf(node) if raft.voter_ids().any(|id| id == from.0) => {
            renew_lease(shared, raft, node)
        }
        Request::Leave => leave(shared, raft, from).await,
        Request::ChangeVoters(change) => change_voters(shared, raft, change).await,
        _ => Response::Refused("not a request for the leader".into()),
    }
}

/// Writes a command to the log if the node `from` may propose it, and responds when it is committed. The response is
/// [`Response::Retry`] if that takes longer than the request timeout.
async fn propose(shared: &Shared, raft: &Raft, from: NodeId, command: Command) -> Response {
    if let Err(reason) = check_command(shared, raft, from, &command) {
        shared.telemetry().report_malformed(Malformed::Command, &reason);
        return Response::Refused(reason.into());
    }

    // A watcher, which runs no Raft, sends no `Join`. So its first command is where the leader logs that it joins.
    let is_new = !shared.view().nodes.contains_key(&from) && replication_addr(raft, from).is_none();

    let written = timeout(shared.config.times.request, raft.client_write(command)).await;
    match written {
        Ok(Ok(done)) => {
            if is_new && let Some(node) = shared.view().nodes.get(&from) {
                log_joined(shared, from, &node.addr);
            }
            Response::Committed(done.data)
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "a command was not logged");
            // This node may still be reported as the leader, and must not send the caller back to itself.
            Response::NotLeader(shared.leader().filter(|(id, _)| *id != shared.me.id))
        }
        // The command may still be committed. A retry is safe, because the state machine recognises a repeated command.
        Err(_) => Response::Retry,
    }
}

/// Checks that the command is one of the node `from`, is not too large, and changes only entries of that node. A voter
/// may change any entry.
fn check_command(
    shared: &Shared,
    raft: &Raft,
    from: NodeId,
    command: &Command,
) -> Result<(), &'static str> {
    if command.id.node != from || command.changes.len() > shared.config.limits.entry {
        return Err("a command of another node, or one that is too large");
    }
    let changes = command.decode_changes().map_err(|_| "changes that cannot be decoded")?;

    // A voter may change anything: it could also become the leader.
    let is_voter = raft.voter_ids().any(|id| id == from.0);
    if is_voter || authorize::changes_only_own_entries(from, &changes, &shared.view()) {
        return Ok(());
    }
    Err("changes of another node's entries, from a node without a vote")
}

/// Makes openraft replicate the log to the node `from` at this address. A new node becomes a learner, which has no
/// vote.
async fn join(shared: &Shared, raft: &Raft, from: NodeId, addr: Addr) -> Response {
    if replication_addr(raft, from).as_deref() == Some(addr.as_str()) {
        return Response::Done;
    }

    log_joined(shared, from, &addr);
    let is_done = set_replication(shared, raft, from, Some(BasicNode::new(&addr))).await;
    done_or_retry(is_done)
}

/// Logs that a node joins the cluster.
fn log_joined(shared: &Shared, id: NodeId, addr: &Addr) {
    tracing::info!(peer = %id, %addr, "a node joins");
    // A founder that was alone could lose its data without harm. Now another node relies on it.
    shared.warn_if_not_durable();
}

/// Makes openraft stop replicating to the node `from`, which leaves the cluster. Does nothing for a voter: a founder
/// that leaves keeps its vote, so that it can come back.
async fn leave(shared: &Shared, raft: &Raft, from: NodeId) -> Response {
    let is_learner = raft.learner_ids().any(|id| id == from.0);
    if !is_learner {
        return Response::Done;
    }

    let is_done = set_replication(shared, raft, from, None).await;
    done_or_retry(is_done)
}

/// The response to `Join` and `Leave`. If the change is not committed yet, the sender repeats its request.
fn done_or_retry(is_done: bool) -> Response {
    if is_done { Response::Done } else { Response::Retry }
}

/// Renews the lease of the node `from`, and responds with the node's registration. If this leader has no quorum, the
/// response tells the node to retry or to find another leader.
fn renew_lease(shared: &Shared, raft: &Raft, from: NodeId) -> Response {
    shared.state.leases.lock().renew(from, Instant::now());
    if has_quorum(shared, raft) {
        return Response::Lease(lease_status(shared, raft, from));
    }

    // A new leader will have its quorum shortly. A leader that has lost its quorum may have been replaced, so the node
    // should look for the successor.
    let had_quorum = raft.metrics().borrow_watched().last_quorum_acked.is_some();
    if had_quorum {
        Response::NotLeader(None)
    } else {
        Response::Retry
    }
}

/// How the node `from` is registered with this leader. From this the node decides whether it must join or register
/// again.
fn lease_status(shared: &Shared, raft: &Raft, from: NodeId) -> LeaseStatus {
    let view = shared.view();
    let entry = view.nodes.get(&from);
    let registered =
        entry.map(|node| ProcessInstance { boot: node.boot, incarnation: node.incarnation });
    LeaseStatus {
        version: view.version,
        registered,
        replication_addr: replication_addr(raft, from),
    }
}
