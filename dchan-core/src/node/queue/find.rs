//! Recovery after a restart: asks workers for the state of the jobs that an earlier process of their queue sent
//! (protocol rule 46).
//!
//! A job is *in hand* while it waits in a worker's inbox or runs there, and *over* once that worker has settled it. Its
//! *stamp* tells it apart from earlier and later jobs with the same id.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};

use super::QueueHost;
use crate::{
    Boot, CallError, JobId, Namespace, NodeId,
    channel::OpenError,
    inbox::AskedJobs,
    lane::JobOutcome,
    node::{
        Inner,
        node_service::{JOBS, JOBS_OF_QUEUE},
    },
    peers::Shared,
    wire::NackReason,
};

/// The state of a queued job, as reported by a node with workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// A worker holds the job, either buffered or in progress.
    InHand,
    /// A worker has finished with the job, with this outcome.
    Over(JobOutcome),
}

/// A request for the state of jobs of one queue, each with its stamp if that is known.
#[derive(Serialize, Deserialize)]
struct JobsOfQueue {
    queue: Namespace,
    jobs: Vec<(JobId, Option<u64>)>,
}

/// The reply to a request for the state of jobs.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct JobsHere {
    pub(super) in_hand: Vec<JobId>,
    pub(super) done: Vec<JobId>,
    pub(super) failed: Vec<(JobId, NackReason)>,
}

/// The maximum number of jobs in one request.
pub(super) const MAX_JOBS_PER_REQUEST: usize = 10_000;

/// The timeout for a node's reply.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl QueueHost<'_> {
    /// Returns the boot id of each node in the membership view, which identifies the node's current process.
    pub fn processes(self) -> BTreeMap<NodeId, Boot> {
        let view = self.0.inner().shared.view.borrow();
        view.nodes.iter().map(|(node, entry)| (*node, entry.boot)).collect()
    }

    /// Asks the given processes for the state of jobs, and calls `on_found` for each job as soon as its reply arrives.
    /// The jobs are those of `queue` that were [lent](super::QueueSender::lend) with the given stamps. `None` matches
    /// any queue or any stamp. Nodes of release 0.3 compare only the ids.
    ///
    /// Ask all [processes](Self::processes), because a worker that is closing still finishes its jobs, but is no longer
    /// in the membership view.
    ///
    /// Returns whether every process has replied or ended. Only then does a missing job prove that no worker has it.
    /// Afterwards, `processes` contains only the processes that must be asked again, because they did not reply or
    /// still hold some of the jobs.
    pub async fn find_jobs(
        self,
        processes: &mut BTreeMap<NodeId, Boot>,
        queue: Option<&Namespace>,
        jobs: &[(JobId, Option<u64>)],
        mut on_found: impl FnMut(JobId, JobState),
    ) -> bool {
        let mut asked = FuturesUnordered::new();
        for (&node, &process) in processes.iter() {
            asked.push(async move {
                let answer = self.ask_for_jobs(node, queue, jobs).await;
                (node, process, answer)
            });
        }

        let mut have_all = true;
        while let Some((node, process, answer)) = asked.next().await {
            match answer {
                Ok(found) => {
                    let holds_jobs = found.iter().any(|(_, state)| *state == JobState::InHand);
                    if !holds_jobs {
                        processes.remove(&node);
                    }
                    for (job, state) in found {
                        on_found(job, state);
                    }
                }
                // The service starts with a node's first worker, so this node has never had a job.
                Err(CallError::NoServer { .. }) => {
                    processes.remove(&node);
                }
                // A process that has ended holds no jobs.
                Err(_) if self.has_ended(node, process) => {
                    processes.remove(&node);
                }
                Err(_) => have_all = false,
            }
        }
        have_all
    }

    /// Returns whether a process has ended, or has left the membership view.
    pub fn has_ended(self, node: NodeId, process: Boot) -> bool {
        let view = self.0.inner().shared.view.borrow().clone();
        let Some(entry) = view.nodes.get(&node) else {
            return true;
        };

        let is_replaced = entry.boot != process;
        is_replaced || self.0.inner().peers.has_lost_listed(node, entry)
    }

    /// Returns whether a process has been silent for a second, and its port is closed. That shows its end only if other
    /// nodes are able to dial it.
    pub fn is_presumed_gone(self, node: NodeId, process: Boot) -> bool {
        self.0.inner().peers.is_presumed_gone(node, process)
    }

    /// Returns whether the port of a process is closed, and nobody has reached that process since it fell silent. Unlike
    /// [`is_presumed_gone`](Self::is_presumed_gone), this leaves no time for a call-back or a relay.
    pub fn is_port_closed(self, node: NodeId, process: Boot) -> bool {
        self.0.inner().peers.is_port_closed(node, process)
    }

    /// Returns for how long a node has been silent on its connection, or its port has been closed. Zero if that is unknown.
    pub fn unresponsive_for(self, node: NodeId) -> Duration {
        self.0
            .inner()
            .peers
            .known(node)
            .map_or(Duration::ZERO, |peer| peer.unresponsive_for())
    }

    /// Asks one node for the state of jobs, in as many requests as their number needs.
    pub(super) async fn ask_for_jobs(
        self,
        node: NodeId,
        queue: Option<&Namespace>,
        jobs: &[(JobId, Option<u64>)],
    ) -> Result<Vec<(JobId, JobState)>, CallError> {
        let mut found = Vec::new();
        for part in jobs.chunks(MAX_JOBS_PER_REQUEST) {
            let JobsHere { in_hand, done, failed } = self.ask_for_part(node, queue, part).await?;
            for (job, why) in failed {
                found.push((job, JobState::Over(why.into())));
            }
            for job in done {
                found.push((job, JobState::Over(JobOutcome::Done)));
            }
            for job in in_hand {
                found.push((job, JobState::InHand));
            }
        }
        Ok(found)
    }

    /// Asks one node for the state of at most [`MAX_JOBS_PER_REQUEST`] jobs.
    async fn ask_for_part(
        self,
        node: NodeId,
        queue: Option<&Namespace>,
        jobs: &[(JobId, Option<u64>)],
    ) -> Result<JobsHere, CallError> {
        // This request is sent only if its future is awaited.
        let ids: Vec<JobId> = jobs.iter().map(|(job, _)| *job).collect();
        let by_ids = self.0.inner().ask_node(node, JOBS, ids, ANSWER_TIMEOUT);
        let Some(queue) = queue else {
            return by_ids.await;
        };

        let by_stamps = || {
            let asked = JobsOfQueue { queue: queue.clone(), jobs: jobs.to_vec() };
            self.0.inner().ask_node(node, JOBS_OF_QUEUE, asked, ANSWER_TIMEOUT)
        };
        self.ask_any_release(node, by_stamps, by_ids).await
    }

    /// Asks a node with `by_stamps`, or with `by_ids` if it runs release 0.3. An answer by ids can be about other jobs.
    pub(super) async fn ask_any_release<T, F: Future<Output = Result<T, CallError>>>(
        self,
        node: NodeId,
        by_stamps: impl Fn() -> F,
        by_ids: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        match by_stamps().await {
            // A node in the view lacks the service. `NoServer` is also the error for a node that is not in the view.
            Err(CallError::NoServer { .. }) if self.processes().contains_key(&node) => {}
            answer => return answer,
        }

        let answer_by_ids = by_ids.await?;

        // Only a second refusal proves the release. A later release lacks both services until it opens its first
        // worker, which it may have done between the two requests.
        match by_stamps().await {
            Err(CallError::NoServer { .. }) => Ok(answer_by_ids),
            answer => answer,
        }
    }
}

impl Inner {
    /// Starts the services through which queues in other processes ask which of their jobs are here. Call this before
    /// opening a worker.
    pub(in crate::node) fn serve_job_states(self: &Arc<Self>) -> Result<(), OpenError> {
        // This service starts first, because `ask_any_release` takes a node that offers only `JOBS` for release 0.3.
        let shared = Arc::downgrade(&self.shared);
        self.serve_nodes_to_the_end(JOBS_OF_QUEUE, move |JobsOfQueue { queue, jobs }| {
            let asked = AskedJobs::new(Some(&queue), jobs.into_iter().collect());
            ready(JobsHere::find(&shared, &asked))
        })?;

        let shared = Arc::downgrade(&self.shared);
        self.serve_nodes_to_the_end(JOBS, move |jobs: Vec<JobId>| {
            let asked = AskedJobs::new(None, jobs.into_iter().map(|job| (job, None)).collect());
            ready(JobsHere::find(&shared, &asked))
        })
    }
}

impl JobsHere {
    /// Looks up the asked jobs among those that the workers of this process hold or have finished.
    fn find(shared: &Weak<Shared>, asked: &AskedJobs) -> Self {
        let mut here = Self::default();
        let Some(shared) = shared.upgrade() else {
            return here;
        };

        // Check the inboxes before the finished jobs, so that a job that finishes in between is found twice rather than
        // missed.
        let mut inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();
        inboxes.retain(|inbox| asked.may_be_in(&inbox.namespace));
        for inbox in &inboxes {
            for job in inbox.with(|core| core.queued_jobs()) {
                if asked.has(job) {
                    here.in_hand.push(job.id);
                }
            }
        }

        for (job, failure) in shared.finished_jobs.find(asked) {
            match failure {
                None => here.done.push(job),
                Some(why) => here.failed.push((job, why)),
            }
        }
        here
    }
}

impl From<NackReason> for JobOutcome {
    fn from(why: NackReason) -> Self {
        match why {
            NackReason::Returned => Self::Returned,
            NackReason::Undecodable => Self::Unreadable,
            NackReason::Failed(reason) => Self::Failed { reason, retry_in: None },
            NackReason::Refused(reason) => Self::Refused { reason },
            NackReason::Later(reason, millis) => {
                Self::Failed { reason, retry_in: Some(Duration::from_millis(millis)) }
            }
        }
    }
}
