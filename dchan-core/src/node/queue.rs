//! Sending the jobs of durable queues, and finding out what has become of them.

#[cfg(test)]
mod recorded_tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Inner, Node, guard::NodeGuard, node_service::JOBS};
use crate::{
    Boot, CallError, Headers, JobCounts, JobId, Namespace, NodeId, StoredMessage,
    channel::{HostNode, OpenError},
    lane::{Failure, Outcome, Passed, ReceiptCell},
    router::{Choice, Router},
    wire::NackReason,
};

/// Counts the jobs of each queue when it is asked.
#[derive(Default)]
pub(super) struct JobCounters(Mutex<BTreeMap<Namespace, JobCounter>>);

/// `None` if the queue is closed.
type JobCounter = Box<dyn Fn() -> Option<JobCounts> + Send + Sync>;

impl JobCounters {
    pub(super) fn read(&self) -> BTreeMap<Namespace, JobCounts> {
        let counters = self.0.lock();
        counters.iter().filter_map(|(queue, count)| Some((queue.clone(), count()?))).collect()
    }
}

/// Sends the jobs of a queue, which keeps them until they are done.
///
/// They go to the workers of a channel, and not to its plain receivers. It does not keep its node running.
pub struct QueueSender {
    router: Arc<Router>,
    host: NodeGuard,
    outcomes: Arc<Outcomes>,
}

/// A job of a queue.
#[derive(Clone, Debug)]
pub struct QueuedJob {
    /// Its id, which workers see.
    pub id: JobId,
    /// How many attempts there were.
    pub attempts: u32,
    /// Its headers.
    pub headers: Headers,
    /// Its content.
    pub message: StoredMessage,
}

/// What has become of a job of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// A worker has done it.
    Done,
    /// The attempt has failed.
    Failed {
        /// Why.
        reason: String,
        /// The time after which the worker wants to have the next attempt.
        retry_in: Option<Duration>,
    },
    /// The worker says that no attempt will succeed.
    Refused {
        /// Why.
        reason: String,
    },
    /// The worker was lost, and another one gets the job. This is not the end: another outcome will follow.
    Lost,
    /// No worker can read it, or has room for one so large.
    Unreadable,
    /// No worker has begun it, and none will.
    Returned,
    /// The node has stopped. A worker may have the job.
    Unknown,
}

/// What a node says of a job of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// It waits at a worker, or is being processed.
    InHand,
    /// A worker has finished with it.
    Over(JobOutcome),
}

/// The answer of a node that was asked for jobs.
#[derive(Serialize, Deserialize)]
struct JobsHere {
    in_hand: Vec<JobId>,
    done: Vec<JobId>,
    failed: Vec<(JobId, NackReason)>,
}

/// The most jobs that a node is asked for at once.
const MOST_ASKED: usize = 10_000;

/// How long a node may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

/// Outcomes that the queue has not taken yet. There are as many as workers have jobs of it.
#[derive(Default)]
struct Outcomes {
    waiting: Mutex<VecDeque<(JobId, JobOutcome)>>,
    added: Notify,
}

impl Outcomes {
    fn add(&self, job: JobId, outcome: JobOutcome) {
        self.waiting.lock().push_back((job, outcome));
        self.added.notify_one();
    }
}

/// Learns what becomes of one job.
struct Watched {
    id: JobId,
    failure: Mutex<Option<JobOutcome>>,
    outcomes: Arc<Outcomes>,
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Passed for Watched {
    fn may_come_again(&self) {}

    fn on_failure(&self, why: &Failure) {
        let failed = match why.clone() {
            Failure::Failed(reason, retry_in) => JobOutcome::Failed { reason, retry_in },
            Failure::Refused(reason) => JobOutcome::Refused { reason },
            Failure::Lost { .. } => return self.outcomes.add(self.id, JobOutcome::Lost),
            Failure::Unreadable => return,
        };
        *self.failure.lock() = Some(failed);
    }

    fn on_outcome(&self, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Taken => JobOutcome::Done,
            Outcome::Failed => self.failure.lock().take().unwrap_or(JobOutcome::Unknown),
            Outcome::Undecodable => JobOutcome::Unreadable,
            Outcome::NoReceiver => JobOutcome::Returned,
            Outcome::Unknown => JobOutcome::Unknown,
        };
        self.outcomes.add(self.id, outcome);
    }
}

impl Node {
    /// Opens the sender of a queue. Its jobs go to the workers of the channel `name`, also to those that are opened later.
    /// There should be one for each name.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn queue_sender(&self, name: &str) -> Result<QueueSender, OpenError> {
        let name = Namespace::new(name)?;
        let router = self.inner().acquire_router_with(name, Choice::for_queue())?;
        let host = NodeGuard::that_lets_stop(self.inner().clone());
        Ok(QueueSender { router, host, outcomes: Arc::default() })
    }

    /// Adds the jobs of a queue to the [metrics](Self::metrics). `count` is called for these each time, and returns `None`
    /// once the queue is closed.
    pub fn count_jobs(
        &self,
        queue: Namespace,
        count: impl Fn() -> Option<JobCounts> + Send + Sync + 'static,
    ) {
        self.inner().job_counts.0.lock().insert(queue, Box::new(count));
    }

    /// Asks all nodes for these jobs: a worker that is closing finishes its jobs, and is in no list. Returns what they know,
    /// and whether all of them have answered: only then is a job that is not among the results at no worker. If several
    /// nodes have had a job, the state that counts comes last.
    pub async fn find_jobs(&self, jobs: &[JobId]) -> (Vec<(JobId, JobState)>, bool) {
        let (mut processes, mut found) = (self.processes(), Vec::new());
        let have_all =
            self.find_jobs_at(&mut processes, jobs, |job, state| found.push((job, state))).await;
        // One that has failed may have had another attempt elsewhere.
        found.sort_by_key(|(_, state)| match state {
            JobState::Over(JobOutcome::Done) => 2,
            JobState::InHand => 1,
            JobState::Over(_) => 0,
        });
        (found, have_all)
    }

    /// The processes of all nodes in the membership view.
    pub fn processes(&self) -> BTreeMap<NodeId, Boot> {
        let view = self.inner().shared.view.borrow();
        view.nodes.iter().map(|(node, entry)| (*node, entry.boot)).collect()
    }

    /// Asks these processes for jobs, and calls `on_found` as soon as one has answered. Returns whether all of them have
    /// answered or have ended, and keeps only those in `processes` which must be asked again: they have not answered, or have
    /// some of the jobs in hand.
    pub async fn find_jobs_at(
        &self,
        processes: &mut BTreeMap<NodeId, Boot>,
        jobs: &[JobId],
        mut on_found: impl FnMut(JobId, JobState),
    ) -> bool {
        let ask = async |(node, process)| (node, process, self.ask_for_jobs(node, jobs).await);
        let mut asked: FuturesUnordered<_> = processes.clone().into_iter().map(ask).collect();
        let mut have_all = true;
        while let Some((node, process, answer)) = asked.next().await {
            match answer {
                Ok(found) => {
                    if !found.iter().any(|(_, state)| *state == JobState::InHand) {
                        processes.remove(&node);
                    }
                    found.into_iter().for_each(|(job, state)| on_found(job, state));
                }
                // It has no worker, and had none.
                Err(CallError::NoServer { .. }) => _ = processes.remove(&node),
                Err(_) if self.has_ended(node, process) => _ = processes.remove(&node),
                Err(_) => have_all = false,
            }
        }
        have_all
    }

    /// Whether a process has ended, or has left the membership view.
    fn has_ended(&self, node: NodeId, process: Boot) -> bool {
        let listed = self.inner().shared.view.borrow().nodes.get(&node).map(|entry| entry.boot);
        listed != Some(process) || self.inner().peers.has_lost(node, process)
    }

    async fn ask_for_jobs(
        &self,
        node: NodeId,
        jobs: &[JobId],
    ) -> Result<Vec<(JobId, JobState)>, CallError> {
        let mut found = Vec::new();
        for part in jobs.chunks(MOST_ASKED) {
            let JobsHere { in_hand, done, failed } =
                self.inner().ask_node(node, JOBS, part.to_vec(), ANSWER).await?;
            let failed = failed.into_iter().map(|(job, why)| (job, JobState::Over(why.into())));
            found.extend(failed);
            found.extend(done.into_iter().map(|job| (job, JobState::Over(JobOutcome::Done))));
            found.extend(in_hand.into_iter().map(|job| (job, JobState::InHand)));
        }
        Ok(found)
    }
}

impl Inner {
    /// Tells the queues of other processes which of their jobs are here. Call this before a worker is opened.
    pub(super) fn tell_of_jobs(self: &Arc<Self>) -> Result<(), OpenError> {
        let shared = Arc::downgrade(&self.shared);
        self.serve_nodes(JOBS, move |jobs: Vec<JobId>| {
            let asked: BTreeSet<JobId> = jobs.into_iter().collect();
            let mut here = JobsHere { in_hand: Vec::new(), done: Vec::new(), failed: Vec::new() };
            if let Some(shared) = shared.upgrade() {
                // In this order: a job that is finished in between is found twice, and not never.
                let inboxes: Vec<_> = shared.inboxes.lock().values().cloned().collect();
                let in_hand =
                    inboxes.iter().flat_map(|inbox| inbox.with(|core| core.queued_jobs()));
                here.in_hand = in_hand.filter(|job| asked.contains(job)).collect();
                for (job, why) in shared.finished_jobs.find(&asked) {
                    match why {
                        None => here.done.push(job),
                        Some(why) => here.failed.push((job, why)),
                    }
                }
            }
            std::future::ready(here)
        })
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

impl QueueSender {
    /// Waits until a worker has room for a job. `false`: the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn has_room(&self) -> bool {
        self.router.reserve_in_line().await.is_some()
    }

    /// Whether a worker has room for a job now.
    pub fn has_room_now(&self) -> bool {
        self.router.reserve().is_ok()
    }

    /// Waits until the node stops.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn closed(&self) {
        self.router.closed().await;
    }

    /// Sends a job. If no worker has room, it waits in this process: call [`has_room`](Self::has_room) before.
    pub fn send(&self, job: QueuedJob) {
        let QueuedJob { id, attempts, headers, message } = job;
        let receipt = ReceiptCell::patient();
        receipt.set_headers(headers);
        receipt.set_job(id);
        let outcomes = self.outcomes.clone();
        let watched = Arc::new(Watched { id, failure: Mutex::default(), outcomes });
        let attempts = attempts.try_into().unwrap_or(u8::MAX);
        self.router.send_queued(message.to_bytes(), attempts, receipt, watched);
    }

    /// Waits for outcomes, and moves all that there are to `into`.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) {
        while !self.take_outcomes(into) {
            self.outcomes.added.notified().await;
        }
    }

    /// Moves all outcomes that there are to `into`. Returns whether there were some.
    pub fn take_outcomes(&self, into: &mut Vec<(JobId, JobOutcome)>) -> bool {
        let mut waiting = self.outcomes.waiting.lock();
        let has_some = !waiting.is_empty();
        into.extend(waiting.drain(..));
        has_some
    }

    /// The most bytes that a job may have, with the schema of its type.
    pub fn max_message(&self) -> u64 {
        self.router.max_message
    }
}

impl Drop for QueueSender {
    fn drop(&mut self) {
        self.host.release_router(&self.router);
    }
}

impl fmt::Debug for QueueSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueSender").field("namespace", &self.router.namespace).finish()
    }
}
