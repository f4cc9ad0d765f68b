//! Looks for the parts of a cluster that have lost track of each other: new founders that this node does not know,
//! former founders that have missed a recovery, and another cluster at the addresses of founders.
//!
//! A *second cluster* has the same name as this one, but another id. It arises when founders are started with empty
//! data directories. To *claim* an address is to tell the node there that one of this cluster's voters belongs at it.
//! If that node has founded its cluster alone, it then reports a fault and accepts no more nodes.
//!
//! A *recovery* makes one surviving founder the only voter, and begins a new *epoch*, which is the upper half of log
//! indexes, terms and view versions. The *former founders* are the voters from before it.

use std::{mem, ops::Bound, sync::Arc, time::Duration};

use dchan_core::{
    Addr, NodeId,
    internal::{ADDRESS_CLAIM, retry::ExponentialBackoff},
};
use futures::future::join_all;

use crate::{
    network::{Occupant, Request, Response},
    state::Shared,
};

/// How many other nodes a node without a leader asks for one. Each costs a connection.
const MAX_NEIGHBOURS: usize = 8;

/// The longest pause between two attempts to reach former founders.
const MAX_NOTICE_PAUSE: Duration = Duration::from_secs(30);

/// Runs until the membership stops. In a healthy cluster it sends nothing, except that the leader of a recovered one
/// keeps looking for the former founders.
pub(super) async fn run(shared: Arc<Shared>) {
    tokio::join!(look_for_leader_and_second_cluster(&shared), look_for_former_founders(&shared));
}

/// Looks for a second cluster, and for a leader while this node has none.
async fn look_for_leader_and_second_cluster(shared: &Shared) {
    let times = &shared.config.times;
    loop {
        shared.timers.sleep(times.lease * 2).await;

        let lacks_leader = !shared.telemetry().leader_responded_within(times.removal_after);
        let leads = shared.view().leader == Some(shared.me.id);
        if shared.votes() && (leads || lacks_leader) {
            claim_addresses(shared).await;
        }
        if lacks_leader {
            ask_neighbours(shared).await;
            look_for_other_cluster(shared).await;
        }
    }
}

/// Notifies the former founders while this node leads a recovered cluster, with exponential backoff.
async fn look_for_former_founders(shared: &Shared) {
    let first = shared.config.times.lease * 2;
    let backoff = ExponentialBackoff { first, longest: MAX_NOTICE_PAUSE.max(first) };
    let mut round: u32 = 1;
    loop {
        shared.timers.sleep(backoff.after(round)).await;

        if shared.view().leader == Some(shared.me.id) && shared.peers.epoch().is_recovered() {
            notify_former_founders(shared).await;
            round = round.saturating_add(1);
        } else {
            round = 1;
        }
    }
}

/// Claims the address of each voter to which this node has no working connection.
async fn claim_addresses(shared: &Shared) {
    let mut claims = Vec::new();
    for (id, addr) in shared.voters() {
        let is_silent = id != shared.me.id && !shared.is_linked(id);
        if is_silent && let Some(addr) = addr {
            claims.push(claim_address(shared, addr));
        }
    }
    join_all(claims).await;
}

/// Tells a node of another cluster at the address of a voter that the address is taken. That node may be the first
/// founder, which has lost its directory, and has founded a second cluster with its old settings.
async fn claim_address(shared: &Shared, addr: Addr) {
    let within = shared.config.times.request;
    let occupant = shared.peers.occupant(&addr, within).await;

    // A node that has accepted an earlier claim refuses, and the claim has to be renewed.
    if matches!(occupant, Occupant::OtherCluster | Occupant::Refusing(_)) {
        // A claim has no answer.
        let _ = shared
            .peers
            .requests
            .ask(ADDRESS_CLAIM, &addr, Default::default(), within)
            .await;
    }
}

/// Checks whether another cluster has taken the place of a majority of the founders, as when all of them were started
/// empty. The result goes to `other_cluster_at`, which the membership reports as a fault while it is set.
async fn look_for_other_cluster(shared: &Shared) {
    let known = shared.known_founders();
    let within = shared.config.times.request;
    let occupants = join_all(known.iter().map(|addr| shared.peers.occupant(addr, within))).await;

    let mut foreign = Vec::new();
    let mut is_any_left = false;
    for (addr, occupant) in known.into_iter().zip(occupants) {
        match occupant {
            Occupant::OtherCluster => foreign.push(addr),
            Occupant::Node(_) => is_any_left = true,
            Occupant::Nobody | Occupant::Refusing(_) => {}
        }
    }

    // The settings may be out of date, and name addresses that another cluster has got since. So they count only if
    // no founder of this cluster is left, and this node is no voter either.
    let trusts_settings = !is_any_left && !shared.votes();
    let is_replaced = includes_majority(&foreign, &shared.voter_addrs())
        || (trusts_settings && includes_majority(&foreign, &shared.config.founders));

    // The fault is logged only when it begins.
    let finding = if is_replaced { Some(foreign) } else { None };
    let previous = mem::replace(&mut *shared.state.other_cluster_at.lock(), finding);
    if previous.is_none()
        && let Some(loss) = shared.other_cluster()
    {
        tracing::error!("{loss}");
    }
}

/// Returns whether a majority of `founders` is among `found`.
fn includes_majority(found: &[Addr], founders: &[Addr]) -> bool {
    founders.iter().filter(|addr| found.contains(addr)).count() > founders.len() / 2
}

/// Exchanges epochs with the former founders that run outside of this cluster's view. A former founder that was
/// recovered as well would never contact this node by itself.
async fn notify_former_founders(shared: &Shared) {
    let view = shared.view();
    let mut former = [shared.store.recorded_voters(), shared.config.founders.clone()].concat();
    former.sort();
    former.dedup();
    former.retain(|addr| view.nodes.values().all(|node| node.addr != *addr));

    // Failures are ignored: most former founders are gone for good, and the others are asked again in the next round.
    join_all(former.into_iter().map(|addr| send_recovery_notice(shared, addr))).await;
}

/// Tells whichever node is at an address of this node's epoch. `PeerClient::call` takes note of the epoch in the
/// response. `None` if no node answers.
async fn send_recovery_notice(shared: &Shared, addr: Addr) -> Option<Response> {
    let within = shared.config.times.request;
    let found = shared.peers.requests.identify(&addr, within).await.ok()?;
    let notice = Request::Recovered(shared.recovery_notice());
    shared.peers.call(found.id, &addr, notice, within).await.ok()
}

/// Asks some nodes of the view for the leader, because all founders that this node knows may have been replaced.
async fn ask_neighbours(shared: &Shared) {
    let view = shared.view();
    let me = shared.me.id;
    let known = shared.known_founders();

    // The neighbours are the nodes with the next higher ids, wrapping around, so that each node asks different ones.
    let higher = view.nodes.range((Bound::Excluded(me), Bound::Unbounded));
    let lower = view.nodes.range(..me);
    let requests: Vec<_> = higher
        .chain(lower)
        .filter(|(_, node)| !known.contains(&node.addr))
        .take(MAX_NEIGHBOURS)
        .map(|(id, node)| ask_for_leader(shared, *id, node.addr.clone()))
        .collect();

    // This node asks the founders that it knows anyway.
    let mut named: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    named.retain(|(_, addr)| !known.contains(addr));

    // Some answers may be outdated, so each round picks one at random.
    let chosen = shared.state.rng.lock().choice(named);
    if let Some((id, addr)) = chosen {
        tracing::debug!(%addr, "another node names a leader that this node did not know");
        // From here on, the search for the leader tries this address in turn with the known founders.
        *shared.peers.referral.lock() = Some((id, addr));
    }
}

/// Returns the leader that a node knows. Any node answers a lease renewal with that, unless it is the leader itself.
async fn ask_for_leader(shared: &Shared, id: NodeId, addr: Addr) -> Option<(NodeId, Addr)> {
    let request = Request::RenewLease(shared.instance());
    let response = shared.peers.call(id, &addr, request, shared.config.times.request).await.ok()?;
    match response {
        Response::NotLeader(leader) => leader,
        Response::Lease(_) => Some((id, addr)),
        _ => None,
    }
}
