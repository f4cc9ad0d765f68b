//! Keeps a node that has founded a cluster alone from going on alone, if its list of founders now means a larger cluster
//! or another one. It would confirm jobs that only its own disk has.

use dchan_core::MembershipError;

use super::{
    SLOW_START_WARNING_DELAY,
    probe::{ProbeError, majority_refusal, probe_founders},
};
use crate::{StartStatus, state::Shared, telemetry::LogBackoff};

/// Returns once this node may start. If it has the only vote, and its list names founders that have never had one, it
/// waits until its leader's duties have given one of them a vote.
pub(crate) async fn check_sole_voter(shared: &Shared) -> Result<(), MembershipError> {
    if !shared.is_founder() {
        return refuse_other_cluster(shared).await;
    }

    let mut wait_log = LogBackoff::new(SLOW_START_WARNING_DELAY);
    loop {
        let awaited = shared.never_voted();
        if awaited.is_empty() || !is_sole_voter(shared) {
            return Ok(());
        }

        let status = StartStatus::AwaitingSecondVote(awaited);
        if let Some(time) = wait_log.due() {
            tracing::warn!(reason = status.to_string(), ?time, "waits for the cluster");
        }
        shared.start_status.set(status);

        tokio::select! {
            biased;
            fault = shared.state.raft_fault.wait() => return Err(shared.error_for_fault(fault)),
            () = shared.tasks.stop.cancelled() => return Err(MembershipError::Stopped),
            () = shared.timers.sleep(shared.config.times.heartbeat) => {}
        }
    }
}

/// Fails if this node has the only vote, and its list names only the founders of another cluster.
///
/// Founders that do not answer prove nothing: they may be this cluster's former founders under other names.
async fn refuse_other_cluster(shared: &Shared) -> Result<(), MembershipError> {
    let founders = &shared.config.founders;
    if !is_sole_voter(shared) || shared.never_voted() != *founders {
        return Ok(());
    }

    let probes = probe_founders(shared).await;
    let mut refusals = Vec::new();
    for (addr, probe) in &probes {
        match probe {
            Err(ProbeError::Rejected(reason)) => refusals.push((addr, reason.as_str())),
            Ok(founder)
                if founder.cluster().is_some() && !founder.is_in(shared.peers.cluster()) =>
            {
                refusals.push((addr, "it is in another cluster"));
            }
            _ => {}
        }
    }

    let Some(reasons) = majority_refusal(founders.len(), refusals.into_iter()) else {
        return Ok(());
    };
    Err(MembershipError::Refused(format!(
        "the data directory has a cluster whose only founder is this node, and the listed founders are not in it. To \
         join them, take an empty directory. To go on alone, list only this node (`founders`, `--peers`). {reasons}"
    )))
}

fn is_sole_voter(shared: &Shared) -> bool {
    shared.votes() && shared.voters().len() == 1
}
