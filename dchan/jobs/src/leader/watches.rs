//! Holds the queries that wait for the ends of jobs (long polling). The proposer wakes them after a commit.

use std::{collections::BTreeSet, time::Duration};

use dchan_core::{JobId, Namespace};
use tokio::{sync::oneshot, time::timeout};

use super::Leader;
use crate::{entry::JobNumber, state::Phase};

/// Each waiting query takes one of the calls that the service for queries admits at a time. Further queries are answered at
/// once, and their clients poll.
const MAX_WATCHES: usize = 16;

/// How long a query is held. A client looks for another leader if an answer takes much longer.
const MAX_WAIT: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct Watches(Vec<Watch>);

/// A query that waits for the end of any of these jobs.
struct Watch {
    jobs: BTreeSet<JobNumber>,
    /// Dropping it wakes the query.
    waker: oneshot::Sender<()>,
}

impl Watches {
    /// Returns what tells of the end of any of the jobs, or `None` if too many queries are waiting.
    fn add(&mut self, jobs: BTreeSet<JobNumber>) -> Option<oneshot::Receiver<()>> {
        self.0.retain(|watch| !watch.waker.is_closed());
        if self.0.len() >= MAX_WATCHES {
            return None;
        }

        let (waker, woken) = oneshot::channel();
        self.0.push(Watch { jobs, waker });
        Some(woken)
    }

    /// Returns whether a query waits for the end of this job.
    pub(super) fn has(&self, job: JobNumber) -> bool {
        self.0.iter().any(|watch| watch.jobs.contains(&job))
    }

    /// Wakes the queries for these jobs, and forgets those that have stopped waiting.
    pub(super) fn on_ended(&mut self, jobs: &[JobNumber]) {
        self.0.retain(|watch| {
            !watch.waker.is_closed() && !jobs.iter().any(|job| watch.jobs.contains(job))
        });
    }
}

/// Waits for a moment, unless one of the jobs has ended or ends meanwhile.
pub(super) async fn wait_for_any(leader: &Leader, jobs: &[(Namespace, JobId)]) {
    let woken = leader.with(|agenda, state| {
        // A job that is gone or has failed has ended already, and the query is answered at once.
        let mut unfinished = BTreeSet::new();
        for (queue, id) in jobs {
            let queue = state.number_of(queue)?;
            let (number, job) = state.jobs().by_id(queue, *id)?;
            if job.phase == Phase::Failed {
                return None;
            }
            unfinished.insert(number);
        }
        agenda.watches.add(unfinished)
    });

    if let Some(woken) = woken {
        let _has_ended = timeout(MAX_WAIT, woken).await;
    }
}
