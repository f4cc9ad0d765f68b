//! Renews a lease through another founder, for a node that is cut off from the leader alone.

use dchan_core::NodeId;

use crate::{
    leadership,
    network::{LeaseStatus, Request, Response},
    state::Shared,
    types::Epoch,
};

/// Asks a founder other than the leader to pass this node's lease renewal on. Returns the leader's answer, if any.
pub(crate) async fn renew_through_founder(shared: &Shared) -> Option<LeaseStatus> {
    let leader = shared.leader().map(|(id, _)| id);
    let others = shared
        .voters()
        .into_iter()
        .filter(|(id, _)| *id != shared.me.id && Some(*id) != leader);
    let listed = others.filter_map(|(id, _)| Some((id, shared.peers.addr_of(id)?)));
    let (id, addr) =
        listed.min_by_key(|(id, _)| (!shared.is_linked(*id), shared.state.rng.lock().u64(..)))?;
    let within = shared.config.times.request;
    // A founder of release 0.3 or earlier would count the request as malformed.
    shared.peers.profile_of(id, &addr, within).await.ok()??;
    match shared.peers.call(id, &addr, Request::ForwardLease, within).await.ok()? {
        Response::Lease(status) if Epoch::of(status.version.0) == shared.peers.epoch() => {
            Some(status)
        }
        _ => None,
    }
}

/// Handles a [`Request::ForwardLease`] of the node `from`.
pub(crate) async fn forward_lease(shared: &Shared, from: NodeId) -> Response {
    let Some((id, addr)) = shared.leader() else {
        return Response::NotLeader(None);
    };
    let (request, within) = (Request::RenewLeaseOf(from), shared.config.times.request);
    if id == shared.me.id {
        return leadership::handle_request(shared, id, request).await;
    }
    if !matches!(shared.peers.profile_of(id, &addr, within).await, Ok(Some(_))) {
        return Response::Retry;
    }
    shared.peers.call(id, &addr, request, within).await.unwrap_or(Response::Retry)
}
