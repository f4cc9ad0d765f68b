//! Records the addresses that have had a vote. A starting node asks for this record. If most of the founders in its
//! settings have had a vote in a cluster, that is the cluster which it means, even if all of them were replaced since.
//! If not, it may be a second cluster, which a founder has formed after it lost its directory
//! (rule `founder-second-cluster`).

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;

use crate::{state::Shared, types::PastVoters};

/// Keeps the record up to date. Waits until this node runs Raft, and returns when Raft ends.
pub(super) async fn record(shared: Arc<Shared>) {
    let mut metrics = shared.raft.wait().await.metrics();

    // A node without a record copies that of the leader, because a snapshot does not show the earlier voters.
    let mut past = loop {
        if let Some(past) = shared.past_voters() {
            break past;
        }

        if shared.leader().is_none() {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }

        if let Some(past) = ask_leader(&shared).await {
            break past;
        }
        shared.timers.sleep(shared.config.times.lease).await;
    };

    // Add the voters of each Raft membership from here on.
    loop {
        let recorded = *metrics.borrow_watched().membership_config.log_id();
        past.extend(shared.voter_addrs());
        if let Err(error) = shared.store.record_past_voters(past.clone()).await {
            tracing::warn!(%error, "cannot record that the founders have changed");
        }

        while *metrics.borrow_watched().membership_config.log_id() == recorded {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns the leader's record, or `None` if the leader does not answer.
async fn ask_leader(shared: &Shared) -> Option<PastVoters> {
    let (id, addr) = shared.leader()?;
    let profile = shared.peers.profile_of(id, &addr, shared.config.times.request).await.ok()?;
    Some(profile.past_voters)
}
