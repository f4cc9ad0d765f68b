//! Gives votes to the founders that the leader's list names, and that its cluster was founded without.
//!
//! That happens if a founder was first tried out alone, and is then started with the full list and the same data
//! directory. Its operator expects the cluster to survive the loss of that directory.

use dchan_core::{Addr, NodeId};

use super::{vote_transfer::has_caught_up, voters::change_voters};
use crate::{
    network::{Response, VoterChange},
    state::Shared,
    storage::Raft,
    types::{Metrics, PastVoters},
};

/// Adds at most one voter, with the same checks as for an operator's request. After a failure, the next call retries.
pub(super) async fn add_listed_founder(shared: &Shared, raft: &Raft, metrics: &Metrics) {
    // A list that is no longer than the voters is outdated, or prepares a replacement. A second cluster must not grow.
    let voter_count = metrics.membership_config.voter_ids().count();
    let lacks_voters = shared.is_founder() && voter_count < shared.config.founders.len();
    if !lacks_voters || shared.state.address_claim.fault().is_some() {
        return;
    }

    // A founder that has had a vote was removed on purpose, even if the lists still name it.
    for addr in shared.never_voted() {
        let Some(id) = ready_learner(shared, metrics, &addr) else {
            continue;
        };
        if may_have_voted(shared, id, &addr).await {
            continue;
        }

        let change =
            VoterChange { added: Some(addr.clone()), removed: None, allows_no_data_dir: false };
        let Response::Refused(reason) = change_voters(shared, raft, change).await else {
            return;
        };
        if shared.telemetry().log_limit.pass("listed founder").is_some() {
            tracing::warn!(%addr, reason, "a node in the list of founders gets no vote");
        }
    }
}

/// Returns the learner at this address, if it has caught up. A node is a learner if its own list names it too.
fn ready_learner(shared: &Shared, metrics: &Metrics, addr: &Addr) -> Option<NodeId> {
    let view = shared.view();
    let mut learners = metrics.membership_config.membership().non_write_voter_ids().map(NodeId);
    learners.find(|id| {
        let is_there = view.nodes.get(id).is_some_and(|node| node.addr == *addr);
        is_there && !shared.is_link_down(*id) && has_caught_up(metrics, id.0)
    })
}

/// Asks a learner for its own record, because the leader's lacks a voter that came and went while the leader was down.
async fn may_have_voted(shared: &Shared, id: NodeId, addr: &Addr) -> bool {
    let profile = shared.peers.profile_of(id, addr, shared.config.times.request / 4).await;
    match profile.map(|profile| profile.past_voters) {
        Ok(PastVoters::Known(past)) => past.contains(addr),
        Ok(PastVoters::Unrecorded) | Err(_) => true,
    }
}
