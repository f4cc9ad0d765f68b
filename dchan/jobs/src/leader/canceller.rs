//! Tells workers to stop the jobs that were cancelled while they ran.
//!
//! The leader does not know which worker has a job, least of all after a failover. So it asks the processes until one
//! of them has the job, or the job is over. The proposer wakes it after each commit while any job is cancelled.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan_core::{JobId, NodeId, internal::QueueHost};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Leader;
use crate::entry::JobNumber;

const ROUND_PERIOD: Duration = Duration::from_millis(100);
/// After this time, processes without a worker in the view are asked, too. One that is closing may have the job.
const LISTED_TIME: Duration = Duration::from_millis(250);
/// A job that no process has admitted to by then is looked for less often. Its worker may run release 0.3.
const EAGER_TIME: Duration = Duration::from_secs(2);

/// A job's id and stamp.
type Loan = (JobId, u64);

/// A cancelled job.
struct Sought {
    loan: Loan,
    since: Instant,
    next: Instant,
    is_told: bool,
}

pub(super) async fn run(leader: &Leader) {
    let host = QueueHost(&leader.node);
    let fence = leader.term.fence();
    let mut sought = BTreeMap::<JobNumber, Sought>::new();
    let mut busy = BTreeSet::new();
    let mut rounds = interval(ROUND_PERIOD);
    let mut asked = FuturesUnordered::new();
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        for (node, loans) in begin_round(leader, &mut sought) {
            if busy.insert(node) {
                asked.push(async move { (node, host.cancel_fenced(node, fence, &loans).await) });
            }
        }
        tokio::select! {
            biased;
            Some((node, told)) = asked.next() => {
                busy.remove(&node);
                // A process that has not answered is asked again.
                let told = BTreeSet::from_iter(told.unwrap_or_default());
                for job in sought.values_mut() {
                    job.is_told |= told.contains(&job.loan);
                }
            }
            () = leader.has_cancellations.notified() => {}
            _ = rounds.tick(), if !sought.is_empty() => {}
        }
    }
}

/// Updates the sought jobs from the state. Returns the nodes to ask now, each with its jobs.
fn begin_round(
    leader: &Leader,
    sought: &mut BTreeMap<JobNumber, Sought>,
) -> BTreeMap<NodeId, Vec<Loan>> {
    let view = leader.node.view().borrow().clone();
    let now = Instant::now();
    let mut questions = BTreeMap::<_, Vec<_>>::new();
    leader.group.read(|state| {
        let cancelled = state.jobs().cancelled();
        sought.retain(|number, _| cancelled.contains(number));
        for (number, job) in cancelled.iter().filter_map(|it| Some((*it, state.jobs().get(*it)?))) {
            let loan = (job.id(), job.stamp(number));
            let it = sought.entry(number).or_insert(Sought {
                loan,
                since: now,
                next: now,
                is_told: false,
            });
            let Some(queue) = state.queue(job.queue).filter(|_| !it.is_told && it.next <= now)
            else {
                continue;
            };
            it.next = now
                + if now < it.since + EAGER_TIME {
                    ROUND_PERIOD / 2
                } else {
                    EAGER_TIME / 4
                };
            let nodes: BTreeSet<NodeId> = match now < it.since + LISTED_TIME {
                true => view.receivers_of(&queue.name).map(|(_, node)| node).collect(),
                false => view.nodes.keys().copied().collect(),
            };
            for node in nodes {
                questions.entry(node).or_default().push(loan);
            }
        }
    });
    questions
}
