//! Lists the founders (Raft voters), and asks the leader to change them.

use dchan_core::{Addr, Founder, FounderChange, MembershipError, NodeId, RequestError};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use crate::{
    leader_client::call_leader,
    network::{CallError, Request, Response, VoterChange},
    state::Shared,
    telemetry::targets,
    views,
};

/// Returns the voters, sorted by address.
pub(super) fn list(shared: &Shared) -> Vec<Founder> {
    let view = shared.view();
    let founders = shared.voters().into_iter().filter_map(|(id, configured)| {
        let listed = view.nodes.get(&id).map(|node| node.addr.clone());
        let is_listed = listed.is_some();
        Some(Founder::new(id, listed.or(configured)?, view.leader == Some(id), is_listed))
    });
    let mut founders: Vec<Founder> = founders.collect();
    founders.sort_by(|one, other| one.addr.cmp(&other.addr));
    founders
}

/// Sends the change to the leader, and retries until the leader has committed or refused it. A refusal proves that
/// nothing changes, unless an earlier attempt got no response: that one may still be on its way.
pub(super) async fn change(shared: &Shared, change: FounderChange) -> Result<(), MembershipError> {
    let refused = MembershipError::FoundersNotChanged;
    let FounderChange { added, removed, forced, allows_no_data_dir, .. } = change;
    if let Some(removed) = &removed {
        let founders = list(shared);
        if founders.iter().all(|founder| founder.addr != *removed) {
            let known: Vec<_> = founders.iter().map(|founder| founder.addr.as_str()).collect();
            return Err(refused(format!(
                "{removed} is no founder: these are {}",
                known.join(", ")
            )));
        }
    }
    let change = VoterChange { added, removed, forced };
    let mut checked = None;
    let mut may_be_in_flight = false;
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    let mut log_backoff = shared.log_backoff();
    loop {
        let response = match is_leader_current(shared, &mut checked).await {
            Ok(true) if allows_no_data_dir => {
                call_leader(shared, Request::ChangeVotersWithoutDataDir(change.clone())).await
            }
            Ok(_) => call_leader(shared, Request::ChangeVoters(change.clone())).await,
            // The change was not sent.
            Err(_) => Err(CallError::NoLeader),
        };
        match response {
            Ok(Response::Done) => {
                // The change is committed, even if this node does not learn of it within the timeout.
                let _is_known = timeout(shared.config.times.request, learn(shared, &change)).await;
                return Ok(());
            }
            Ok(Response::Refused(reason)) | Err(CallError::Refused(reason)) => {
                return Err(if may_be_in_flight {
                    MembershipError::Unknown(reason)
                } else {
                    refused(reason)
                });
            }
            Err(CallError::Request(RequestError::TimedOut | RequestError::Broken)) => {
                may_be_in_flight = true
            }
            // The leader may have changed, or needs more time.
            Ok(_) | Err(_) => {}
        }
        shared.log_waiting(&mut log_backoff, "a change of the founders");
        tokio::select! {
            biased;
            () = shared.tasks.stop.cancelled() => return Err(MembershipError::Stopped),
            _ = shared.pause_until_new_leader(backoff.next_wait()) => {}
        }
    }
}

/// Returns `false`, and logs a warning, if the known leader is of release 0.3 or earlier. Fails if it does not answer.
/// `checked` keeps the result for the last leader that has answered.
async fn is_leader_current(
    shared: &Shared,
    checked: &mut Option<(NodeId, bool)>,
) -> Result<bool, CallError> {
    let Some((id, addr)) = shared.leader().filter(|(id, _)| *id != shared.me.id) else {
        return Ok(true);
    };
    if let Some((_, is_current)) = checked.filter(|(leader, _)| *leader == id) {
        return Ok(is_current);
    }
    let is_current =
        shared.peers.profile_of(id, &addr, shared.config.times.request).await?.is_some();
    if !is_current {
        tracing::warn!(target: targets::MEMBERS, leader = %addr, "the leader runs dchan 0.3 or earlier, which does not check that a change of the founders is safe");
    }
    *checked = Some((id, is_current));
    Ok(is_current)
}

/// Waits until this node's [`list`] reflects a change that the leader has committed.
async fn learn(shared: &Shared, VoterChange { added, removed, .. }: &VoterChange) {
    let Some(raft) = shared.raft.get() else {
        return views::fetch_voters(shared).await;
    };
    let votes = |addr: &Addr| list(shared).iter().any(|founder| founder.addr == *addr);
    let is_known = || added.iter().all(votes) && (removed == added || !removed.iter().any(votes));
    let mut metrics = raft.metrics();
    while !is_known() && metrics.changed().await.is_ok() {}
}
