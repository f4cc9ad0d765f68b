//! Starts this node, once its cluster is known: as a Raft member, or as a *watcher*, which runs no Raft and is sent the
//! view. A watcher starts Raft later if it is to become a voter.

use std::{sync::Arc, time::Duration};

use dchan_core::{ClusterId, MembershipError, View, internal::environment};
use openraft::RaftLogReader;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    Writes,
    bootstrap::elect_first_leader,
    network::NetworkFactory,
    state::Shared,
    storage::{Raft, StateMachine, StoredCluster, storage_error},
    types::{Vote, reelection},
    views,
};

/// The minimum timeout of a request that carries log entries. It leaves the follower time for a few slow fsyncs, but a
/// lost request holds up the replication for as long.
const MIN_DATA_TIMEOUT: Duration = Duration::from_secs(6);

/// Starts openraft for the cluster that this node belongs to. It runs until the membership stops. In a new cluster,
/// founders also write the first log entry, and one of them starts the first election.
pub(super) async fn start_raft(
    shared: &Arc<Shared>,
    stored: StoredCluster,
) -> Result<(), MembershipError> {
    let Some(cluster) = stored.id else {
        return Err(MembershipError::Stopped);
    };
    publish_cluster_id(shared, cluster);

    let config = shared.config.for_openraft().map_err(storage_error)?;
    let tracker = &shared.tasks.tracker;
    let stopped = CancellationToken::new();
    let network = NetworkFactory {
        peers: shared.peers.clone(),
        data_timeout: shared.config.times.request.max(MIN_DATA_TIMEOUT),
        election_min: shared.config.times.election_min,
        chunk_size: shared.config.limits.snapshot_chunk,
        stopped: stopped.clone(),
        _token: tracker.token(),
    };
    let view = shared.peers.view.clone();
    let telemetry = shared.telemetry().clone();
    let machine = StateMachine::new(&shared.store, cluster, view, telemetry, Some(tracker.token()));

    let mut store = shared.store.clone();
    if let Some(initial) = &stored.initial {
        store.write_initial_entry(initial).await.map_err(storage_error)?;
    }
    // This vote tells whether the node was the last leader. Read it before openraft can change it.
    let last_vote = store.read_vote().await.map_err(storage_error)?;
    let raft = Raft::new(shared.me.id.0, Arc::new(config), network, store, machine)
        .await
        .map_err(storage_error)?;

    // `Shared::spawn` ends its tasks when the membership stops, which is when the work of this one begins.
    let shutdown = shut_down_when_stopped(shared.clone(), raft.clone(), stopped);
    tracker.spawn(environment::task(shared.scope(shutdown)));

    // This wakes the tasks that wait for Raft. It cannot fail, because a membership starts Raft only once.
    let _ = shared.raft.set(raft);

    // On a full disk, a write waits by blocking its thread. Only the store's own thread may be blocked, and a
    // simulation has none.
    if shared.config.writes == Writes::Thread && environment::current().is_none() {
        shared.store.full_disk().wait_for_space_until(shared.tasks.leaving.clone());
    }

    shared.spawn(Box::pin(campaign_if_last_leader(shared.clone(), last_vote)));
    if let Some(initial) = stored.initial {
        shared.spawn(Box::pin(elect_first_leader(shared.clone(), initial)));
    }
    Ok(())
}

/// Shuts openraft down once the membership has stopped. Then cancels `stopped`, which ends the requests that openraft
/// has left in flight.
async fn shut_down_when_stopped(shared: Arc<Shared>, raft: Raft, stopped: CancellationToken) {
    shared.tasks.wait_for_callers().await;
    if raft.shutdown().await.is_err() {
        tracing::error!("Raft did not stop in good order");
    }
    stopped.cancel();
}

/// Shortens the election after all voters have restarted, if `last_vote` shows that this node was their leader.
async fn campaign_if_last_leader(shared: Arc<Shared>, last_vote: Option<Vote>) {
    let raft = shared.raft.wait().await;
    let election_min = shared.config.times.election_min;
    let may_stand = || !shared.peers.is_fenced();
    reelection::run(raft, shared.me.id.0, last_vote, election_min, may_stand).await;
}

/// Begins to watch the view of the cluster that this node belongs to.
pub(super) fn watch(shared: &Arc<Shared>, stored: &StoredCluster) {
    if let Some(cluster) = stored.id {
        publish_cluster_id(shared, cluster);
    }

    shared.state.watching.begin();
    shared.spawn(Box::pin(views::watch(shared.clone())));
    shared.spawn(Box::pin(start_raft_if_needed(shared.clone())));
}

/// Starts openraft on a watcher when it becomes necessary.
async fn start_raft_if_needed(shared: Arc<Shared>) {
    shared.state.watching.needs_raft.notified().await;
    tracing::info!("runs Raft from now on");
    if let Err(error) = start_raft(&shared, shared.store.cluster()).await {
        tracing::error!(%error, "cannot run Raft: this node gets no vote until it is restarted");
    }
}

/// Sets the cluster id in the view of this node. The view gets its nodes later, when openraft applies the log.
fn publish_cluster_id(shared: &Shared, cluster: ClusterId) {
    shared
        .peers
        .view
        .send_modify(|view| Arc::make_mut(view).cluster = Some(cluster));
}

/// Waits until the view contains this process in its current incarnation. Fails if openraft stops first.
pub(super) async fn wait_until_registered(shared: &Shared) -> Result<(), MembershipError> {
    let mut view = shared.peers.view.subscribe();
    let mut superseded = shared.state.superseded.subscribe();
    tokio::select! {
        biased;
        registered = view.wait_for(|view| is_registered(shared, view)) => {
            registered.map(|_| ()).map_err(|_| MembershipError::Stopped)
        }
        reason = superseded.wait_for(Option::is_some) => {
            let reason = reason.ok().and_then(|reason| reason.clone());
            Err(MembershipError::Refused(reason.unwrap_or_default()))
        }
        fault = shared.state.raft_fault.wait() => Err(shared.error_for_fault(fault)),
        () = shared.tasks.stop.cancelled() => Err(MembershipError::Stopped),
    }
}

/// Whether the view contains this process in its current incarnation.
fn is_registered(shared: &Shared, view: &View) -> bool {
    let instance = shared.instance();
    let Some(entry) = view.nodes.get(&shared.me.id) else {
        return false;
    };
    entry.boot == instance.boot && entry.incarnation == instance.incarnation
}

/// Waits until a node that may [start without a quorum](crate::RaftConfig::start_without_quorum_after) has waited long
/// enough for a leader, and has the view of a founder. Never returns on other nodes.
pub(super) async fn wait_for_view_without_quorum(shared: &Shared) {
    let delay = match shared.config.start_without_quorum_after {
        Some(delay) if shared.watches() => delay,
        _ => return std::future::pending().await,
    };

    sleep(delay).await;
    // A leader that has answered will register this node, unless it has just lost its quorum.
    while shared.telemetry().leader_responded_within(delay) {
        sleep(shared.config.times.heartbeat).await;
    }

    views::fetch_view(shared).await;
}
