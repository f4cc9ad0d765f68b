//! Sends requests to the leader, from any node.

mod forwarded_lease;
mod proposals;

use dchan_core::{Addr, NodeId, RequestError};
use openraft::async_runtime::watch::WatchReceiver;

pub(crate) use forwarded_lease::{forward_lease, renew_through_founder};
pub(crate) use proposals::{apply, propose, send_proposals};

use crate::{
    leadership,
    network::{CallError, LeaseStatus, RecoveryNotice, Request, Response},
    state::Shared,
    types::Epoch,
};

/// Sends a request once to the leader, which may be this node, or to one of the founders if the leader is not known. A
/// node that does not lead answers with [`Response::NotLeader`]: repeat the request then. After an error, the request
/// may have been handled.
pub(crate) async fn call_leader(shared: &Shared, request: Request) -> Result<Response, CallError> {
    let reported = shared.leader();
    // The hint prefers what the last response has shown to the reported leader, and skips a node that has just failed.
    // `take` consumes it, so the outcome must be recorded below.
    let known = shared.state.leader_hint.lock().take(reported);
    let (id, addr) = match known {
        Some(known) => known,
        None => next_founder(shared).await?,
    };

    // A leader that has failed does not answer. The wait ends early when openraft reports its successor.
    let response = tokio::select! {
        biased;
        response = call_node(shared, id, &addr, request) => response,
        () = wait_for_successor(shared, id) => Err(RequestError::Broken.into()),
    };

    // The outcome decides where the next request goes.
    let mut hint = shared.state.leader_hint.lock();
    match &response {
        Ok(Response::NotLeader(named)) => hint.record_failure(id, named.clone()),
        Ok(_) => hint.record_leader(id, addr),
        Err(CallError::Request(RequestError::TimedOut)) => hint.record_timeout(id, addr),
        Err(_) => hint.record_failure(id, None),
    }
    response
}

/// Sends a request to the presumed leader, or handles it here if that is this node.
async fn call_node(
    shared: &Shared,
    id: NodeId,
    addr: &Addr,
    request: Request,
) -> Result<Response, CallError> {
    if id == shared.me.id {
        return Ok(leadership::handle_request(shared, id, request).await);
    }

    let response = shared.peers.call(id, addr, request, shared.config.times.request).await?;
    Ok(check_epoch(shared, id, addr, response).await)
}

/// Compares the epoch of a leader's response with that of this node. Each recovery of the cluster begins a new epoch,
/// which is the upper half of the view's version. A leader of an earlier epoch is told of the recovery, and its
/// response is replaced by `NotLeader`.
async fn check_epoch(shared: &Shared, id: NodeId, addr: &Addr, response: Response) -> Response {
    let (Response::Committed(version) | Response::Lease(LeaseStatus { version, .. })) = &response
    else {
        return response;
    };
    let theirs = Epoch::of(version.0);
    let own = shared.peers.epoch();

    if theirs < own {
        let notice = Request::Recovered(shared.recovery_notice());
        // If this fails, the next response of that leader causes another attempt.
        let _ = shared.peers.call(id, addr, notice, shared.config.times.request).await;
        return Response::NotLeader(None);
    }

    // This node has missed a recovery, and learns of it from the leader.
    if own < theirs && theirs <= Epoch::MAX_ANNOUNCED {
        let notice = RecoveryNotice { epoch: theirs, leader: Some((id, addr.clone())) };
        shared.peers.on_recovery_notice(&notice).await;
    }
    response
}

/// Picks one of the other founders round-robin, and asks it for its id. Fails if it does not respond, or if there is no
/// other founder.
async fn next_founder(shared: &Shared) -> Result<(NodeId, Addr), CallError> {
    let others = shared.contacts();
    let (is_first_attempt, picked) = {
        let mut hint = shared.state.leader_hint.lock();
        (!hint.has_picked_founder(), hint.pick_founder(&others))
    };
    let addr = picked.ok_or(CallError::NoLeader)?;

    // A new watcher begins with the founder that has just answered it. Any other needs a connection, and may hang.
    if is_first_attempt
        && shared.watches()
        && let Some(founder) = shared.state.watching.first_source()
    {
        return Ok(founder.clone());
    }

    let info = shared.peers.requests.identify(addr, shared.config.times.request).await?;
    Ok((info.id, addr.clone()))
}

/// Waits until openraft reports a leader that is neither `id` nor the one that it reported at first.
async fn wait_for_successor(shared: &Shared, id: NodeId) {
    let mut metrics = shared.raft.wait().await.metrics();
    let before = metrics.borrow_watched().current_leader;
    loop {
        let leader = metrics.borrow_watched().current_leader;
        if leader.is_some_and(|leader| leader != id.0 && Some(leader) != before) {
            return;
        }

        if metrics.changed().await.is_err() {
            // openraft has ended, so only the response or its timeout can end the caller's wait.
            return std::future::pending().await;
        }
    }
}
