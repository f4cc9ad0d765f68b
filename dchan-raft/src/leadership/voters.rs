//! Changes the set of voters at an operator's request, with Raft's membership change and a strict reconfiguration check.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dchan_core::{Addr, NodeId, RequestError};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use openraft::{ReadPolicy, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;

use super::{
    members::{replication_addr, start_replication},
    vote_transfer::has_caught_up,
};
use crate::{
    RaftConfig,
    network::{CallError, ClusterStatus, Response, VoterChange},
    state::Shared,
    storage::Raft,
    telemetry::targets,
    types::StoredMembership,
};

/// Whether a node without a data directory may become a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataDirRule {
    Required,
    Optional,
}

/// Works on a change of the voters for up to three quarters of the request timeout. After [`Response::Retry`],
/// repeating the request continues the change.
pub(super) async fn change_voters(
    shared: &Shared,
    raft: &Raft,
    change: VoterChange,
    rule: DataDirRule,
) -> Response {
    let within = shared.config.times.request * 3 / 4;
    match timeout(within, try_change(shared, raft, &change, rule)).await {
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

type Voters = BTreeSet<u64>;

async fn try_change(
    shared: &Shared,
    raft: &Raft,
    change: &VoterChange,
    rule: DataDirRule,
) -> Result<(), Obstacle> {
    let members = settled_members(raft).await?;
    let before: Voters = members.voter_ids().collect();
    let Some((after, new)) = plan(shared, raft, &before, change).await? else {
        return Ok(());
    };
    if !change.forced {
        refuse_if_old_nodes(shared, raft).await?;
    }
    if let Some((id, addr)) = new.zip(change.added.as_ref()) {
        prepare_voter(shared, raft, id, addr, rule).await?;
    }
    refuse_unless_majorities_answer(shared, raft, &before, &after).await?;
    if !shared.state.member_changes.replace_voters(raft, &members, after.clone()).await {
        return Err(Obstacle::Passing);
    }
    let names = |ids: &Voters| ids.iter().map(|id| NodeId(*id)).collect::<Vec<_>>();
    tracing::info!(target: targets::LEADER, before = ?names(&before), after = ?names(&after), "the founders have changed");
    Ok(())
}

/// Returns the Raft membership if no change is in progress. An earlier attempt at the same change, at this leader or a
/// previous one, has then either taken effect or never will.
async fn settled_members(raft: &Raft) -> Result<Arc<StoredMembership>, Obstacle> {
    raft.ensure_linearizable(ReadPolicy::ReadIndex)
        .await
        .map_err(|_| Obstacle::Passing)?;
    let settled = raft.with_raft_state(|state| {
        let (committed, last) =
            (state.membership_state.committed(), state.membership_state.effective());
        let is_uniform = last.membership().get_joint_config().len() == 1;
        (is_uniform && committed.log_id() == last.log_id()).then(|| last.clone())
    });
    settled.await.ok().flatten().ok_or(Obstacle::Passing)
}

/// Returns the voters after the change, and the one of them that is new. Returns `None` if the change has been made.
async fn plan(
    shared: &Shared,
    raft: &Raft,
    before: &Voters,
    change: &VoterChange,
) -> Result<Option<(Voters, Option<NodeId>)>, Obstacle> {
    let refuse = |reason| Err(Obstacle::Lasting(reason));
    let is_at = |id: &u64, addr: &Addr| addr_of(shared, raft, *id).as_ref() == Some(addr);
    let mut after = before.clone();
    after.retain(|id| !change.removed.as_ref().is_some_and(|addr| is_at(id, addr)));
    let (has_removed, mut new) = (after.len() < before.len(), None);
    if let Some(added) = &change.added {
        let id = identify(shared, added).await?;
        new = Some(id).filter(|id| !before.contains(&id.0));
        match &change.removed {
            Some(removed) if has_removed && after.contains(&id.0) => {
                return refuse(format!(
                    "{added} is a founder already, so there would be one fewer: name a node without a vote, or \
                     remove {removed}"
                ));
            }
            Some(removed) if !has_removed && new.is_some() => {
                return refuse(format!("{removed} is no founder any more"));
            }
            _ if new.is_some() && after.iter().any(|id| is_at(id, added)) => {
                return refuse(format!(
                    "an earlier node at {added} still has a vote: replace {added} with {added} instead"
                ));
            }
            _ => after.insert(id.0),
        };
    }
    if after.is_empty() {
        return refuse("this is the last founder: add another one first".into());
    }
    if after.len() > RaftConfig::MAX_FOUNDERS.max(before.len()) {
        return refuse(format!(
            "there are {} founders, which is the most",
            RaftConfig::MAX_FOUNDERS
        ));
    }
    Ok((after != *before).then_some((after, new)))
}

/// How long to wait for one answer of another node.
fn answer_timeout(shared: &Shared) -> Duration {
    shared.config.times.request / 4
}

/// The address of a node in the view or, if it is not there, in the Raft membership.
fn addr_of(shared: &Shared, raft: &Raft, id: u64) -> Option<Addr> {
    shared
        .peers
        .addr_of(NodeId(id))
        .or_else(|| replication_addr(raft, NodeId(id))?.parse().ok())
}

/// Returns the id of the node that is to become a voter.
async fn identify(shared: &Shared, addr: &Addr) -> Result<NodeId, Obstacle> {
    let reason = match shared.peers.requests.identify(addr, answer_timeout(shared)).await {
        Ok(found) => return Ok(found.id),
        Err(RequestError::Unreachable { reason, .. }) => reason,
        Err(error @ RequestError::TimedOut) => error.to_string(),
        Err(_) => return Err(Obstacle::Passing),
    };
    // A node of the cluster may be slow, or have to be reached through another node.
    let mut listed = shared.view().nodes.clone().into_iter();
    match listed.find(|(id, node)| node.addr == *addr && shared.is_linked(*id)) {
        Some((id, _)) => Ok(id),
        None => Err(Obstacle::Lasting(format!(
            "no node of this cluster answers at {addr}: start one there first ({reason})"
        ))),
    }
}

/// Refuses the change if there are nodes of release 0.2 or earlier. Such nodes are learners, and are recognised by
/// their status response.
async fn refuse_if_old_nodes(shared: &Shared, raft: &Raft) -> Result<(), Obstacle> {
    let learners = raft.learner_ids().map(NodeId);
    let found = learners.filter_map(|id| Some((id, shared.peers.addr_of(id)?)));
    let asked = found.map(|(id, addr)| async move {
        let status = shared.peers.status_of(id, &addr, answer_timeout(shared)).await;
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

/// Adds a node as a learner and waits until it has caught up, so that it can vote immediately.
async fn prepare_voter(
    shared: &Shared,
    raft: &Raft,
    id: NodeId,
    addr: &Addr,
    rule: DataDirRule,
) -> Result<(), Obstacle> {
    let within = answer_timeout(shared);
    // The node may have joined the cluster after its handshake, so ask for its current status.
    let (status, serves_views) = match shared.peers.status_of(id, addr, within * 2).await {
        Ok(answer) => answer,
        Err(CallError::Request(
            error @ (RequestError::TimedOut | RequestError::Unreachable { .. }),
        )) => {
            return Err(Obstacle::Lasting(format!("the node at {addr} does not answer: {error}")));
        }
        Err(_) => return Err(Obstacle::Passing),
    };
    if !matches!(status, ClusterStatus::Joined { cluster, .. } if Some(cluster) == shared.peers.cluster())
    {
        return Err(Obstacle::Lasting(format!(
            "the node at {addr} has not joined this cluster: start it with --peers first"
        )));
    }
    let profile = shared.peers.profile_of(id, addr, within).await.map_err(|_| Obstacle::Passing)?;
    if rule == DataDirRule::Required && profile.is_some_and(|its| !shared.is_as_durable(&its)) {
        return Err(Obstacle::Lasting(format!(
            "the node at {addr} has no data directory, so it would lose its vote at each restart. Give it one \
             (`data_dir`, `--data`), or allow that (`without_data_dir`, `--without-data-dir`)"
        )));
    }
    // Nodes of release 0.2 or earlier are learners in any case.
    let started = if serves_views {
        start_replication(shared, raft, id, addr, within).await
    } else {
        Ok(())
    };
    match started {
        Ok(()) => {}
        Err(CallError::Refused(reason)) => return Err(Obstacle::Lasting(reason)),
        Err(_) => return Err(Obstacle::Passing),
    }
    let mut metrics = raft.metrics();
    while !has_caught_up(&metrics.borrow_watched(), id.0) {
        metrics.changed().await.map_err(|_| Obstacle::Passing)?;
    }
    Ok(())
}

/// Refuses the change unless a majority of the old voters and a majority of the new voters answer now. A change
/// can need both for every commit from its first entry on, so without them the cluster could not even undo the change.
async fn refuse_unless_majorities_answer(
    shared: &Shared,
    raft: &Raft,
    before: &Voters,
    after: &Voters,
) -> Result<(), Obstacle> {
    let can_vote = async |id: u64| {
        let addr = addr_of(shared, raft, id)?;
        if id != shared.me.id.0 {
            let within = answer_timeout(shared) * 3 / 2;
            let profile = shared.peers.profile_of(NodeId(id), &addr, within).await.ok()?;
            profile.is_none_or(|its| its.can_vote).then_some(())?;
        }
        Some(id)
    };
    let mut asked: FuturesUnordered<_> = before.union(after).copied().map(can_vote).collect();
    let mut answering = Voters::new();
    let lacks_majority = |of: &Voters, answering: &Voters| (of & answering).len() <= of.len() / 2;
    while let Some(lacking) = [after, before].into_iter().find(|of| lacks_majority(of, &answering))
    {
        let Some(answer) = asked.next().await else {
            let silent = lacking.difference(&answering).filter_map(|id| addr_of(shared, raft, *id));
            return Err(Obstacle::Lasting(format!(
                "the cluster would lose its quorum, because only {} of the {} founders {} the change can vote. Start or \
                 replace these first: {}",
                (lacking & &answering).len(),
                lacking.len(),
                if lacking == after { "after" } else { "before" },
                silent.map(|addr| addr.to_string()).collect::<Vec<_>>().join(", ")
            )));
        };
        answering.extend(answer);
    }
    Ok(())
}
