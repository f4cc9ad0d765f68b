//! Decides whether a node runs Raft or only watches the view.

use std::time::Duration;

use dchan_core::MembershipError;

use super::{
    SLOW_START_WARNING_DELAY,
    probe::{MAX_PAUSE, ProbeError, majority_refusal, missing_founders, probe_founders},
};
use crate::{
    StartStatus,
    state::Shared,
    storage::{StoredCluster, storage_error},
    telemetry::LogBackoff,
};

/// Returns whether this node runs Raft. Only founders, voters and nodes that were about to become voters do. Any other
/// node waits until a founder of the cluster `stored` has responded, from which it can get the view.
pub(crate) async fn runs_raft(
    shared: &Shared,
    stored: &StoredCluster,
) -> Result<bool, MembershipError> {
    // `initial` is set on a node that has formed the cluster. A node is promoted once a leader has asked it to run
    // Raft, in order to make it a voter.
    if shared.is_founder() || stored.initial.is_some() || shared.store.is_promoted() {
        return Ok(true);
    }
    if shared.store.has_vote(shared.me.id).await.map_err(storage_error)? {
        return Ok(true);
    }

    let mut backoff = shared.backoff(shared.config.times.backoff_max.min(MAX_PAUSE));
    let mut wait_log = LogBackoff::new(Duration::ZERO);
    // The first source is the first founder of this cluster that a probe has found.
    while shared.state.watching.first_source().is_none() {
        let probes = probe_founders(shared).await;
        if shared.state.watching.first_source().is_some() {
            break;
        }

        // The probes also cover the voters that this node knew earlier, but only configured founders can refuse it.
        let founders = &shared.config.founders;
        let refusals = probes.iter().filter_map(|(addr, probe)| match probe {
            Err(ProbeError::Rejected(reason)) if founders.contains(addr) => {
                Some((addr, reason.as_str()))
            }
            _ => None,
        });
        if let Some(reason) = majority_refusal(founders.len(), refusals) {
            return Err(MembershipError::Refused(reason));
        }

        shared.start_status.set(StartStatus::Rejoining(missing_founders(&probes)));
        if let Some(time) = wait_log.due()
            && time >= SLOW_START_WARNING_DELAY
        {
            tracing::warn!(?founders, ?time, "waits for a founder");
        }

        tokio::select! {
            biased;
            () = tokio::time::sleep(backoff.next_wait()) => {}
            () = shared.tasks.stop.cancelled() => return Err(MembershipError::Stopped),
        }
    }
    Ok(false)
}
