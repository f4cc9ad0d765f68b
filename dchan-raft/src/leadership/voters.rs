//! Changes the set of voters at an operator's request, with Raft's joint consensus.

use std::{collections::BTreeSet, time::Duration};

use dchan_core::{Addr, NodeId, RequestError};
use futures::future::join_all;
use openraft::{BasicNode, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;

use super::{
    members::{replication_addr, set_replication},
    vote_transfer::has_caught_up,
};
use crate::{
    RaftConfig,
    network::{CallError, ClusterStatus, Request, Response, VoterChange},
    state::Shared,
    storage::Raft,
    telemetry::targets,
};

/// Works on a change of the voters for up to three quarters of the request timeout. After [`Response::Retry`],
/// repeating the request continues the change.
pub(super) async fn change_voters(shared: &Shared, raft: &Raft, change: VoterChange) -> Response {
    let within = shared.config.times.request * 3 / 4;
    match timeout(within, try_change(shared, raft, &change)).await {
        Ok(Ok(())) => Response::Done,
        Ok(Err(Obstacle::Lasting(reason))) => Response::Refused(reason),
        Ok(Err(Obstacle::Passing)) | Err(_) => Response::Retry,
    }
}

/// The reason why a change of the voters was not made.
enum Obstacle {
    /// The operator must do something first.
    Lasting(String),
    /// The same request may succeed later.
    Passing,
}

async fn try_change(shared: &Shared, raft: &Raft, change: &VoterChange) -> Result<(), Obstacle> {
    if !change.forced {
        refuse_if_old_nodes(shared, raft, within(shared)).await?;
    }
    let before: BTreeSet<u64> = raft.voter_ids().collect();
    let mut after = before.clone();
    if let Some(addr) = &change.removed {
        after.retain(|id| !is_at(shared, raft, NodeId(*id), addr));
    }
    if let Some(addr) = &change.added {
        after.insert(prepare_voter(shared, raft, addr).await?.0);
    }
    if after == before {
        return Ok(());
    }
    if after.is_empty() {
        return Err(Obstacle::Lasting("this is the last founder: add another one first".into()));
    }
    if after.len() > RaftConfig::MAX_FOUNDERS.max(before.len()) {
        let most = RaftConfig::MAX_FOUNDERS;
        return Err(Obstacle::Lasting(format!("there are {most} founders, which is the most")));
    }
    if !shared.state.member_changes.replace_voters(raft, after.clone()).await {
        return Err(Obstacle::Passing);
    }
    let names = |ids: &BTreeSet<u64>| ids.iter().map(|id| NodeId(*id)).collect::<Vec<_>>();
    tracing::info!(target: targets::LEADER, before = ?names(&before), after = ?names(&after), "the founders have changed");
    Ok(())
}

/// How long to wait for one answer of another node.
fn within(shared: &Shared) -> Duration {
    shared.config.times.request / 4
}

/// Whether a voter has this address, in the view or, if it is not there, in the Raft membership.
fn is_at(shared: &Shared, raft: &Raft, id: NodeId, addr: &Addr) -> bool {
    let listed = shared.peers.addr_of(id).map(|addr| addr.to_string());
    listed.or_else(|| replication_addr(raft, id)).is_some_and(|known| known == addr.as_str())
}

/// Refuses the change if there are nodes of release 0.2 or earlier. Such nodes are learners, and are recognised by
/// their status response.
async fn refuse_if_old_nodes(
    shared: &Shared,
    raft: &Raft,
    within: Duration,
) -> Result<(), Obstacle> {
    let learners = raft.learner_ids().map(NodeId);
    let found = learners.filter_map(|id| Some((id, shared.peers.addr_of(id)?)));
    let asked = found.map(|(id, addr)| async move {
        let status = shared.peers.status_of(id, &addr, within).await;
        matches!(status, Ok((_, false))).then(|| addr.to_string())
    });
    let old: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
    if old.is_empty() {
        return Ok(());
    }
    Err(Obstacle::Lasting(format!(
        "nodes of dchan 0.2 or earlier look for the cluster only at the founders that they were started with: {}. Upgrade \
         them first, or force the change and start them anew with the new list",
        old.join(", ")
    )))
}

/// Adds the node at this address as a learner and waits until it has caught up, so that it can vote immediately.
/// Returns its id.
async fn prepare_voter(shared: &Shared, raft: &Raft, addr: &Addr) -> Result<NodeId, Obstacle> {
    let found = match shared.peers.requests.identify(addr, within(shared)).await {
        Ok(found) => found,
        Err(RequestError::Unreachable { reason, .. }) => {
            return Err(Obstacle::Lasting(format!(
                "no node of this cluster answers at {addr}: start one there first ({reason})"
            )));
        }
        Err(_) => return Err(Obstacle::Passing),
    };
    let id = found.id;
    if id == shared.me.id || raft.voter_ids().any(|voter| voter == id.0) {
        return Ok(id);
    }
    // The node may have joined the cluster after its handshake, so ask for its current status.
    let status = shared.peers.status_of(id, addr, within(shared)).await;
    let (status, _) = status.map_err(|_| Obstacle::Passing)?;
    if !matches!(status, ClusterStatus::Joined { cluster, .. } if Some(cluster) == shared.peers.cluster())
    {
        return Err(Obstacle::Lasting(format!(
            "the node at {addr} has not joined this cluster: start it with --peers first"
        )));
    }
    if replication_addr(raft, id).is_none() {
        match shared.peers.call(id, addr, Request::RunRaft, within(shared)).await {
            Ok(Response::Done) => {}
            Err(CallError::Refused(reason)) => return Err(Obstacle::Lasting(reason)),
            _ => return Err(Obstacle::Passing),
        }
        if !set_replication(shared, raft, id, Some(BasicNode::new(addr))).await {
            return Err(Obstacle::Passing);
        }
    }
    let mut metrics = raft.metrics();
    loop {
        let is_ready = has_caught_up(&metrics.borrow_watched(), id.0);
        if is_ready {
            return Ok(id);
        }
        metrics.changed().await.map_err(|_| Obstacle::Passing)?;
    }
}
