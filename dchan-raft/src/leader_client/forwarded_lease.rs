//! Renews a lease through another founder, for a node that is cut off only from the leader (rule `view-leader-search`).

use dchan_core::{Addr, NodeId};

use crate::{
    leadership,
    network::{LeaseStatus, Request, Response},
    state::Shared,
    types::Epoch,
};

/// Asks a founder other than the leader to pass this node's lease renewal on. Returns the leader's answer, if any.
pub(crate) async fn renew_through_founder(shared: &Shared) -> Option<LeaseStatus> {
    let (id, addr) = choose_forwarder(shared)?;
    let response = shared
        .peers
        .call(id, &addr, Request::ForwardLease, shared.config.times.request)
        .await;
    match response.ok()? {
        // A leader of another epoch is on the other side of a recovery of the cluster, and does not count
        // (rule `founder-epochs`).
        Response::Lease(status) if Epoch::of(status.version.0) == shared.peers.epoch() => {
            Some(status)
        }
        _ => None,
    }
}

/// Handles a [`Request::ForwardLease`] of the node `from`.
pub(crate) async fn forward_lease(shared: &Shared, from: NodeId) -> Response {
    let Some((leader, addr)) = shared.leader() else {
        return Response::NotLeader(None);
    };

    let request = Request::RenewLeaseOf(from);
    if leader == shared.me.id {
        return leadership::handle_request(shared, leader, request).await;
    }

    let response = shared.peers.call(leader, &addr, request, shared.config.times.request).await;
    response.unwrap_or(Response::Retry)
}

/// Chooses one of the other followers in the view at random, and prefers those that are connected.
fn choose_forwarder(shared: &Shared) -> Option<(NodeId, Addr)> {
    let leader = shared.leader().map(|(id, _)| id);

    let mut followers = Vec::new();
    for (id, _) in shared.voters() {
        let is_other_follower = id != shared.me.id && Some(id) != leader;
        if is_other_follower && let Some(addr) = shared.peers.addr_of(id) {
            followers.push((id, addr));
        }
    }

    followers.into_iter().min_by_key(|(id, _)| {
        let is_linked = shared.is_linked(*id);
        (!is_linked, shared.state.rng.lock().u64(..))
    })
}
