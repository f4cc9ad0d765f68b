//! Prepares the transfer of the leadership to another voter (rule `raft-handover`).
//!
//! A successor takes over only if it has fsynced the leader's last entry. openraft gives it the shortest election timeout
//! for that, which is too little for a slow disk. After a refusal, the group has no leader until an ordinary election.

use openraft::{
    Raft, RaftMetrics, RaftTypeConfig, async_runtime::watch::WatchReceiver,
    storage::RaftStateMachine,
};

/// Waits until `successor` has acknowledged all entries that this leader has now, or until this node no longer leads.
/// The caller must limit the time.
pub(crate) async fn wait_until_caught_up<
    C: RaftTypeConfig<NodeId = u64>,
    S: RaftStateMachine<C>,
>(
    raft: &Raft<C, S>,
    successor: u64,
) {
    let mut metrics = raft.metrics();
    let last = metrics.borrow_watched().last_log_index;

    while is_behind(&metrics.borrow_watched(), successor, last) {
        if metrics.changed().await.is_err() {
            // openraft has ended, which the transfer then reports.
            return;
        }
    }
}

/// Returns whether this node replicates to `follower`, and that has not acknowledged the entry at `index` yet.
fn is_behind<C: RaftTypeConfig<NodeId = u64>>(
    metrics: &RaftMetrics<C>,
    follower: u64,
    index: Option<u64>,
) -> bool {
    // Only a leader has this metric.
    let Some(matched) = metrics.replication.as_ref().and_then(|all| all.get(&follower)) else {
        return false;
    };
    matched.as_ref().map(|entry| entry.index) < index
}
