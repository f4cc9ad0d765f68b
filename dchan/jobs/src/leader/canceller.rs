//! Tells workers to stop the jobs that were cancelled while they ran (rule `queue-cancel`).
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
/// A job that no process has admitted to after this time is looked for less often. Its worker may be out of reach.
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

/// Holds a bundle back while a cancelled job has an id that a list in it needs, because the rest of that list would
/// overtake a push that its client repeats. If that takes too long, the proposer refuses the list.
pub(super) async fn wait_for_ids(leader: &Leader, request: &Request) {
    let (Request::Bundle(id, commands) | Request::BundleAhead(id, commands, _)) = request else {
        return;
    };
    if !commands.iter().any(|command| command.is_in_list) {
        return;
    }

    let is_held_up = |state: &State| {
        commands.iter().any(|command| holds_up_list(state, command)) && state.is_new(*id)
    };

    let began = Instant::now();
    while leader.raft.read(is_held_up)
        && leader.term.has_majority()
        && began.elapsed() < STOPPING_TIMEOUT
    {
        sleep(LEASE_CHECK_PERIOD).await;
    }
}

/// Returns whether a command belongs to a list, and would add a job if a cancelled one did not have its id.
pub(super) fn holds_up_list(state: &State, command: &Command) -> bool {
    if !command.is_in_list || state.jobs().cancelled().is_empty() {
        return false;
    }

    let jobs = state.jobs();
    match &command.action {
        Action::Push { job, .. } => state
            .number_of(&command.queue)
            .is_some_and(|queue| jobs.is_id_held_by_cancelled(queue, job.id)),
        Action::Publish { event, .. } => {
            let subscribers = state.subscriptions().subscribers(command.queue.as_str());
            subscribers
                .into_iter()
                .any(|(queue, may_miss)| !may_miss && jobs.is_id_held_by_cancelled(queue, event.id))
        }
        _ => false,
    }
}
