//! Sends requests to the leader, from any node.

mod proposals;

use dchan_core::{Addr, NodeId, RequestError};
use openraft::async_runtime::watch::WatchReceiver;

pub(crate) use proposals::{apply, propose, send_proposals};

use crate::{
    leadership,
    network::{CallError, Request, Response},
    state::Shared,
};

/// Sends a request once to the leader, which may be this node, or to one of the founders if the leader is not known. A
/// node that does not lead answers with [`Response::NotLeader`]: repeat the request then. After an error, the request
/// may have been handled.
pub(crate) async fn call_leader(shared: &Shared, request: Request) -> Result<Response, CallError> {
    let reported = shared.leader();
    let known = shared.state.leader_hint.lock().take(reported);
    let (id, addr) = match known {
        Some(known) => known,
        None => next_founder(shared).await?,
    };
    let response = async {
        if id == shared.me.id {
            return Ok(leadership::handle_request(shared, id, request).await);
        }
        shared.peers.call(id, &addr, request, shared.config.times.request).await
    };
    // A leader that has failed does not answer, but openraft reports its successor.
    let response = tokio::select! {
        biased;
        response = response => response,
        () = leader_replaced(shared, id) => Err(RequestError::Broken.into()),
    };
    let mut hint = shared.state.leader_hint.lock();
    match &response {
        Ok(Response::NotLeader(named)) => hint.record_failure(id, named.clone()),
        Ok(_) => hint.record_leader(id, addr),
        Err(_) => hint.record_failure(id, None),
    }
    response
}

/// Picks one of the other founders round-robin, and asks it for its id. Fails if it does not respond, or if there is no
/// other founder.
async fn next_founder(shared: &Shared) -> Result<(NodeId, Addr), CallError> {
    let others = shared.contacts();
    let attempt = shared.state.leader_hint.lock().count_founder_asked();
    let addr = others.get(attempt % others.len().max(1)).ok_or(CallError::NoLeader)?;
    let info = shared.peers.requests.identify(addr, shared.config.times.request).await?;
    Ok((info.id, addr.clone()))
}

/// Waits until openraft reports a leader that is neither `id` nor the one that it reported at first.
async fn leader_replaced(shared: &Shared, id: NodeId) {
    let mut metrics = shared.raft.wait().await.metrics();
    let before = metrics.borrow_watched().current_leader;
    loop {
        let leader = metrics.borrow_watched().current_leader;
        if leader.is_some_and(|leader| leader != id.0 && Some(leader) != before) {
            return;
        }
        if metrics.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
