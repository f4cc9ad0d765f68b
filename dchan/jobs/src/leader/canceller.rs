//! Tells workers to stop the jobs that were cancelled while they ran.
//!
//! The leader does not know which worker has a job, least of all after a failover. So it asks the processes until one
//! of them has the job, or the job is over. The proposer wakes it after each commit while any job is cancelled.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan_core::{NodeId, internal::QueueHost};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{LEASE_CHECK_PERIOD, Leader, loans::LoanId};
use crate::{
    entry::JobNumber,
    protocol::{Action, Command, Request, STOPPING_TIMEOUT},
    state::State,
};

/// The longest time between two rounds of questions, while any job is cancelled.
const ROUND_PERIOD: Duration = Duration::from_millis(100);
/// For this time, only the processes are asked that have a worker for the job's queue in the view. Then all are asked,
/// because a worker that is closing has left the view, and may have the job.
const LISTED_TIME: Duration = Duration::from_millis(250);
/// A job that no process has admitted to after this time is looked for less often. Its worker may run release 0.3.
const EAGER_TIME: Duration = Duration::from_secs(2);
/// The shortest time between two questions for one job, during [`EAGER_TIME`].
const EAGER_PAUSE: Duration = Duration::from_millis(50);
/// The shortest time between two questions for one job, after [`EAGER_TIME`].
const LATE_PAUSE: Duration = Duration::from_millis(500);

/// A cancelled job that a worker may still be running.
struct Cancellation {
    loan: LoanId,
    /// When the canceller first saw the job.
    since: Instant,
    /// The job is not asked for before this time.
    ask_at: Instant,
    /// The process that has the job has been told to stop it.
    is_told: bool,
}

/// Looks for the workers of cancelled jobs, until the future is dropped.
pub(super) async fn run(leader: &Leader) {
    let host = QueueHost(&leader.node);
    let fence = leader.term.fence();
    let mut cancellations = BTreeMap::<JobNumber, Cancellation>::new();
    // The nodes to which a question is under way. Each gets only one at a time.
    let mut busy = BTreeSet::new();
    let mut rounds = interval(ROUND_PERIOD);
    let mut asked = FuturesUnordered::new();
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        for (node, loans) in begin_round(leader, &mut cancellations) {
            let was_idle = busy.insert(node);
            if was_idle {
                asked.push(async move { (node, host.cancel_fenced(node, fence, &loans).await) });
            }
        }

        tokio::select! {
            biased;
            Some((node, told)) = asked.next() => {
                busy.remove(&node);
                // A process that has not answered is asked again.
                let told = BTreeSet::from_iter(told.unwrap_or_default());
                for cancellation in cancellations.values_mut() {
                    cancellation.is_told |= told.contains(&cancellation.loan);
                }
            }
            () = leader.has_cancellations.notified() => {}
            _ = rounds.tick(), if !cancellations.is_empty() => {}
        }
    }
}

/// Updates the cancellations from the state. Returns the nodes to ask now, each with its jobs.
fn begin_round(
    leader: &Leader,
    cancellations: &mut BTreeMap<JobNumber, Cancellation>,
) -> BTreeMap<NodeId, Vec<LoanId>> {
    let view = leader.node.view().borrow().clone();
    let now = Instant::now();
    let mut questions = BTreeMap::<_, Vec<_>>::new();

    leader.raft.read(|state| {
        let cancelled = state.jobs().cancelled();
        cancellations.retain(|number, _| cancelled.contains(number));

        for &number in cancelled {
            let Some(job) = state.jobs().get(number) else {
                continue;
            };
            let loan = (job.id(), job.stamp(number));
            let cancellation = cancellations.entry(number).or_insert(Cancellation {
                loan,
                since: now,
                ask_at: now,
                is_told: false,
            });
            if cancellation.is_told || cancellation.ask_at > now {
                continue;
            }
            let Some(queue) = state.queue(job.queue) else {
                continue;
            };

            let age = now - cancellation.since;
            let pause = if age < EAGER_TIME { EAGER_PAUSE } else { LATE_PAUSE };
            cancellation.ask_at = now + pause;

            let nodes: BTreeSet<NodeId> = if age < LISTED_TIME {
                view.receivers_of(&queue.name).map(|(_, node)| node).collect()
            } else {
                view.nodes.keys().copied().collect()
            };
            for node in nodes {
                questions.entry(node).or_default().push(loan);
            }
        }
    });

    questions
}

/// Holds a bundle back while a cancelled job has the id of one of its pushes, and a later push of the same group would
/// overtake that one. Otherwise it is the client that waits, and only with the one push.
pub(super) async fn wait_for_ids(leader: &Leader, request: &Request) {
    // A run stops at such a push by itself.
    let commands = request.commands();
    if matches!(commands, [] | [_] | [Command { action: Action::BeginRun, .. }, ..]) {
        return;
    }

    let began = Instant::now();
    while leader.raft.read(|state| would_be_reordered(state, commands))
        && leader.term.has_lease()
        && began.elapsed() < STOPPING_TIMEOUT
    {
        sleep(LEASE_CHECK_PERIOD).await;
    }
}

fn would_be_reordered(state: &State, commands: &[Command]) -> bool {
    let jobs = state.jobs();
    if jobs.cancelled().is_empty() {
        return false;
    }

    let mut held_up = Vec::new();
    for Command { queue, action } in commands {
        if let Action::Push { job, options, .. } = action
            && let Some(group) = &options.group
        {
            if held_up.contains(&(queue, group)) {
                return true;
            }

            let holder = state.number_of(queue).and_then(|queue| jobs.by_id(queue, job.id));
            if holder.is_some_and(|(number, holder)| {
                jobs.options(number).is_cancelled && !holder.will_be_remembered()
            }) {
                held_up.push((queue, group));
            }
        }
    }
    false
}
