//! Lists the founders (Raft voters), and asks the leader to change them.

use dchan_core::{Addr, Founder, FounderChange, MembershipError, RequestError};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use crate::{
    leader_client::call_leader,
    network::{CallError, Request, Response, VoterChange},
    state::Shared,
    views,
};

/// Returns the voters, sorted by address.
pub(super) fn list(shared: &Shared) -> Vec<Founder> {
    let view = shared.view();

    let mut founders = Vec::new();
    for (id, member_addr) in shared.voters() {
        // A founder that is down keeps its vote, but is not listed in the view.
        let listed_addr = view.nodes.get(&id).map(|node| node.addr.clone());
        let is_listed = listed_addr.is_some();
        let leads = view.leader == Some(id);
        if let Some(addr) = listed_addr.or(member_addr) {
            founders.push(Founder::new(id, addr, leads, is_listed));
        }
    }

    founders.sort_by(|one, other| one.addr.cmp(&other.addr));
    founders
}

/// Sends the change to the leader, and retries until the leader has committed or refused it. A refusal proves that
/// nothing changes, unless an earlier attempt got no response, and so may still be on its way.
pub(super) async fn change(shared: &Shared, change: FounderChange) -> Result<(), MembershipError> {
    let FounderChange { added, removed, allows_no_data_dir, .. } = change;
    // The leader cannot tell a wrong address from a removal that an earlier attempt has made, so it is checked here.
    if let Some(removed) = &removed {
        ensure_is_founder(shared, removed)?;
    }

    let change = VoterChange { added, removed, allows_no_data_dir };
    let mut may_be_in_flight = false;
    let mut backoff = shared.backoff(shared.config.times.backoff_max);
    let mut log_backoff = shared.log_backoff();
    loop {
        match call_leader(shared, Request::ChangeVoters(change.clone())).await {
            Ok(Response::Done) => {
                // The change is committed, even if this node does not learn of it within the timeout.
                let _is_known =
                    timeout(shared.config.times.request, wait_until_known(shared, &change)).await;
                return Ok(());
            }
            Ok(Response::Refused(reason)) | Err(CallError::Refused(reason)) => {
                if may_be_in_flight {
                    return Err(MembershipError::Unknown(reason));
                }
                return Err(MembershipError::FoundersNotChanged(reason));
            }
            Err(CallError::Request(RequestError::TimedOut | RequestError::Broken)) => {
                may_be_in_flight = true;
            }
            // The leader may have changed, or needs more time.
            Ok(_) | Err(_) => {}
        }

        log_backoff.log_waiting("a change of the founders", &shared.config.founders);
        tokio::select! {
            biased;
            () = shared.tasks.stop.cancelled() => return Err(MembershipError::Stopped),
            _ = shared.pause_until_new_leader(backoff.next_wait()) => {}
        }
    }
}

/// Fails unless one of the founders that this node knows has the address `removed`.
fn ensure_is_founder(shared: &Shared, removed: &Addr) -> Result<(), MembershipError> {
    let founders = list(shared);
    if founders.iter().any(|founder| founder.addr == *removed) {
        return Ok(());
    }

    let known: Vec<_> = founders.iter().map(|founder| founder.addr.as_str()).collect();
    let reason = format!("{removed} is no founder: these are {}", known.join(", "));
    Err(MembershipError::FoundersNotChanged(reason))
}

/// Waits until this node's [`list`] reflects a change that the leader has committed.
async fn wait_until_known(shared: &Shared, change: &VoterChange) {
    let Some(raft) = shared.raft.get() else {
        // A watcher has no log that would bring the change, so it asks the leader for the voters.
        return views::fetch_voters(shared).await;
    };

    let mut metrics = raft.metrics();
    while !is_known(shared, change) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Whether this node's [`list`] reflects a change.
fn is_known(shared: &Shared, change: &VoterChange) -> bool {
    let founders = list(shared);
    let has_vote = |addr: &Addr| founders.iter().any(|founder| founder.addr == *addr);

    let is_added = change.added.as_ref().is_none_or(has_vote);
    // If a founder is replaced by a new node at its address, that address keeps a vote.
    let is_removed =
        change.removed == change.added || !change.removed.as_ref().is_some_and(has_vote);
    is_added && is_removed
}
