//! Failover of replicated queues: a new leader raises the fence of a process, and asks it for the jobs that earlier
//! leaders have lent (protocol rule 59).

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    JobState, QueueHost,
    find::{ANSWER_TIMEOUT, MAX_JOBS_PER_REQUEST},
};
use crate::{
    CallError, JobId, Namespace, NodeId,
    inbox::Ended,
    lane::JobOutcome,
    node::{
        Inner,
        node_service::{FENCE, receiver_of},
    },
    peers::Shared,
    wire::NackReason,
};

/// The outcome of a [fenced](super::QueueSender::lend_fenced) job, as the process of its worker remembers it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FencedOutcome {
    /// The id of the job.
    pub id: JobId,
    /// The [stamp](super::Loan::stamp) with which the job was lent.
    pub stamp: u64,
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
    /// Its lane is lost or has no connection, so a leader may have lent it to another worker. Its handler has not been
    /// told to stop.
    pub is_orphan: bool,
}

/// A request to raise the fence, and then to report the state of jobs. Each job is named by its id and its stamp.
#[derive(Clone, Serialize, Deserialize)]
struct RaiseFence {
    fence: u64,
    jobs: Vec<(JobId, u64)>,
    /// The workers that have these jobs are told to stop.
    #[serde(default)]
    cancels: bool,
}

/// The reply to [`RaiseFence`].
#[derive(Default, Serialize, Deserialize)]
struct FencedJobsHere {
    in_hand: Vec<(JobId, u64)>,
    over: Vec<FencedOutcome>,
}

/// The states of jobs, by their ids and stamps.
type Found = BTreeMap<(JobId, u64), JobState>;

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
    /// Nodes up to release 0.5 leave returned jobs out. A node of release 0.3 has no fence, and compares only the ids.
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
        let by_stamps = || self.ask_fenced(node, fence, jobs, false);
        let found = self.ask_any_release(node, by_stamps, self.ask_by_ids(node, jobs)).await?;
        Ok(found.into_iter().map(|((id, stamp), state)| (id, stamp, state)).collect())
    }

    /// Like [`fence_and_find`](Self::fence_and_find), but also marks the jobs that are in hand as
    /// [cancelled](crate::Job::cancelled), and returns only those.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] if the process does not answer, or runs release 0.3.
    pub async fn cancel_fenced(
        self,
        node: NodeId,
        fence: u64,
        jobs: &[(JobId, u64)],
    ) -> Result<Vec<(JobId, u64)>, CallError> {
        let found = self.ask_fenced(node, fence, jobs, true).await?.into_iter();
        Ok(found
            .filter(|(_, state)| *state == JobState::InHand)
            .map(|(job, _)| job)
            .collect())
    }

    /// Returns the newest outcomes of fenced jobs at this process's workers, oldest first. A node reports them to the
    /// leader before it exits, because nobody can ask it afterwards.
    pub fn fenced_outcomes(self, most: usize) -> Vec<FencedOutcome> {
        self.0
            .inner()
            .shared
            .fence
            .newest(most)
            .into_iter()
            .map(FencedOutcome::new)
            .collect()
    }

    /// Returns the fenced jobs that this process's workers are processing.
    pub fn begun_fenced(self) -> Vec<BegunJob> {
        let shared = &self.0.inner().shared;
        let cancelled = shared.fence.cancelled.borrow().clone();
        let inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();
        let mut all = Vec::new();
        for inbox in inboxes {
            for (job, is_orphan) in inbox.read(|core| core.begun_fenced_jobs()) {
                let is_orphan = is_orphan && !cancelled.contains(&(job.id, job.stamp));
                all.push(BegunJob {
                    queue: inbox.namespace.clone(),
                    id: job.id,
                    stamp: job.stamp,
                    is_orphan,
                });
            }
        }
        all
    }

    /// Waits until a fenced job may have begun in this process since the last call. Only one task may call it.
    pub async fn fenced_job_begun(self) {
        self.0.inner().shared.fence.passed.notified().await;
    }

    async fn ask_fenced(
        self,
        node: NodeId,
        fence: u64,
        jobs: &[(JobId, u64)],
        cancels: bool,
    ) -> Result<Found, CallError> {
        let mut found = Found::new();
        // The fence is raised even if there are no jobs.
        for part in jobs.chunks(MAX_JOBS_PER_REQUEST).chain(jobs.is_empty().then_some(jobs)) {
            let request = RaiseFence { fence, jobs: part.to_vec(), cancels };
            let FencedJobsHere { in_hand, over } = if node == self.0.id() {
                request.answer(&self.0.inner().shared)
            } else {
                self.0
                    .ask_live_node(node, FENCE, request, ANSWER_TIMEOUT, ANSWER_TIMEOUT)
                    .await?
            };
            found.extend(in_hand.into_iter().map(|job| (job, JobState::InHand)));
            found.extend(
                over.iter().map(|job| ((job.id, job.stamp), JobState::Over(job.outcome()))),
            );
        }
        Ok(found)
    }

    /// Asks a node of release 0.3. Of several states for an id, the last one counts.
    async fn ask_by_ids(self, node: NodeId, jobs: &[(JobId, u64)]) -> Result<Found, CallError> {
        let ids: Vec<_> = jobs.iter().map(|(id, _)| (*id, None)).collect();
        let states: BTreeMap<_, _> = match self.ask_for_jobs(node, None, &ids).await {
            // The node has never had a worker.
            Err(CallError::NoServer { .. }) => BTreeMap::new(),
            states => states?.into_iter().collect(),
        };
        Ok(jobs
            .iter()
            .filter_map(|job| Some((*job, states.get(&job.0)?.clone())))
            .collect())
    }
}

impl Inner {
    /// Arranges that the service of the fence starts when another node first calls it. Every process must take the
    /// fence, as it may open a worker later, but an idle one should not pay for the tasks of a service.
    pub(in crate::node) fn serve_fence_on_demand(self: &Arc<Self>) {
        let inner = Arc::downgrade(self);
        self.shared.start_on_demand(receiver_of(FENCE, self.shared.me.boot), move || {
            let Some(inner) = inner.upgrade() else {
                return;
            };
            let shared = Arc::downgrade(&inner.shared);
            let answer = move |request: RaiseFence| {
                ready(shared.upgrade().map(|shared| request.answer(&shared)).unwrap_or_default())
            };
            // This fails only if the node has stopped. The caller then learns that there is no such service.
            let _stopped = inner.serve_nodes_to_the_end(FENCE, answer);
        });
    }
}

impl RaiseFence {
    fn answer(self, shared: &Shared) -> FencedJobsHere {
        let fence = shared.fence.raise(self.fence);
        let asked = BTreeSet::from_iter(self.jobs);
        // Check the inboxes before the outcomes, so that a job that ends in between is found twice rather than missed.
        let inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();
        let here = || {
            let all = inboxes.iter().flat_map(|inbox| inbox.read(|core| core.fenced_jobs(fence)));
            all.map(|(job, is_fenced_off)| ((job.id, job.stamp), is_fenced_off))
        };
        let mut in_hand = Vec::new();
        let mut over = Vec::new();
        if self.cancels {
            shared.fence.cancelled.send_modify(|cancelled| {
                // The marks of jobs that are over are dropped here, which bounds their number.
                let held = here().filter(|(_, is_fenced_off)| !is_fenced_off).map(|(job, _)| job);
                *cancelled =
                    held.filter(|job| asked.contains(job) || cancelled.contains(job)).collect();
                in_hand.extend(cancelled.intersection(&asked));
            });
        } else {
            for ((id, stamp), is_fenced_off) in here().filter(|(job, _)| asked.contains(job)) {
                if is_fenced_off {
                    over.push(FencedOutcome { id, stamp, nack: Some(NackReason::Returned) });
                } else {
                    in_hand.push((id, stamp));
                }
            }
        }
        over.extend(shared.fence.find(&asked).into_iter().map(FencedOutcome::new));
        FencedJobsHere { in_hand, over }
    }
}
