//! Reports quorum loss, and diagnoses its cause.

use std::time::Duration;

use dchan_core::Addr;
use futures::future::{join, join_all};

use crate::{
    QuorumLoss, StartStatus,
    network::{Occupant, Request, Response},
    state::Shared,
    telemetry::LogBackoff,
};

/// How long a quorum may be missing before the first log line. This leaves time for a normal election.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(5);

/// Logs that no leader with a quorum can be reached, for as long as that lasts, and whether the cluster can recover.
#[derive(Debug, Default)]
pub(crate) struct QuorumLossReporter {
    /// Begins when the quorum is first missed; `None` while there is one.
    backoff: Option<LogBackoff>,
}

impl QuorumLossReporter {
    /// Ends the current report, so that the next loss of the quorum counts as a new one. Call it whenever there is a
    /// quorum.
    pub(crate) fn reset(&mut self) {
        self.backoff = None;
    }

    /// If a log line is due, reports the quorum loss, and whether too many founders have lost their data for the
    /// cluster to recover. Call it whenever there is no quorum. The first line is due `FIRST_REPORT_DELAY` after the
    /// first call.
    pub(crate) async fn report_if_due(&mut self, shared: &Shared) {
        let backoff = self.backoff.get_or_insert_with(|| LogBackoff::new(FIRST_REPORT_DELAY));
        let Some(silent) = backoff.due() else {
            return;
        };

        let loss = match shared.other_cluster() {
            Some(known) => known,
            None => diagnose(shared).await,
        };
        match loss {
            // The founders cannot regain their quorum by themselves.
            QuorumLoss::DataLost { .. } | QuorumLoss::OtherCluster { .. } => {
                tracing::error!(?silent, "{loss}")
            }
            _ => tracing::warn!(?silent, "{loss}"),
        }
        shared.start_status.set(StartStatus::NoQuorum(loss));
    }
}

/// Asks the founders, and returns the cause that their answers show.
async fn diagnose(shared: &Shared) -> QuorumLoss {
    let founders = shared.expected_voter_addrs();
    let occupants = join_all(founders.iter().map(|addr| occupant(shared, addr)));
    let (occupants, unreachable_leader) = join(occupants, unreachable_leader(shared)).await;
    if let Some(loss) = unreachable_leader {
        return loss;
    }

    let voters = shared.voters();
    let mut answering = 0;
    // The founders' addresses at which another cluster answers.
    let mut foreign = Vec::new();
    // The founders' addresses at which a node answers that is no voter.
    let mut lost = Vec::new();
    let mut refusals = Vec::new();
    for (addr, occupant) in founders.iter().zip(occupants) {
        match occupant {
            // A silent founder may still have its directory.
            Occupant::Nobody => {}
            Occupant::OtherCluster => foreign.push(addr.clone()),
            Occupant::Refusing(reason) => refusals.push(format!("{addr}: {reason}")),
            // If this node has never been in the cluster, it does not know the voters, and any node counts as one.
            Occupant::Node(id)
                if voters.is_empty() || voters.iter().any(|(voter, _)| *voter == id) =>
            {
                answering += 1
            }
            // The founder has lost its directory, and has come back with a new id.
            Occupant::Node(_) => lost.push(addr.clone()),
        }
    }

    let majority = founders.len() / 2 + 1;
    let votes = voters.iter().any(|(id, _)| *id == shared.me.id);
    let measured = longest_round_trip(shared);
    let allowed = shared.config.times.heartbeat;
    let may_have_data = founders.len() - lost.len() - foreign.len();

    // Only the round-trip time between founders matters, so only a voter reports it.
    if votes && measured >= allowed {
        QuorumLoss::RoundTripTooLong { measured, allowed }
    } else if foreign.len() >= majority {
        QuorumLoss::OtherCluster { founders: foreign }
    } else if may_have_data < majority {
        QuorumLoss::DataLost { lost: [lost, foreign].concat(), founders: founders.len() }
    } else if answering >= majority {
        QuorumLoss::NoElection
    } else if answering + refusals.len() >= majority {
        QuorumLoss::Refused(refusals.join("; "))
    } else {
        QuorumLoss::FoundersDown
    }
}

/// Looks for a leader that works, but that this node cannot reach, as through a port that is forwarded to one follower.
async fn unreachable_leader(shared: &Shared) -> Option<QuorumLoss> {
    // A node that is in the view has tried to renew its lease through a founder already.
    if shared.view().nodes.contains_key(&shared.me.id) {
        return None;
    }

    let founders = shared.known_founders();
    let leaders = join_all(founders.iter().map(|addr| working_leader_of(shared, addr))).await;
    let leader = leaders.into_iter().flatten().next()?;

    let error = shared
        .peers
        .requests
        .identify(&leader, shared.config.times.request)
        .await
        .err()?;
    Some(QuorumLoss::LeaderUnreachable { leader, reason: error.to_string() })
}

/// Asks the founder at `addr` for its leader. Returns the leader's address only if a renewal through that founder shows
/// that the leader has a quorum, because a founder goes on naming a leader that has failed.
async fn working_leader_of(shared: &Shared, addr: &Addr) -> Option<Addr> {
    let within = shared.config.times.request;
    let id = shared.peers.requests.identify(addr, within).await.ok()?.id;
    if id == shared.me.id {
        return None;
    }

    let forwarded = shared.peers.call(id, addr, Request::ForwardLease, within).await;
    if !matches!(forwarded, Ok(Response::Lease(_))) {
        return None;
    }

    // A follower answers any request for the leader by naming the leader.
    match shared.peers.call(id, addr, Request::RenewLeaseOf(shared.me.id), within).await {
        Ok(Response::NotLeader(Some((_, leader)))) => Some(leader),
        _ => None,
    }
}

/// Who is at a founder's address. This node does not ask itself.
async fn occupant(shared: &Shared, addr: &Addr) -> Occupant {
    if *addr == shared.me.addr {
        return Occupant::Node(shared.me.id);
    }
    shared.peers.occupant(addr, shared.config.times.request).await
}

/// The longest round trip between this node and a connected founder, as heartbeats have measured it.
fn longest_round_trip(shared: &Shared) -> Duration {
    let links = shared.links.borrow().clone();
    let round_trips = shared.voters().into_iter().filter_map(|(id, _)| links.get(&id)?.round_trip);
    round_trips.max().unwrap_or_default()
}
