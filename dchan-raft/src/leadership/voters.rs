//! Changes the set of voters at an operator's request, with Raft's membership change and a strict reconfiguration
//! check: the leader refuses a change that could cost the cluster its quorum (rule `founder-changes`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dchan_core::{Addr, NodeId, RequestError};
use futures::{StreamExt, stream::FuturesUnordered};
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
    types::StoredMembership,
};

/// Works on a change of the voters for up to three quarters of the request timeout. After [`Response::Retry`],
/// repeating the request continues the change.
pub(super) async fn change_voters(shared: &Shared, raft: &Raft, change: VoterChange) -> Response {
    // The last quarter is for the response to arrive before the sender gives up on it.
    let within = shared.config.times.request * 3 / 4;
    match timeout(within, try_change(shared, raft, &change)).await {
        Ok(Ok(())) => Response::Done,
        Ok(Err(Obstacle::Permanent(reason))) => Response::Refused(reason),
        Ok(Err(Obstacle::Transient)) | Err(_) => Response::Retry,
    }
}

/// The reason why a change of the voters was not made.
enum Obstacle {
    /// The operator must do something first.
    Permanent(String),
    /// The same request may succeed later.
    Transient,
}

type Voters = BTreeSet<u64>;

/// What a change leads to.
struct Plan {
    /// The voters after the change.
    after: Voters,
    /// The node that gets a vote, if there is one.
    new_voter: Option<NodeId>,
}

/// Plans a change, checks that it is safe, and commits it. Succeeds at once if an earlier attempt has made it.
///
/// A change adds the node at one address, removes the voter at one address, or does both, which is a *replacement*.
async fn try_change(shared: &Shared, raft: &Raft, change: &VoterChange) -> Result<(), Obstacle> {
    let members = settled_members(raft).await?;
    let before: Voters = members.voter_ids().collect();
    let Some(Plan { after, new_voter }) = plan(shared, raft, &before, change).await? else {
        return Ok(());
    };

    if let Some(id) = new_voter
        && let Some(addr) = &change.added
    {
        prepare_voter(shared, raft, id, addr, change.allows_no_data_dir).await?;
    }
    // This check comes last, so that its answers are fresh when the change begins.
    refuse_unless_majorities_answer(shared, raft, &before, &after).await?;

    let is_committed =
        shared.state.member_changes.replace_voters(raft, &members, after.clone()).await;
    if !is_committed {
        return Err(Obstacle::Transient);
    }

    let names = |ids: &Voters| ids.iter().map(|id| NodeId(*id)).collect::<Vec<_>>();
    tracing::info!(before = ?names(&before), after = ?names(&after), "the founders have changed");
    Ok(())
}

/// Returns the Raft membership if no change is in progress. An earlier attempt at the same change, at this leader or a
/// previous one, has then either taken effect or never will.
async fn settled_members(raft: &Raft) -> Result<Arc<StoredMembership>, Obstacle> {
    // This confirms that the node still leads, and that it has applied all that earlier leaders have committed.
    raft.ensure_linearizable(ReadPolicy::ReadIndex)
        .await
        .map_err(|_| Obstacle::Transient)?;

    let settled = raft.with_raft_state(|state| {
        let last = state.membership_state.effective();
        let is_committed = state.membership_state.committed().log_id() == last.log_id();
        // A change passes through a joint configuration, which has both the old and the new voters.
        let is_uniform = last.membership().get_joint_config().len() == 1;
        if is_uniform && is_committed {
            Some(last.clone())
        } else {
            None
        }
    });
    match settled.await {
        Ok(Some(members)) => Ok(members),
        Ok(None) | Err(_) => Err(Obstacle::Transient),
    }
}

/// Works out what a change leads to, and refuses it if that makes no sense. Returns `None` if the change has been made.
async fn plan(
    shared: &Shared,
    raft: &Raft,
    before: &Voters,
    change: &VoterChange,
) -> Result<Option<Plan>, Obstacle> {
    let refuse = |reason| Err(Obstacle::Permanent(reason));
    let is_at = |id: &u64, addr: &Addr| addr_of(shared, raft, *id).as_ref() == Some(addr);

    let mut after = before.clone();
    if let Some(removed) = &change.removed {
        after.retain(|id| !is_at(id, removed));
    }
    let has_removed = after.len() < before.len();

    let mut new_voter = None;
    if let Some(added) = &change.added {
        let id = identify(shared, added).await?;
        let is_new = !before.contains(&id.0);

        // A replacement must not do only one of its halves. If it does neither, an earlier attempt has made it.
        if let Some(removed) = &change.removed {
            if has_removed && after.contains(&id.0) {
                return refuse(format!(
                    "{added} is a founder already, so there would be one fewer: name a node without a vote, or \
                     remove {removed}"
                ));
            }
            if !has_removed && is_new {
                return refuse(format!("{removed} is no founder any more"));
            }
        }

        if is_new {
            if after.iter().any(|voter| is_at(voter, added)) {
                return refuse(format!(
                    "an earlier node at {added} still has a vote: replace {added} with {added} instead"
                ));
            }
            new_voter = Some(id);
        }
        after.insert(id.0);
    }

    if after.is_empty() {
        return refuse("this is the last founder: add another one first".into());
    }
    // A cluster that is above the limit already may still replace and remove founders.
    if after.len() > RaftConfig::MAX_FOUNDERS.max(before.len()) {
        return refuse(format!(
            "there are {} founders, which is the most",
            RaftConfig::MAX_FOUNDERS
        ));
    }

    if after == *before {
        return Ok(None);
    }
    Ok(Some(Plan { after, new_voter }))
}

/// How long to wait for one answer of another node.
fn answer_timeout(shared: &Shared) -> Duration {
    shared.config.times.request / 4
}

/// The address of a node in the view or, if it is not there, in the Raft membership.
fn addr_of(shared: &Shared, raft: &Raft, id: u64) -> Option<Addr> {
    if let Some(addr) = shared.peers.addr_of(NodeId(id)) {
        return Some(addr);
    }
    replication_addr(raft, NodeId(id))?.parse().ok()
}

/// Returns the id of the node that is to become a voter.
async fn identify(shared: &Shared, addr: &Addr) -> Result<NodeId, Obstacle> {
    let reason = match shared.peers.requests.identify(addr, answer_timeout(shared)).await {
        Ok(found) => return Ok(found.id),
        Err(RequestError::Unreachable { reason, .. }) => reason,
        Err(error @ RequestError::TimedOut) => error.to_string(),
        Err(_) => return Err(Obstacle::Transient),
    };

    // A node of the cluster may be slow, or have to be reached through another node. It counts if it is connected.
    let view = shared.view();
    let listed = view
        .nodes
        .iter()
        .find(|(id, node)| node.addr == *addr && shared.is_linked(**id));
    match listed {
        Some((id, _)) => Ok(*id),
        None => Err(Obstacle::Permanent(format!(
            "no node of this cluster answers at {addr}: start one there first ({reason})"
        ))),
    }
}

/// Adds a node as a learner and waits until it has caught up, so that it can vote immediately.
async fn prepare_voter(
    shared: &Shared,
    raft: &Raft,
    id: NodeId,
    addr: &Addr,
    allows_no_data_dir: bool,
) -> Result<(), Obstacle> {
    let within = answer_timeout(shared);

    // The node may have joined the cluster after its handshake, so ask for its current status.
    let answer = shared.peers.status_of(id, addr, within * 2).await;
    let status = match answer {
        Ok(status) => status,
        Err(CallError::Request(
            error @ (RequestError::TimedOut | RequestError::Unreachable { .. }),
        )) => {
            return Err(Obstacle::Permanent(format!(
                "the node at {addr} does not answer: {error}"
            )));
        }
        Err(_) => return Err(Obstacle::Transient),
    };
    let has_joined = match status {
        ClusterStatus::Joined { cluster, .. } => Some(cluster) == shared.peers.cluster(),
        ClusterStatus::NotJoined { .. } => false,
    };
    if !has_joined {
        return Err(Obstacle::Permanent(format!(
            "the node at {addr} has not joined this cluster: start it with --peers first"
        )));
    }

    // A node without a data directory may become a voter only if this leader has none either, or if the change allows it.
    let profile = shared
        .peers
        .profile_of(id, addr, within)
        .await
        .map_err(|_| Obstacle::Transient)?;
    if !allows_no_data_dir && !shared.is_as_durable(&profile) {
        return Err(Obstacle::Permanent(format!(
            "the node at {addr} has no data directory, so it would lose its vote at each restart. Give it one \
             (`data_dir`, `--data`), or allow that (`without_data_dir`, `--without-data-dir`)"
        )));
    }

    match start_replication(shared, raft, id, addr, within).await {
        Ok(()) => {}
        Err(CallError::Refused(reason)) => return Err(Obstacle::Permanent(reason)),
        Err(_) => return Err(Obstacle::Transient),
    }

    let mut metrics = raft.metrics();
    while !has_caught_up(&metrics.borrow_watched(), id.0) {
        metrics.changed().await.map_err(|_| Obstacle::Transient)?;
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
    let mut asked: FuturesUnordered<_> = before
        .union(after)
        .copied()
        .map(|id| async move { (id, can_vote(shared, raft, id).await) })
        .collect();

    // The wait ends as soon as both majorities have answered, so that a voter that is down does not delay the change.
    let mut answering = Voters::new();
    loop {
        let (lacking, when) = if !has_majority(after, &answering) {
            (after, "after")
        } else if !has_majority(before, &answering) {
            (before, "before")
        } else {
            return Ok(());
        };

        let Some((id, is_able)) = asked.next().await else {
            let silent: Vec<String> = lacking
                .difference(&answering)
                .filter_map(|id| addr_of(shared, raft, *id))
                .map(|addr| addr.to_string())
                .collect();
            return Err(Obstacle::Permanent(format!(
                "the cluster would lose its quorum, because only {} of the {} founders {when} the change can vote. \
                 Start or replace these first: {}",
                lacking.intersection(&answering).count(),
                lacking.len(),
                silent.join(", ")
            )));
        };
        if is_able {
            answering.insert(id);
        }
    }
}

/// Whether a majority of `voters` is among `answering`.
fn has_majority(voters: &Voters, answering: &Voters) -> bool {
    voters.intersection(answering).count() > voters.len() / 2
}

/// Whether a node answers, and runs Raft with a log that is not from before the cluster's last recovery.
async fn can_vote(shared: &Shared, raft: &Raft, id: u64) -> bool {
    let Some(addr) = addr_of(shared, raft, id) else {
        return false;
    };
    if id == shared.me.id.0 {
        return true;
    }

    let within = answer_timeout(shared) * 3 / 2;
    let profile = shared.peers.profile_of(NodeId(id), &addr, within).await;
    profile.is_ok_and(|profile| profile.can_vote)
}
