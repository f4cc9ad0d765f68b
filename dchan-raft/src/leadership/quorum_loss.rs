//! Reports quorum loss, and diagnoses its cause.

use std::time::Duration;

use dchan_core::Addr;
use futures::future::join_all;

use crate::{
    QuorumLoss, StartStatus,
    state::Shared,
    telemetry::{LogBackoff, targets},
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
        let Some(silent) = backoff.due() else { return };
        let distance = longest_round_trip(shared);
        let votes = shared.voters().iter().any(|(id, _)| *id == shared.me.id);
        let (lost, most_answer) = tokio::join!(founders_without_data(shared), async {
            !votes && most_founders_answer(shared).await
        });
        let allowed = shared.config.times.heartbeat;
        let loss = match lost {
            // Only the round-trip time between founders matters, so only a voter reports it.
            _ if votes && distance >= allowed => {
                QuorumLoss::RoundTripTooLong { measured: distance, allowed }
            }
            Some(lost) => lost,
            None if most_answer => QuorumLoss::NoElection,
            None => QuorumLoss::FoundersDown,
        };
        match loss {
            QuorumLoss::DataLost { .. } => {
                tracing::error!(target: targets::QUORUM, ?silent, "{loss}")
            }
            _ => tracing::warn!(target: targets::QUORUM, ?silent, "{loss}"),
        }
        shared.start_status.set(StartStatus::NoQuorum(loss));
    }
}

/// The longest round trip between this node and a connected founder, as heartbeats have measured it.
fn longest_round_trip(shared: &Shared) -> Duration {
    let links = shared.links.borrow().clone();
    let voters = shared.voters().into_iter().filter_map(|(id, _)| links.get(&id)?.round_trip);
    voters.max().unwrap_or_default()
}

/// Whether nodes answer at the addresses of most founders: those of the settings, if this node does not know the voters.
async fn most_founders_answer(shared: &Shared) -> bool {
    let founders = shared.expected_voter_addrs();
    let others = founders.iter().filter(|addr| **addr != shared.me.addr);
    let asked =
        others.map(|addr| shared.peers.requests.identify(addr, shared.config.times.request));
    join_all(asked).await.iter().flatten().count() > founders.len() / 2
}

/// Describes the founders that have lost their data directories, if the remaining founders are not a majority.
/// Otherwise returns `None`. A founder counts as having lost its directory only if another node responds at its
/// address, because a silent founder may still have it.
///
/// Also returns `None` on a node that has never been in the cluster, because it does not know the voters.
async fn founders_without_data(shared: &Shared) -> Option<QuorumLoss> {
    let voters = shared.voters().into_iter().filter_map(|(id, addr)| Some((id, addr?)));
    let voters: Vec<_> = voters.collect();
    let timeout = shared.config.times.request;
    let others = voters.iter().filter(|(id, _)| *id != shared.me.id);
    let lost = others.map(|(id, addr)| async move {
        let found = shared.peers.requests.identify(addr, timeout).await;
        found.is_ok_and(|info| info.id != *id).then(|| addr.clone())
    });
    let lost: Vec<Addr> = join_all(lost).await.into_iter().flatten().collect();
    let majority = voters.len() / 2 + 1;
    let is_lost = !voters.is_empty() && voters.len() - lost.len() < majority;
    is_lost.then_some(QuorumLoss::DataLost { lost, founders: voters.len() })
}
