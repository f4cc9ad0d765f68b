//! Records the addresses that have had a vote. With them, a node whose list of founders is outdated can tell its cluster
//! from a second one (protocol rule 58).

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;

use crate::{state::Shared, telemetry::targets, types::PastVoters};

/// Runs on a node with Raft, until that ends.
pub(super) async fn record(shared: Arc<Shared>) {
    let mut metrics = shared.raft.wait().await.metrics();
    let mut past = loop {
        if let Some(past) = shared.past_voters() {
            break past;
        }
        if shared.leader().is_none() {
            let Ok(()) = metrics.changed().await else {
                return;
            };
        } else if let Some(past) = ask_leader(&shared).await {
            break past;
        } else {
            shared.timers.sleep(shared.config.times.lease).await;
        }
    };
    loop {
        let seen = *metrics.borrow_watched().membership_config.log_id();
        past.extend(shared.voter_addrs());
        if let Err(error) = shared.store.record_past_voters(past.clone()).await {
            tracing::warn!(target: targets::MEMBERSHIP, %error, "cannot record that the founders have changed");
        }
        while *metrics.borrow_watched().membership_config.log_id() == seen {
            let Ok(()) = metrics.changed().await else {
                return;
            };
        }
    }
}

/// Returns the leader's record, or `None` if the leader does not answer.
async fn ask_leader(shared: &Shared) -> Option<PastVoters> {
    let (id, addr) = shared.leader()?;
    let profile = shared.peers.profile_of(id, &addr, shared.config.times.request).await.ok()?;
    Some(profile.map_or(PastVoters::Unrecorded, |profile| profile.past_voters))
}
