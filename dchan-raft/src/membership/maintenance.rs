//! Monitors openraft: publishes the current leader, reports a failure, and triggers log compaction.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan_core::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::divergence;
use crate::{
    state::Shared,
    storage::Raft,
    types::{Fatal, Metrics},
};

/// How long an incomplete snapshot is kept after its last chunk.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The minimum interval between two compactions that the size of the log triggers.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until openraft stops. Publishes the leader in this node's view, compacts the log when it is too large, discards
/// stalled snapshot transfers, and enables elections and heartbeats only while this node may vote. Finally reports why
/// openraft stopped, unless the membership was shut down.
pub(super) async fn run(shared: Arc<Shared>) {
    let raft = shared.raft.wait().await;
    let mut metrics = raft.metrics();
    let mut last_compaction = Instant::now();
    // Both are `None` before the first round, which therefore counts as a change.
    let mut seen_membership = None;
    let mut was_active = None;
    loop {
        let latest = metrics.borrow_watched().clone();
        if latest.running_state.is_err() {
            return report_failure(&shared, &latest);
        }

        // A node is fenced while its log is from before the cluster's last recovery. The leader that openraft reports
        // may then be from before the recovery too.
        let is_fenced = shared.peers.is_fenced();
        let leader = if is_fenced {
            None
        } else {
            latest.current_leader.map(NodeId)
        };
        shared.publish_leader(leader, latest.current_term);

        // The voters are no part of the view, so the task that tells the watchers of them has to be woken.
        let membership = *latest.membership_config.log_id();
        if seen_membership != Some(membership) {
            seen_membership = Some(membership);
            shared.state.watchers.voters_changed.notify_one();
        }

        // Only a voter needs openraft's ticks, which keep waking the process. They are switched only on a change,
        // because each call makes openraft publish its metrics, which would wake this loop again at once.
        let is_active = may_vote(&latest) && !is_fenced;
        if was_active != Some(is_active) {
            was_active = Some(is_active);
            raft.runtime_config().tick(is_active);
            raft.runtime_config().elect(is_active);
        }

        // openraft itself compacts the log only by the number of its entries.
        let is_large = shared.store.log_bytes() > shared.config.limits.log_bytes;
        if is_large && last_compaction.elapsed() > COMPACTION_INTERVAL {
            last_compaction = Instant::now();
            compact(raft, latest.last_applied.map(|last| last.index)).await;
        }

        discard_stalled_snapshot(&shared);

        tokio::select! {
            biased;
            // The leader's log has turned out to contradict this node's, which must be erased.
            _ = shared.state.diverged.wait() => return divergence::give_up_log(&shared, raft).await,
            changed = metrics.changed() => if changed.is_err() {
                // The final metrics contain the reason why openraft stopped.
                let last = metrics.borrow_watched().clone();
                return report_failure(&shared, &last);
            },
            // A stalled snapshot is discarded even if the metrics never change.
            () = shared.timers.sleep(SNAPSHOT_TIMEOUT) => {}
        }
    }
}

/// Frees an incomplete snapshot whose sender has stopped sending chunks.
fn discard_stalled_snapshot(shared: &Shared) {
    let mut incoming = shared.state.incoming_snapshot.lock();
    if incoming
        .as_ref()
        .is_some_and(|snapshot| snapshot.updated.elapsed() > SNAPSHOT_TIMEOUT)
    {
        *incoming = None;
    }
}

/// Records and logs why openraft has stopped, which is a disk failure or a bug. Clears the leader in the view, but
/// leaves this node in it, so that its open channels keep working. Does nothing if the membership was shut down, or if
/// a reason is already recorded.
fn report_failure(shared: &Shared, last: &Metrics) {
    if shared.tasks.stop.is_cancelled() {
        return;
    }

    let error = last.running_state.as_ref().err().unwrap_or(&Fatal::Stopped);
    let advice = if matches!(error, Fatal::StorageError(_)) {
        ". Check its disk first"
    } else {
        ""
    };
    let fault = format!(
        "Raft has failed, so this node has no vote and opens no channels until it is restarted{advice}: {error}"
    );

    let is_first_fault = shared.state.raft_fault.set(fault).is_ok();
    if is_first_fault {
        shared.state.has_raft_failed.store(true, Relaxed);
        tracing::error!(%error, "Raft has failed: this node has no vote, and opens no channels, until it is restarted. Channels that are open flow on");
        shared.publish_leader(None, last.current_term);
    }
}

/// Returns whether this node can take part in elections. A removed voter still can, until its removal is committed.
fn may_vote(metrics: &Metrics) -> bool {
    let effective = metrics.membership_config.voter_ids();
    let committed = metrics.committed_membership_config.voter_ids();
    effective.chain(committed).any(|id| id == metrics.id)
}

/// Triggers a new snapshot without waiting for it, and purges the log entries up to `upto` that a finished snapshot
/// covers. The remaining entries are purged later.
async fn compact(raft: &Raft, upto: Option<u64>) {
    tracing::debug!("the log is compacted for its size");
    // Errors mean that openraft has ended.
    let _ = raft.trigger().snapshot().await;
    if let Some(upto) = upto {
        let _ = raft.trigger().purge_log(upto).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::Membership;

    use super::*;
    use crate::types::StoredMembership;

    #[test]
    fn a_removed_voter_may_vote_until_its_removal_is_committed() {
        let of = |voter: u64| {
            let members = Membership::new_with_defaults(vec![BTreeSet::from([voter])], [1, 2]);
            Arc::new(StoredMembership::new(None, members))
        };
        let mut metrics = Metrics::new_initial(1);
        assert!(!may_vote(&metrics), "there is no cluster");
        for (effective, committed, expected) in
            [(2, 2, false), (1, 2, true), (1, 1, true), (2, 1, true)]
        {
            metrics.membership_config = of(effective);
            metrics.committed_membership_config = of(committed);
            assert_eq!(may_vote(&metrics), expected, "{effective} {committed}");
        }
    }
}
