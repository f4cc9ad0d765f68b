//! Prepares a planned change of the leader, so that the next one can account for every lent job (rule `raft-handover`).
//!
//! A job that the next leader finds at no worker may have begun in a process that is gone, and if its loan counts as an
//! attempt, it fails. So this leader stops lending, waits until the jobs that it has handed out have reached their
//! workers, and commits the return of all others.
//!
//! The proposer waits until this member has applied each entry, which needs its disk. If that is slow or hangs, the returns
//! that matter go into an entry *out of turn*, which the other founders commit by themselves.
//!
//! A loan is *counted* if it uses an attempt even when no worker turns out to have the job. That holds for last
//! attempts, and for jobs that were missing after two failovers. The *return* of a job is the operation that ends its
//! loan.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{
    JobId, NodeId,
    internal::{JobState as StateAtWorker, QueueHost},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Leader, agenda::Agenda, loans::LoanId};
use crate::{
    entry::{Entry, Format, JobNumber, Op, Return},
    state::{Phase, State},
};

/// How long jobs may take to reach their workers. The worker of a job may also be gone.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the processes are asked meanwhile.
const ARRIVAL_PERIOD: Duration = Duration::from_millis(50);
/// How long the proposer may take to commit the returns. The disk can be the reason for the handover, and may hang.
const RETURN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the entry out of turn may take after that.
const OUT_OF_TURN_TIMEOUT: Duration = Duration::from_millis(4500);
/// So many returns fit into one entry. Only counted loans need one, and these are made only for free slots of workers.
const MAX_RETURNS: usize = 1 << 16;

/// Stops feeding, and commits the return of the jobs that no worker has. Each step has a time limit.
pub(super) async fn prepare(leader: &Leader) {
    // This also puts the returns of all jobs that are lent but not handed out on the agenda.
    leader.stop_feeding();
    let has_counted = leader.with(|agenda, state| has_counted_loans(agenda, state));

    let _some_are_missing = timeout(ARRIVAL_TIMEOUT, wait_for_arrivals(leader)).await;

    let is_committed = timeout(RETURN_TIMEOUT, leader.commit_outcomes()).await == Ok(true);

    // A loan that is not counted can be left to the next leader, which lends the job again without using an attempt.
    if is_committed || !has_counted {
        return;
    }

    let wall = u32::try_from(leader.wall_clock.now() / 1000).unwrap_or(u32::MAX);
    let entry = leader.with(|agenda, state| Entry {
        format: Format::LATEST,
        wall,
        ops: counted_returns(agenda, state),
    });

    let returning = leader.term.commit_out_of_turn(entry.encode());
    let is_committed = matches!(timeout(OUT_OF_TURN_TIMEOUT, returning).await, Ok(Ok(())));
    if !is_committed {
        warn!(
            "the leadership moves before all returns of jobs are committed: last attempts that have not begun may fail"
        );
    }
}

/// Returns whether any loan counts as an attempt, including those of the entry in flight.
fn has_counted_loans(agenda: &Agenda, state: &State) -> bool {
    let jobs = state.jobs();
    let mut lent = agenda.queues.keys().flat_map(|queue| jobs.in_phase(*queue, Phase::Lent, 0));
    !agenda.proposed_counted_loans.is_empty()
        || lent.any(|number| jobs.get(number).is_some_and(|job| job.is_counted))
}

/// Returns the operations that end the counted loans which have used no attempt, and are still open after the entry in flight.
///
/// The proposer commits them again if the disk recovers. That does no harm: a return changes only a job that is lent, and
/// this term lends none any more.
fn counted_returns(agenda: &Agenda, state: &State) -> Vec<Op> {
    let mut returns = Vec::new();

    // The feeders hand out no job of the entry in flight, because they have stopped before it is applied.
    for job in &agenda.proposed_counted_loans {
        returns.push(Op::Back(*job, Return::Unbegun));
    }

    // The next leader learns of all other outcomes from the workers.
    for outcome in &agenda.outcomes {
        if let Some(how @ (Return::Unbegun | Return::Unreadable { .. } | Return::Snoozed { .. })) =
            &outcome.back
            && state.jobs().get(outcome.job).is_some_and(|job| job.is_counted)
        {
            returns.push(Op::Back(outcome.job, how.clone()));
        }
    }

    returns.truncate(MAX_RETURNS);
    returns
}

/// Waits until each job that was handed out is known to the process of a worker, or is back.
async fn wait_for_arrivals(leader: &Leader) {
    let mut sent = BTreeMap::<LoanId, JobNumber>::new();
    leader.with(|agenda, state| {
        for number in agenda.running() {
            if let Some(job) = state.jobs().get(number) {
                sent.insert((job.id(), job.stamp(number)), number);
            }
        }
    });

    // Each node gets one question at a time, and is idle between two of them.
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

/// Returns those of the jobs that a process knows. If there are none, this pauses first, as the caller asks again at once.
async fn ask(
    leader: &Leader,
    node: NodeId,
    jobs: Vec<LoanId>,
) -> (NodeId, Vec<(JobId, u64, StateAtWorker)>) {
    // The fence is this leader's own, so the question stops only the jobs that still wait in an inbox.
    let answer = QueueHost(&leader.node).fence_and_find(node, leader.term.fence(), &jobs).await;
    // A process that has not answered is asked again.
    let found = answer.unwrap_or_default();
    if found.is_empty() {
        sleep(ARRIVAL_PERIOD).await;
    }
    (node, found)
}

#[cfg(test)]
mod tests {
    use dchan_core::Namespace;

    use super::*;
    use crate::{
        entry::{NewJob, Step},
        state::Replica,
    };

    #[test]
    fn the_entry_out_of_turn_returns_the_counted_loans_that_no_worker_has() {
        let mut replica = Replica::at(0);
        for id in 1..=3 {
            let queue = Namespace::new("q").unwrap();
            replica.step(Step::Push {
                queue,
                job: NewJob::new(JobId(id)),
                payload: 0,
                lend: false,
            });
        }
        let mut agenda = Agenda::new(&replica.state, Duration::ZERO);
        let lend = |job| Op::Lend { job, is_counted: true };

        // A worker has the first job, the second is held, and the loan of the third is in flight.
        replica.apply(vec![lend(1), lend(2)]);
        let loans = &mut agenda.queues.get_mut(&0).unwrap().loans;
        for job in [1, 2] {
            loans.hold(job, replica.state.jobs().options(job));
        }
        assert_eq!(loans.begin_next(Duration::ZERO), Some(1));
        agenda.proposed_counted_loans.push(3);
        agenda.stop_feeding(&replica.state);
        let returns = counted_returns(&agenda, &replica.state);

        replica.apply(vec![lend(3)]);
        for _ in 0..2 {
            replica.apply(returns.clone());
            let phases = [1, 2, 3].map(|job| replica.state.jobs().get(job).unwrap().phase);
            assert_eq!(phases, [Phase::Lent, Phase::Waiting, Phase::Waiting]);
        }
    }
}
