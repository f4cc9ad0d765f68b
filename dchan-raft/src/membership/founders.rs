//! Lists the founders (Raft voters), and asks the leader to change them.

use dchan_core::{Addr, Founder, FounderChange, MembershipError, RequestError};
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
    let request = match is_leader_current(shared).await && allows_no_data_dir {
        true => Request::ChangeVotersWithoutDataDir(change.clone()),
        false => Request::ChangeVoters(change.clone()),
    };
    let mut may_be_in_flight = false;
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    let mut log_backoff = shared.log_backoff();
    loop {
        match call_leader(shared, request.clone()).await {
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
            () = shared.pause_until_new_leader(backoff.next_wait()) => {}
        }
    }
}

/// Returns `false`, and logs a warning, if the leader is known to be of release 0.3 or earlier.
async fn is_leader_current(shared: &Shared) -> bool {
    let Some((id, addr)) = shared.leader().filter(|(id, _)| *id != shared.me.id) else {
        return true;
    };
    let is_old =
        matches!(shared.peers.profile_of(id, &addr, shared.config.times.request).await, Ok(None));
    if is_old {
        tracing::warn!(target: targets::MEMBERS, leader = %addr, "the leader runs dchan 0.3 or earlier, which does not check that a change of the founders is safe");
    }
    !is_old
}

/// Waits until this node's [`list`] reflects a change that the leader has committed.
async fn learn(shared: &Shared, VoterChange { added, removed, .. }: &VoterChange) {
    let Some(raft) = shared.raft.get() else { return views::fetch_voters(shared).await };
    let votes = |addr: &Addr| list(shared).iter().any(|founder| founder.addr == *addr);
    let is_known = || added.iter().all(votes) && (removed == added || !removed.iter().any(votes));
    let mut metrics = raft.metrics();
    while !is_known() && metrics.changed().await.is_ok() {}
}
