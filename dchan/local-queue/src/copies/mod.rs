//! Stores copies of jobs on other keepers, their *holders* (protocol rule 48). This is deprecated.
//!
//! With `copies`, keepers other than the home hold a backup of each job. This is not a replicated log, and it does not use
//! Raft. A copy has the job's content, but not its later attempts, and only the home hands the job to workers.
//!
//! 1. **Push** (this file). The home stores the job with a delay, which keeps it from workers. It then sends the job to the
//!    other keepers, which fsync it into a separate store for that queue and home (`kept`). Once they have answered,
//!    the home lifts the delay and the push returns. If too few keepers are available, the job gets fewer copies and a
//!    warning is logged. If no copy can be made, the home withdraws the job and the push fails.
//! 2. **Completion** (`reconcile`). The home collects the ids of finished and discarded jobs, and tells the keepers in
//!    batches to delete those copies.
//! 3. **Failover** (`takeover`). When the home has been absent from the view for four times `times.lane`, the first keeper
//!    with a copy pushes the job into its own queue. It skips jobs that a worker is running or has finished, and jobs that
//!    another keeper has taken over. A keeper does this only while it is ready itself, because otherwise it may be the node
//!    that is partitioned.
//! 4. **Return of the home** (`reconcile`). After a restart or a network partition, the home delivers nothing until it has
//!    compared its store with the keepers' copies. It drops jobs that were taken over, and fetches back jobs that its own
//!    disk has lost. `history` distinguishes a finished job from a lost one: each copy carries a mark that shows whether
//!    this store ever had the job.

pub(crate) mod claims;
pub(crate) mod history;
pub(crate) mod kept;
pub(crate) mod reconcile;
pub(crate) mod takeover;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dchan_core::{JobId, Node, NodeId};
use dchan_jobs::{
    PushOutcome,
    internal::{QUEUES_TAG, hash_u64, time_limit},
};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use self::{
    claims::{Claim, Claims},
    history::{CopyMark, History},
};
use crate::{
    home::{Home, Unstored},
    keepers::{FOR_ALL, PUSH_TIMEOUT, RETRY_DELAY, SILENCE_TIMEOUT},
    push::Refusal,
    service::{Answer, BETWEEN_KEEPERS, CopyRequest, Pushed, Request, Timeouts, ask},
    targets,
};

/// The minimum delay of a job that is *awaiting its copies*.
///
/// The disk format has no such state. Instead, the job is stored with this delay, and gets its own
/// delay once the holders have it. If the home crashes in between, the job becomes ready when this
/// delay ends.
const AWAITING_COPIES_DELAY: Duration = Duration::from_secs(60);
/// The maximum number of copies that share the link to a holder. A keeper handles this many pushes
/// concurrently.
const MAX_CONCURRENT_COPIES: u64 = 64;

/// The home's state for the copies of one queue.
pub struct Copies {
    pub(crate) node: Node,
    pub(crate) history: History,
    claims: Arc<Claims>,
    /// Whether jobs may be delivered: all keepers have reported which jobs they have taken over.
    pub(crate) may_feed: AtomicBool,
    /// Finished jobs that the holders must be notified of, each with the next mark at the time when
    /// it ended.
    pub over: Mutex<Vec<(JobId, CopyMark)>>,
    pub(crate) has_more: Notify,
}

impl Copies {
    pub(crate) fn new(node: Node, history: History) -> Self {
        let (claims, may_feed, over, has_more) = Default::default();
        Self { node, history, claims, may_feed, over, has_more }
    }

    pub(crate) fn may_feed(&self) -> bool {
        self.may_feed.load(Ordering::SeqCst)
    }

    /// Schedules a notification to the holders that these jobs had ended when `as_of` was the next
    /// mark.
    pub(crate) fn forget(&self, jobs: impl IntoIterator<Item = JobId>, as_of: CopyMark) {
        self.over.lock().extend(jobs.into_iter().map(|job| (job, as_of)));
        self.has_more.notify_one();
    }

    /// Returns the other keepers.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let mut all = self.node.nodes_with(QUEUES_TAG, FOR_ALL);
        all.retain(|node| *node != self.node.id());
        all
    }

    /// Stores a job on `count` other keepers, or on all that answer if there are fewer. Returns the
    /// number of copies, and fails if no copy was made.
    async fn store(
        &self,
        job: &Pushed,
        size: u64,
        mark: CopyMark,
        count: usize,
    ) -> Result<usize, Refusal> {
        let deadline = Instant::now() + PUSH_TIMEOUT;
        let timeouts =
            Timeouts { silence: SILENCE_TIMEOUT, total: time_limit(size * MAX_CONCURRENT_COPIES) };
        let mut problem = "no other node keeps queues".to_owned();
        let mut out_of_reach = Vec::new();

        while Instant::now() < deadline {
            // Once all keepers have failed, each gets another try.
            let mut keepers = self.others();
            if keepers.iter().all(|node| out_of_reach.contains(node)) {
                out_of_reach.clear();
            }
            keepers.retain(|node| !out_of_reach.contains(node));
            let holders = self.choose_holders(keepers, count);

            let request = || {
                Request::Copy(CopyRequest {
                    home: self.node.id(),
                    holders: holders.clone(),
                    job: job.clone(),
                    mark: Some(mark),
                })
            };
            let asked = holders
                .iter()
                .map(|to| ask(&self.node, *to, BETWEEN_KEEPERS, request, timeouts));

            let mut have_all_stored = true;
            for (answer, to) in join_all(asked).await.into_iter().zip(&holders) {
                let why = match answer {
                    Ok(Answer::Pushed(Ok(_))) => continue,
                    Ok(Answer::Pushed(Err(refusal))) => refusal.to_string(),
                    Ok(Answer::Refused(reason)) => reason,
                    Ok(_) => "it is of an earlier version".into(),
                    // This keeper may still have stored the job. It is notified when the job ends.
                    Err(error) => error.to_string(),
                };
                debug!(target: targets::COPIES, queue = %job.queue(), peer = %to, why, "no copy yet");
                problem = format!("node {to} did not take it: {why}");
                out_of_reach.push(*to);
                have_all_stored = false;
            }
            if have_all_stored && !holders.is_empty() {
                return Ok(holders.len());
            }

            sleep(RETRY_DELAY).await;
        }
        Err(Refusal::NoKeeper(format!("the job has no copy: {problem}")))
    }

    /// Rendezvous hashing on this node's id selects the same holders for all jobs, so that few nodes must be asked later.
    fn choose_holders(&self, mut keepers: Vec<NodeId>, count: usize) -> Vec<NodeId> {
        keepers.sort_by_key(|node| std::cmp::Reverse(hash_u64(self.node.id().0 ^ node.0)));
        keepers.truncate(count);
        keepers
    }
}

impl Unstored {
    /// Returns this job as it is stored while it awaits its copies.
    fn awaiting_copies(&self) -> Self {
        Self { delay: self.delay.max(AWAITING_COPIES_DELAY), ..self.clone() }
    }
}

impl Home {
    /// Like [`push`](Self::push), but also stores the job on `count` other nodes before any worker
    /// gets it.
    pub(crate) async fn push_with_copies(
        self: &Arc<Self>,
        job: Unstored,
        count: usize,
    ) -> Result<PushOutcome, Refusal> {
        // Without the lock, this push could be deduplicated against another push that then fails
        // and withdraws its job.
        let claim = self.copies.claims.claim(job.id, job.unique.clone()).await;
        let outcome = self.store_job(job.awaiting_copies()).await?;
        if let PushOutcome::Known { id, .. } = outcome {
            self.copy_again(id, &job, count, claim).await?;
            return Ok(self.known(id));
        }
        match self.copy(&job, count).await {
            Ok(()) => {
                self.end_wait_for_copies(&job, claim).await;
                Ok(outcome)
            }
            Err(refusal) => {
                if !self.withdraw(job.id, claim).await {
                    return Err(Refusal::Unconfirmed(format!("{refusal}; it is in the queue")));
                }
                Err(refusal)
            }
        }
    }

    /// Handles a retried push of a job that this node has stored, by making any outstanding copies.
    pub(crate) async fn push_again(self: &Arc<Self>, job: Unstored) -> Result<(), Refusal> {
        let count = self.settings().copies();
        if count == 0 {
            return Ok(());
        }
        let claim = self.copies.claims.claim(job.id, job.unique.clone()).await;
        self.copy_again(job.id, &job, count, claim).await
    }

    /// Returns the mark that the copy of the next job would get, or `None` if the queue makes no
    /// copies.
    pub(crate) fn copy_mark(&self) -> Option<CopyMark> {
        (self.settings().copies() > 0).then(|| self.next_mark())
    }

    /// Returns the mark that the copy of the next job would get.
    pub fn next_mark(&self) -> CopyMark {
        self.copies.history.mark(self.store.next_number())
    }

    /// Copies the existing job `id`, which the push of `pushed` has found, if it may still be
    /// awaiting its copies. Its own push may have ended before the holders had it. The job stays in
    /// the queue after an error, because it may have been acknowledged.
    async fn copy_again(
        self: &Arc<Self>,
        id: JobId,
        pushed: &Unstored,
        count: usize,
        claim: Claim,
    ) -> Result<(), Refusal> {
        if !self.may_be_awaiting_copies(id) {
            return Ok(());
        }
        let read = self.read_off_runtime(move |home| home.read(id)).await?;
        let (Some(info), Some((headers, message))) = (self.store.info(id.0), read) else {
            return Ok(());
        };
        let is_repeat = id == pushed.id && info.due_in <= AWAITING_COPIES_DELAY;
        let delay = if is_repeat { pushed.delay } else { info.due_in };
        let job = Unstored { id, headers, message, delay, unique: info.unique };
        let copied = self.copy(&job, count).await;
        copied.map_err(|refusal| Refusal::Unconfirmed(format!("{refusal}; it is in the queue")))?;
        if is_repeat {
            self.end_wait_for_copies(&job, claim).await;
        }
        Ok(())
    }

    /// Stores a job that is awaiting its copies on `count` other nodes.
    async fn copy(self: &Arc<Self>, job: &Unstored, count: usize) -> Result<(), Refusal> {
        let history = &self.copies.history;
        if !history.has_begun_run() {
            let begun = self.write_off_runtime(|home| home.copies.history.begin_run()).await;
            begun.map_err(|error| Refusal::Disk(format!("cannot prepare copies: {error}")))?;
        }
        // The job was discarded in the meantime.
        let Some(number) = self.store.number(job.id.0) else {
            return Ok(());
        };
        let copy = Pushed::new(self.name.clone(), job);
        let made = self.copies.store(&copy, job.size(), history.mark(number), count).await?;
        if made < count
            && let Some(held) = self.log.pass("fewer copies")
        {
            warn!(target: targets::COPIES, queue = %self.name, job = %job.id, copies = made, asked = count, suppressed = held.lines(), "a job has fewer copies than asked, and gets no more: too few other keepers answer");
        }
        Ok(())
    }

    /// Returns whether a job may be awaiting its copies. The store cannot distinguish such a job
    /// from one that was pushed with a delay.
    fn may_be_awaiting_copies(&self, id: JobId) -> bool {
        self.store.is_in_initial_delay(id.0)
    }

    /// Ends a job's wait for its copies by giving the job its own delay.
    async fn end_wait_for_copies(&self, job: &Unstored, claim: Claim) {
        let Unstored { id, delay, .. } = *job;
        if delay < AWAITING_COPIES_DELAY {
            let ending = self.store.write_off_runtime(move |store| {
                store.set_delay(id.0, delay);
                drop(claim);
            });
            ending.await;
        }
    }

    /// Removes a job that has got no copies. Returns `false` if it no longer awaits them.
    async fn withdraw(self: &Arc<Self>, id: JobId, claim: Claim) -> bool {
        let withdrawing = self.write_off_runtime(move |home| {
            let as_of = home.copy_mark();
            let is_withdrawn = home.store.withdraw(id.0);
            if is_withdrawn {
                home.on_removed(&[id.0], as_of);
            }
            // The claim lasts until here even if the push is cancelled, so that no other push relies on the job.
            drop(claim);
            is_withdrawn
        });
        withdrawing.await
    }
}
