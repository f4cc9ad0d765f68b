//! Prepares a planned change of the leader, so that the next one can account for every lent job.
//!
//! A job that the next leader finds at no worker may have begun in a process that is gone, and if its loan counts as an
//! attempt, it fails. So this leader stops lending, waits until the jobs that it has handed out have reached their
//! workers, and commits the return of all others.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{
    JobId, NodeId,
    internal::queue::{JobState, QueueHost},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Leader, agenda::Agenda};
use crate::{
    entry::JobNumber,
    protocol::{Answer, Request},
    state::{Phase, State},
    targets,
};

/// How long jobs may take to reach their workers. The worker of a job may also be gone.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the processes are asked meanwhile.
const ARRIVAL_PERIOD: Duration = Duration::from_millis(50);
/// How long the returns may take to be committed. The disk can be the reason for the handover, and may hang.
const RETURN_TIMEOUT: Duration = Duration::from_millis(500);
/// The same while a job would fail without its return.
const COUNTED_RETURN_TIMEOUT: Duration = Duration::from_secs(5);

/// The numbers of jobs, by their ids and stamps.
type Sent = BTreeMap<(JobId, u64), JobNumber>;

pub(super) async fn prepare(leader: &Leader) {
    leader.stop_feeding();
    let is_counted = leader.with(|agenda, state| has_counted_loans(agenda, state));

    let _some_are_missing = timeout(ARRIVAL_TIMEOUT, wait_for_arrivals(leader)).await;

    // This request is answered once all outcomes before it are committed.
    let returning = leader.commit(Request::Outcomes(Vec::new()));
    let limit = if is_counted {
        COUNTED_RETURN_TIMEOUT
    } else {
        RETURN_TIMEOUT
    };
    let is_committed = matches!(timeout(limit, returning).await, Ok(Some(Answer::Committed)));
    if is_counted && !is_committed {
        warn!(target: targets::LEADER_FEEDER, "the leadership moves before all returns of jobs are committed: last attempts that have not begun may fail");
    }
}

/// Returns whether any loan counts as an attempt, including those of the entry in flight.
fn has_counted_loans(agenda: &Agenda, state: &State) -> bool {
    let jobs = state.jobs();
    let mut lent = agenda.queues.keys().flat_map(|queue| jobs.in_phase(*queue, Phase::Lent, 0));
    agenda.proposes_counted_loans || lent.any(|job| jobs.get(job).is_some_and(|it| it.is_counted))
}

/// Waits until each job that was handed out is known to the process of a worker, or is back.
async fn wait_for_arrivals(leader: &Leader) {
    let mut sent = leader.with(|agenda, state| {
        let running =
            agenda.running().filter_map(|number| Some((number, state.jobs().get(number)?)));
        Sent::from_iter(running.map(|(number, job)| ((job.id(), job.stamp(number)), number)))
    });

    let mut idle: Vec<NodeId> = leader.node.view().borrow().nodes.keys().copied().collect();
    let mut asked = FuturesUnordered::new();
    loop {
        leader.with(|agenda, state| {
            sent.retain(|_, number| agenda.is_sent(state, *number));
            // A feeder recalls the jobs that have come back to its router meanwhile.
            agenda.wake_feeders();
        });
        if sent.is_empty() {
            return;
        }

        for node in idle.drain(..) {
            asked.push(ask(leader, node, sent.keys().copied().collect()));
        }
        let Some((node, found)) = asked.next().await else {
            return;
        };
        idle.push(node);
        for (id, stamp, _) in found {
            sent.remove(&(id, stamp));
        }
    }
}

/// Returns those of the jobs that a process knows. It pauses unless that has any, as it is going to be asked again.
async fn ask(
    leader: &Leader,
    node: NodeId,
    jobs: Vec<(JobId, u64)>,
) -> (NodeId, Vec<(JobId, u64, JobState)>) {
    let answer = QueueHost(&leader.node).fence_and_find(node, leader.term.fence(), &jobs).await;
    // A process that has not answered is asked again.
    let found = answer.unwrap_or_default();
    if found.is_empty() {
        sleep(ARRIVAL_PERIOD).await;
    }
    (node, found)
}
