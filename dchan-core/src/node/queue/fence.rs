//! Failover of the queues: a new leader raises the fence of a process, and asks it for the jobs that earlier
//! leaders have lent (rule `queue-fencing`).
//!
//! A *fence* is a fencing token, which is higher for each later leader. A job that waits in an inbox is *fenced off* if
//! its fence is lower than that of the process, and then never begins there.
//!
//! A *loan* is one hand-out of a job to a worker, and its *stamp* tells it apart from other loans with the same job id.
//! The job is *in hand* while it runs or may still begin in the process, and *over* once it has an outcome there.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::{Arc, Once},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::QueueHost;
use crate::{
    CallError, JobId, Namespace, NodeId,
    base::retry::Failure,
    inbox::{Ended, Inbox},
    lane::JobOutcome,
    node::{Inner, NodeService},
    peers::Shared,
    wire::NackReason,
};

/// The maximum number of jobs in one request.
const MAX_JOBS_PER_REQUEST: usize = 10_000;

/// The timeout for a node's reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a lent job, as reported by a node with workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// A worker holds the job, either buffered or in progress.
    InHand,
    /// A worker has finished with the job, with this outcome.
    Over(JobOutcome),
}

/// The outcome of a [fenced](super::QueueSender::lend_fenced) job, as the process of its worker remembers it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FencedOutcome {
    /// The id of the job.
    pub id: JobId,
    /// The [stamp](super::Loan::stamp) with which the job was lent.
    pub stamp: u64,
    /// Why the job was not done. `None` if it was.
    nack: Option<NackReason>,
}

/// A [fenced](super::QueueSender::lend_fenced) job that a worker of this process has begun.
#[derive(Clone, Debug)]
pub struct BegunJob {
    /// The name of its queue.
    pub queue: Namespace,
    /// The id of the job.
    pub id: JobId,
    /// The [stamp](super::Loan::stamp) with which the job was lent.
    pub stamp: u64,
    /// Whether a leader may have lent the job to another worker, because its lane is lost or has no connection. `false`
    /// once its handler has been told to stop.
    pub is_orphan: bool,
}

/// The id of a job and the stamp with which it was lent, which together identify one loan.
type LoanKey = (JobId, u64);

/// A request to raise the fence, and then to report the state of jobs.
#[derive(Clone, Serialize, Deserialize)]
struct RaiseFence {
    fence: u64,
    jobs: Vec<LoanKey>,
    /// Whether the workers that have these jobs are told to stop.
    cancels: bool,
}

/// The reply to [`RaiseFence`].
#[derive(Default, Serialize, Deserialize)]
struct FencedJobsHere {
    in_hand: Vec<LoanKey>,
    over: Vec<FencedOutcome>,
}

/// The states of jobs, by their ids and stamps.
type Found = BTreeMap<LoanKey, JobState>;

impl FencedOutcome {
    /// Returns how the attempt has ended: `Done`, `Failed`, `Refused` or `Returned`.
    pub fn outcome(&self) -> JobOutcome {
        self.nack.clone().map_or(JobOutcome::Done, JobOutcome::from)
    }

    fn new((id, stamp, nack): Ended) -> Self {
        Self { id, stamp, nack }
    }
}

impl QueueHost<'_> {
    /// Raises the fence of the process of `node`, which may be this one, and then asks it for jobs of any queues, by
    /// their ids and [stamps](super::Loan::stamp). Returns at most one state for each.
    ///
    /// A job with a lower fence that is missing from the result will never begin in that process, not even at a worker
    /// that it opens later. One that was handed back, or that waits there behind the fence, is `Returned`.
    ///
    /// A job with this very fence that still waits in an inbox is `InHand`, but goes back instead of beginning. A leader
    /// asks for its own jobs only to hand over. The fence 0 stops no job.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] if the process does not answer, or is not in the membership view. Ask again unless it
    /// [has ended](Self::has_ended).
    pub async fn fence_and_find(
        self,
        node: NodeId,
        fence: u64,
        jobs: &[(JobId, u64)],
    ) -> Result<Vec<(JobId, u64, JobState)>, CallError> {
        let found = self.ask_fenced(node, fence, jobs, false).await?;
        Ok(found.into_iter().map(|((id, stamp), state)| (id, stamp, state)).collect())
    }

    /// Like [`fence_and_find`](Self::fence_and_find), but also marks the jobs that are in hand as
    /// [cancelled](crate::Job::cancelled), and returns only those.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] if the process does not answer.
    pub async fn cancel_fenced(
        self,
        node: NodeId,
        fence: u64,
        jobs: &[(JobId, u64)],
    ) -> Result<Vec<(JobId, u64)>, CallError> {
        let mut found = self.ask_fenced(node, fence, jobs, true).await?;
        found.retain(|_, state| *state == JobState::InHand);
        Ok(found.into_keys().collect())
    }

    /// Returns the newest outcomes of fenced jobs at this process's workers, oldest first. A node reports them to the
    /// leader before it exits, because nobody can ask it afterwards.
    pub fn fenced_outcomes(self, most: usize) -> Vec<FencedOutcome> {
        let newest = self.0.inner().shared.fence.newest(most);
        newest.into_iter().map(FencedOutcome::new).collect()
    }

    /// Returns the fenced jobs that this process's workers are processing.
    pub fn begun_fenced(self) -> Vec<BegunJob> {
        let shared = &self.0.inner().shared;
        let cancelled = shared.fence.cancelled.borrow().clone();
        let inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();

        let mut begun = Vec::new();
        for inbox in inboxes {
            for (job, may_be_given_up) in inbox.read(|core| core.begun_fenced_jobs()) {
                let is_orphan = may_be_given_up && !cancelled.contains(&(job.id, job.stamp));
                begun.push(BegunJob {
                    queue: inbox.namespace.clone(),
                    id: job.id,
                    stamp: job.stamp,
                    is_orphan,
                });
            }
        }
        begun
    }

    /// Waits until a fenced job may have begun in this process since the last call. Only one task may call it.
    pub async fn fenced_job_begun(self) {
        self.0.inner().shared.fence.passed.notified().await;
    }

    /// Raises the fence of a node and asks it for jobs, in as many requests as their number needs. With `cancels`, the
    /// node also tells the workers that have these jobs to stop.
    async fn ask_fenced(
        self,
        node: NodeId,
        fence: u64,
        jobs: &[LoanKey],
        cancels: bool,
    ) -> Result<Found, CallError> {
        let mut parts: Vec<&[LoanKey]> = jobs.chunks(MAX_JOBS_PER_REQUEST).collect();
        if parts.is_empty() {
            // The fence is raised even if there are no jobs.
            parts.push(&[]);
        }

        let mut found = Found::new();
        for part in parts {
            let request = RaiseFence { fence, jobs: part.to_vec(), cancels };
            let FencedJobsHere { in_hand, over } = if node == self.0.id() {
                request.answer(&self.0.inner().shared)
            } else {
                self.0
                    .ask_live_node(
                        node,
                        NodeService::Fence,
                        request,
                        ANSWER_TIMEOUT,
                        ANSWER_TIMEOUT,
                    )
                    .await?
            };

            // A job that ended during the request can be in both lists. Its outcome is the later state, so it wins.
            for key in in_hand {
                found.insert(key, JobState::InHand);
            }
            for job in &over {
                found.insert((job.id, job.stamp), JobState::Over(job.outcome()));
            }
        }
        Ok(found)
    }
}

impl Inner {
    /// Arranges that the service of the fence starts when another node first calls it. Every process must take the
    /// fence, as it may open a worker later, but an idle one should not pay for the tasks of a service.
    pub(in crate::node) fn serve_fence_on_demand(self: &Arc<Self>) {
        let inner = Arc::downgrade(self);
        let receiver = NodeService::Fence.receiver_in(self.shared.me.boot);
        // The first calls of several nodes can arrive at the same time.
        let offered = Once::new();
        self.shared.start_on_demand(receiver, move || {
            if let Some(inner) = inner.upgrade() {
                offered.call_once(|| inner.serve_fence());
            }
        });
    }

    fn serve_fence(self: &Arc<Self>) {
        let shared = Arc::downgrade(&self.shared);
        let handler = move |request: RaiseFence| {
            let here = match shared.upgrade() {
                Some(shared) => request.answer(&shared),
                None => FencedJobsHere::default(),
            };
            ready(here)
        };

        // This fails only if the node has stopped. The caller then learns that there is no such service.
        let _stopped = self.serve_nodes_to_the_end(NodeService::Fence, handler);
    }
}

impl RaiseFence {
    /// Raises the fence of this process, and then looks for the asked jobs. In this order, a job of an earlier leader
    /// is either found or never begins.
    fn answer(self, shared: &Shared) -> FencedJobsHere {
        let fence = shared.fence.raise(self.fence);
        let asked = BTreeSet::from_iter(self.jobs);

        // Check the inboxes before the outcomes, so that a job that ends in between is found twice rather than missed.
        let inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();
        let mut here = FencedJobsHere::default();
        if self.cancels {
            shared.fence.cancelled.send_modify(|cancelled| {
                // The set is rebuilt from the jobs that are still here. That drops the marks of jobs that are over,
                // which bounds their number.
                let mut marked = BTreeSet::new();
                for (key, is_fenced_off) in held_jobs(&inboxes, fence) {
                    if !is_fenced_off && (asked.contains(&key) || cancelled.contains(&key)) {
                        marked.insert(key);
                    }
                }
                *cancelled = marked;

                here.in_hand.extend(cancelled.intersection(&asked));
            });
        } else {
            // A job that its worker cannot decode leaves no outcome here. If that happened between a handover and the next
            // leader's question, the job would be missing, and its last attempt would count.
            if self.fence > 0 {
                let held = held_jobs(&inboxes, fence).map(|(key, _)| key).collect();
                shared.fence.recall(&asked, held);
            }

            for (key, is_fenced_off) in held_jobs(&inboxes, fence) {
                if !asked.contains(&key) {
                    continue;
                }
                if is_fenced_off {
                    // The job will never begin here, so the leader may lend it again at once.
                    let (id, stamp) = key;
                    here.over.push(FencedOutcome { id, stamp, nack: Some(NackReason::Returned) });
                } else {
                    here.in_hand.push(key);
                }
            }
        }

        let ended = shared.fence.find(&asked);
        here.over.extend(ended.into_iter().map(FencedOutcome::new));
        here
    }
}

/// Returns the fenced jobs that are running or waiting in the inboxes, each with whether `fence` fences it off.
fn held_jobs(inboxes: &[Arc<Inbox>], fence: u64) -> impl Iterator<Item = (LoanKey, bool)> {
    inboxes
        .iter()
        .flat_map(move |inbox| inbox.read(|core| core.fenced_jobs(fence)))
        .map(|(job, is_fenced_off)| ((job.id, job.stamp), is_fenced_off))
}

impl From<NackReason> for JobOutcome {
    fn from(why: NackReason) -> Self {
        match why.into_failure() {
            None => Self::Returned,
            Some(Failure::Unreadable) => Self::Unreadable,
            Some(failure) => Self::Failed(failure),
        }
    }
}
