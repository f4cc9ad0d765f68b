//! Looks for the parts of a cluster that have lost track of each other: new founders that this node does not know,
//! former founders that have missed a recovery, and another cluster at the addresses of founders.

use std::{mem, ops::Bound, sync::Arc, time::Duration};

use dchan_core::{Addr, NodeId, internal::ADDRESS_CLAIM};
use futures::future::join_all;

use crate::{
    network::{Occupant, Request, Response},
    state::Shared,
    telemetry::targets,
};

/// How many other nodes a node without a leader asks for one. Each costs a connection.
const MAX_NEIGHBOURS: usize = 8;

/// The longest pause between two attempts to reach former founders.
const MAX_NOTICE_PAUSE: Duration = Duration::from_secs(30);

/// Runs until the membership stops. In a healthy cluster it sends nothing, except that the leader of a recovered one
/// keeps looking for the former founders.
pub(super) async fn run(shared: Arc<Shared>) {
    tokio::join!(look_around(&shared), look_for_former_founders(&shared));
}

/// Looks for a second cluster, and for a leader while this node has none.
async fn look_around(shared: &Shared) {
    let times = &shared.config.times;
    loop {
        shared.timers.sleep(times.lease * 2).await;
        let is_lost = !shared.telemetry().leader_responded_within(times.removal_after);
        let leads = shared.view().leader == Some(shared.me.id);
        if shared.votes() && (leads || is_lost) {
            claim_addresses(shared).await;
        }
        if is_lost {
            ask_neighbours(shared).await;
            look_for_other_cluster(shared).await;
        }
    }
}

/// Notifies the former founders while this node leads a recovered cluster, with exponential backoff.
async fn look_for_former_founders(shared: &Shared) {
    let first = shared.config.times.lease * 2;
    let mut pause = first;
    loop {
        shared.timers.sleep(pause).await;
        if shared.view().leader == Some(shared.me.id) && shared.peers.epoch().is_recovered() {
            notify_former_founders(shared).await;
            pause = (pause * 2).min(MAX_NOTICE_PAUSE.max(first));
        } else {
            pause = first;
        }
    }
}

/// Tells a node of another cluster at the address of a voter that the address is taken. That node may be the first
/// founder, which has lost its directory, and has founded a second cluster with its old settings.
async fn claim_addresses(shared: &Shared) {
    let (requests, within) = (&shared.peers.requests, shared.config.times.request);
    let voters = shared.voters().into_iter();
    let silent = voters.filter(|(id, _)| *id != shared.me.id && !shared.is_linked(*id));
    let claim = async |addr: Addr| {
        let occupant = shared.peers.occupant(&addr, within).await;
        // A node that has accepted an earlier claim refuses, and the claim has to be renewed.
        if matches!(occupant, Occupant::OtherCluster | Occupant::Refusing(_)) {
            // A claim has no answer.
            let _ = requests.ask(ADDRESS_CLAIM, &addr, Default::default(), within).await;
        }
    };
    join_all(silent.filter_map(|(_, addr)| addr).map(claim)).await;
}

/// Checks whether another cluster has taken the place of the founders, as when all of them were started empty.
async fn look_for_other_cluster(shared: &Shared) {
    let known = shared.known_founders();
    let within = shared.config.times.request;
    let occupants = join_all(known.iter().map(|addr| shared.peers.occupant(addr, within))).await;
    let found = known.into_iter().zip(&occupants);
    let foreign = found.filter(|(_, occupant)| **occupant == Occupant::OtherCluster);
    let foreign: Vec<Addr> = foreign.map(|(addr, _)| addr).collect();

    // The settings may be out of date, and name addresses that another cluster has got since.
    let is_any_left = occupants.iter().any(|occupant| matches!(occupant, Occupant::Node(_)));
    let is_replaced = has_most(&foreign, &shared.voter_addrs())
        || !is_any_left && !shared.votes() && has_most(&foreign, &shared.config.founders);

    let before =
        mem::replace(&mut *shared.state.other_cluster_at.lock(), is_replaced.then_some(foreign));
    if let Some(loss) = shared.other_cluster().filter(|_| before.is_none()) {
        tracing::error!(target: targets::QUORUM, "{loss}");
    }
}

/// Returns whether a majority of `founders` is among `found`.
fn has_most(found: &[Addr], founders: &[Addr]) -> bool {
    founders.iter().filter(|addr| found.contains(addr)).count() > founders.len() / 2
}

/// Exchanges epochs with the former founders that run outside of this cluster's view. One that was recovered as well
/// would never contact this node by itself.
async fn notify_former_founders(shared: &Shared) {
    let (view, within) = (shared.view(), shared.config.times.request);
    let mut former = [shared.store.recorded_voters(), shared.config.founders.clone()].concat();
    former.sort();
    former.dedup();
    former.retain(|addr| view.nodes.values().all(|node| node.addr != *addr));
    let notify = async |addr: Addr| {
        let found = shared.peers.requests.identify(&addr, within).await.ok()?;
        let notice = Request::Recovered(shared.recovery_notice());
        shared.peers.call(found.id, &addr, notice, within).await.ok()
    };
    // Most of them are gone for good, and the others are asked again in the next round.
    join_all(former.into_iter().map(notify)).await;
}

/// Asks some nodes of the view for the leader, because all founders that this node knows may have been replaced.
async fn ask_neighbours(shared: &Shared) {
    let (view, me, known) = (shared.view(), shared.me.id, shared.known_founders());
    let ring = view
        .nodes
        .range((Bound::Excluded(me), Bound::Unbounded))
        .chain(view.nodes.range(..me));
    let neighbours = ring.filter(|(_, node)| !known.contains(&node.addr)).take(MAX_NEIGHBOURS);
    let ask = async |id: NodeId, addr: Addr| {
        let request = Request::RenewLease(shared.instance());
        match shared.peers.call(id, &addr, request, shared.config.times.request).await.ok()? {
            Response::NotLeader(leader) => leader,
            Response::Lease(_) => Some((id, addr)),
            _ => None,
        }
    };
    let asked: Vec<_> = neighbours.map(|(id, node)| ask(*id, node.addr.clone())).collect();
    let mut named: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    named.retain(|(_, addr)| !known.contains(addr));
    // Some answers may be outdated, so each round tries another one.
    if let Some(leader) = shared.state.rng.lock().choice(named) {
        tracing::debug!(target: targets::LEASE, addr = %leader.1, "another node names a leader that this node did not know");
        *shared.peers.referral.lock() = Some(leader);
    }
}
