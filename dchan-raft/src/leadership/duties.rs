//! The leader's periodic work.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::{
    QuorumLossReporter,
    listed_founders::add_listed_founder,
    quorum::{has_quorum, time_since_quorum_ack},
    removal::remove_silent_nodes,
    vote_transfer::move_vote,
};
use crate::state::Shared;

/// The leader makes this many rounds within the duration of a lease, as far as the bounds on the interval allow.
const ROUNDS_PER_LEASE: u32 = 10;
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_millis(500);

/// Runs on every node, but acts only on the leader. With a quorum, it removes nodes whose leases have expired, moves
/// the votes of founders that have lost their data directories, and gives listed founders their first votes. Without a
/// quorum, it restarts all leases, and eventually logs the quorum loss.
pub(crate) async fn run(shared: Arc<Shared>) {
    let lease_duration = shared.config.times.removal_after;
    let interval = (lease_duration / ROUNDS_PER_LEASE).clamp(MIN_INTERVAL, MAX_INTERVAL);

    let raft = shared.raft.wait().await;
    let mut quorum_loss = QuorumLossReporter::default();
    loop {
        shared.timers.sleep(interval).await;
        // A fenced node has a log from before the cluster's last recovery, and must not act as a leader.
        if !raft.is_leader() || shared.peers.is_fenced() {
            quorum_loss.reset();
            continue;
        }

        let metrics = raft.metrics().borrow_watched().clone();
        match time_since_quorum_ack(&metrics) {
            Some(time) if time <= lease_duration => quorum_loss.reset(),
            // A leader that has lost the others right after its election has had no acknowledgement at all. The
            // reporter's first delay leaves a new leader time for one.
            Some(_) | None => quorum_loss.report_if_due(&shared).await,
        }

        if !has_quorum(&shared, raft) {
            // This node may be the one that is cut off, so silence does not show that other nodes have failed.
            shared.state.leases.lock().renew_all(Instant::now());
            continue;
        }

        remove_silent_nodes(&shared, raft, &metrics).await;
        move_vote(&shared, raft, &metrics).await;
        add_listed_founder(&shared, raft, &metrics).await;
    }
}
