//! Cluster bootstrap: a node without a cluster either joins an existing one, or forms one with the other founders.
//!
//! A new cluster is formed only when every founder has responded and none belongs to a cluster. The founder with the
//! lowest address proposes the initial cluster. Each founder accepts at most one proposal, and stores it on disk.
//!
//! A node that finds a member of an existing cluster joins that cluster. If the node is one of that cluster's initial
//! founders, it accepts the same proposal as the member. If there are signs of two clusters, the node joins only one
//! that a majority of its list of founders is in. It also waits if the only cluster that it finds may be a *second
//! cluster*: one that a founder has formed alone after it lost its directory (rule `founder-second-cluster`).

mod decide;
mod identity;
mod probe;
mod role;
mod sole_voter;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::{Addr, ClusterId, MembershipError, NodeId};
use futures::future::join_all;

use crate::{
    network::{Request, Response},
    state::Shared,
    storage::{StoredCluster, storage_error},
    telemetry::LogBackoff,
    types::InitialCluster,
};

use decide::{Decision, decide};
pub(crate) use identity::ensure_single_instance;
pub(crate) use probe::wait_for_refusal;
use probe::{MAX_PAUSE, note_source, probe_founders};
pub(crate) use role::runs_raft;
pub(crate) use sole_voter::check_sole_voter;

/// How long a node waits for the cluster before it logs a warning. Founders rarely start at the same moment.
const SLOW_START_WARNING_DELAY: Duration = Duration::from_secs(3);

/// Returns the cluster that this node belongs to. If there is none yet, waits until it can join or form one, and stores
/// it. Fails if this node stops, or if it must be restarted with other settings.
pub(crate) async fn find_cluster(shared: &Shared) -> Result<StoredCluster, MembershipError> {
    let mut backoff = shared.backoff(shared.config.times.backoff_max.min(MAX_PAUSE));
    let mut wait_log = LogBackoff::new(Duration::ZERO);
    let mut conflict_log = LogBackoff::new(Duration::ZERO);
    let founders = &shared.config.founders;
    loop {
        // The cluster is known from an earlier process, or the server has accepted another founder's proposal.
        let known = shared.store.cluster();
        if known.id.is_some() {
            return Ok(known);
        }

        let probes = probe_founders(shared).await;
        match decide(founders, &shared.me.addr, shared.me.id, &probes) {
            Decision::Join(cluster) => {
                tracing::info!(%cluster, "joins a cluster");
                let stored = shared.store.record_cluster(cluster).await.map_err(storage_error)?;

                // A node that runs no Raft needs a founder of its own cluster to fetch the view from. The probes could
                // not note one while this node had no cluster.
                for (addr, probe) in &probes {
                    if let Ok(founder) = probe {
                        note_source(shared, addr, founder);
                    }
                }
                return Ok(stored);
            }
            Decision::Accept(initial) => {
                return shared.store.record_initial_cluster(initial).await.map_err(storage_error);
            }
            Decision::Propose(founders) => return propose(shared, founders).await,
            Decision::Refuse(reason) => return Err(MembershipError::Refused(reason)),
            Decision::WaitForRestart(status) => {
                if let Some(time) = conflict_log.due() {
                    tracing::warn!(
                        reason = status.to_string(),
                        ?time,
                        "waits for a founder to be started with other settings"
                    );
                }
                shared.start_status.set(status);
            }
            Decision::Wait(status) => {
                if let Some(time) = wait_log.due() {
                    let reason = status.to_string();
                    if time < SLOW_START_WARNING_DELAY {
                        tracing::info!(reason, "waits for the cluster");
                    } else {
                        tracing::warn!(reason, ?time, "waits for the cluster");
                    }
                }
                shared.start_status.set(status);
            }
        }

        tokio::select! {
            biased;
            () = tokio::time::sleep(backoff.next_wait()) => {}
            () = shared.state.initial_cluster_accepted.notified() => {}
            () = shared.tasks.stop.cancelled() => return Err(MembershipError::Stopped),
        }
    }
}

/// Warns if the settings name more founders than the cluster has voters: the others have no vote.
pub(crate) fn warn_if_fewer_voters(shared: &Shared) {
    let voters = shared.voter_addrs();
    let founders = &shared.config.founders;
    if !voters.is_empty() && voters.len() < founders.len() {
        tracing::warn!(?voters, ?founders, "fewer nodes have a vote than are named as founders");
    }
}

/// Creates an initial cluster with these founders and stores it on this node, unless the node has accepted another one
/// in the meantime. Returns the stored cluster. The other founders learn of it from [`elect_first_leader`], or when
/// they probe this node.
async fn propose(
    shared: &Shared,
    founders: BTreeMap<Addr, NodeId>,
) -> Result<StoredCluster, MembershipError> {
    // The ids of the node and of its process make the cluster's id unique even if the user sets the seed.
    let random = shared.state.rng.lock().u128(..);
    let unique = (u128::from(shared.me.id.0) << 64) ^ u128::from(shared.me.boot.0);
    let cluster = ClusterId(random ^ unique);

    tracing::info!(%cluster, ?founders, "proposes an initial cluster");
    let initial = InitialCluster { cluster, founders };
    shared.store.record_initial_cluster(initial).await.map_err(storage_error)
}

/// Sends the initial cluster to the other founders and starts an election, if this node proposed it and no election has
/// been held yet. If this node fails between the two steps, the others start an election after their timeouts.
pub(crate) async fn elect_first_leader(shared: Arc<Shared>, initial: InitialCluster) {
    let raft = shared.raft.wait().await;
    // The first election begins term 1.
    let is_new = raft.with_raft_state(|state| state.vote_ref().leader_id.term == 0).await;
    // The founders are sorted by address, and the one with the lowest proposes.
    let is_proposer = initial.founders.keys().next() == Some(&shared.me.addr);
    if !is_proposer || !matches!(is_new, Ok(true)) {
        return;
    }

    send_initial_cluster(&shared, &initial).await;

    let pre_vote = true;
    // An error means that openraft has ended.
    let _ = raft.trigger().elect(pre_vote).await;
}

/// Asks the other founders to accept an initial cluster, and waits until each has responded or its request has failed.
/// Failures are only logged.
async fn send_initial_cluster(shared: &Shared, initial: &InitialCluster) {
    let others = initial.founders.iter().filter(|(_, id)| **id != shared.me.id);
    let sent = others.map(|(addr, id)| async move {
        let request = Request::Bootstrap(initial.clone());
        match shared.peers.call(*id, addr, request, shared.config.times.request).await {
            Ok(Response::Accepted(accepted)) if accepted == *initial => {}
            Ok(response) => {
                tracing::error!(%addr, ?response, "a founder has accepted another initial cluster");
            }
            Err(error) => {
                tracing::info!(%addr, %error, "a founder has not accepted the initial cluster yet");
            }
        }
    });
    join_all(sent).await;
}
