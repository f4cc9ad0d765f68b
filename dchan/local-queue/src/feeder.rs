//! The dispatcher of a queue: delivers jobs to workers and records their outcomes (protocol rules
//! 46 and 47).
//!
//! A job is *running* only while a worker has it. The feeder starts an attempt only when it holds a
//! worker's slot, and the router returns each job that leaves its worker.
//!
//! The feeder waits on the runtime, and moves to a thread that may block for each *turn*, in which it
//! records all outcomes and delivers a batch of jobs.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use dchan_core::{
    JobId, Node,
    internal::{
        JobOutcome, JobState as StateAtWorker, LentJob, QueueHost, QueueSender, QueuedJob,
        environment,
        retry::{Cause, Failure, Retry},
        secrets::without_quoted_value,
    },
};
use futures::{FutureExt, future::join};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout},
};
use tracing::{error, info, warn};

use crate::{
    home::{Home, split_headers},
    offload::joined,
    store::StoreError,
    targets,
};

/// The maximum number of jobs that are delivered before the feeder records outcomes again.
const MAX_DELIVERY_BATCH: usize = 64;
/// How long a worker's slot is kept for a turn, so that a disk that hangs does not keep it from other nodes.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the feeder waits after a disk error.
const DISK_ERROR_DELAY: Duration = Duration::from_secs(1);
/// How often recovery asks the workers about the jobs that the previous process delivered.
const RECOVERY_PERIOD: Duration = Duration::from_secs(1);
/// How often the feeder recalls jobs from the router. A job that one worker cannot decode waits
/// there for another worker.
const RECALL_PERIOD: Duration = Duration::from_secs(1);

/// The task that delivers the jobs of a queue to workers until the node stops.
pub(crate) struct Feeder {
    home: Arc<Home>,
    sender: Arc<QueueSender>,
    running: HashMap<JobId, Running>,
    /// The outcomes that the next turn records.
    outcomes: Vec<(JobId, JobOutcome)>,
    /// Whether the store may have a ready job.
    may_have_ready: bool,
    /// The end of the wait after a disk error.
    not_before: Option<Instant>,
}

/// A job that a worker has.
struct Running {
    attempt: u32,
    stamp: Option<u64>,
    lent: LentJob,
    began: Instant,
}

/// Announces the end of a feeder, also if its task is dropped with the runtime.
struct EndGuard(Arc<Home>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.has_ended.send_replace(true);
    }
}

impl Feeder {
    pub(crate) fn new(home: Arc<Home>, sender: QueueSender) -> Self {
        let (sender, running) = (Arc::new(sender), HashMap::new());
        Self { home, sender, running, outcomes: Vec::new(), may_have_ready: true, not_before: None }
    }

    /// Delivers jobs until the node stops or the queue is deleted, and then closes the store.
    pub(crate) fn run(self) -> impl Future<Output = ()> {
        // The guard is created outside the task, which may be dropped before its first poll.
        let guard = EndGuard(self.home.clone());
        self.deliver_until_closed().map(|()| drop(guard))
    }

    async fn deliver_until_closed(mut self) {
        let home = self.home.clone();
        let sender = self.sender.clone();
        let mut recalls = interval(RECALL_PERIOD);
        recalls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !home.is_deleted() {
            if !self.outcomes.is_empty() || self.may_begin_now() {
                self = self.turn(Self::begin_some).await;
            }
            let (feeds, not_before) = (self.feeds(), self.not_before);
            let slot = async {
                if let Some(time) = not_before {
                    sleep_until(time).await;
                }
                sender.keep_place().await
            };
            tokio::select! {
                biased;
                _ = recalls.tick(), if !self.running.is_empty() => sender.recall(),
                () = sender.outcomes(&mut self.outcomes) => {}
                () = home.changed.notified() => sender.recall(),
                slot = slot, if feeds => match slot {
                    Some(slot) if self.feeds() => self = self.turn_with_slot(slot).await,
                    Some(_) => {}
                    None => break,
                },
                () = home.store.changed(), if !self.may_have_ready => self.may_have_ready = true,
                () = sender.closed() => break,
            }
        }
        home.stop();
        self.turn(|_| {}).await;
        home.store.close().await;
    }

    /// Records all outcomes and then calls `deliver`, on a thread that may block.
    async fn turn(mut self, deliver: fn(&mut Self)) -> Self {
        let turning = environment::spawn_blocking(move || {
            self.settle();
            deliver(&mut self);
            self
        });
        joined(turning).await
    }

    /// Takes a turn whose first job goes to a slot that is kept for it.
    async fn turn_with_slot(self, slot: impl Send) -> Self {
        let mut turn = pin!(self.turn(|feeder| {
            if feeder.feeds() {
                feeder.begin_next();
                feeder.begin_some();
            }
        }));
        let in_time = timeout(SLOT_TIMEOUT, &mut turn).await;
        drop(slot);
        match in_time {
            Ok(feeder) => feeder,
            Err(_) => turn.await,
        }
    }

    /// Returns whether the state of the queue allows delivering a job.
    fn feeds(&self) -> bool {
        let home = &self.home;
        self.may_have_ready
            && home.copies.may_feed()
            && !home.is_paused()
            && !home.is_stopping()
            && !self.sender.is_closed()
    }

    fn may_begin_now(&self) -> bool {
        self.feeds() && self.not_before.is_none() && self.sender.has_room_now()
    }

    /// Delivers jobs while workers have free slots, up to one batch, so that outcomes are not
    /// delayed for long.
    fn begin_some(&mut self) {
        for _ in 0..MAX_DELIVERY_BATCH {
            if !self.may_begin_now() {
                return;
            }
            self.begin_next();
        }
    }

    /// Delivers the oldest ready job to a worker.
    fn begin_next(&mut self) {
        self.not_before = None;
        let begun = match self.home.store.begin_next() {
            Ok(Some(begun)) => begun,
            Ok(None) => {
                self.may_have_ready = false;
                return;
            }
            Err(error) => return self.on_disk_error(&error),
        };
        let id = JobId(begun.id);
        let Some((headers, message)) = split_headers(begun.schema, begun.body) else {
            // The checksum matches, so a newer version has written this job.
            self.home.store.fail(id.0, "this version of dchan cannot read the job");
            return;
        };
        let stamp = self.home.stamp(id);
        let lost = self.home.redeliveries.lock().take_lost(id, stamp);
        let job = QueuedJob { id, attempts: begun.attempt - 1, headers, message };
        let lent = self.sender.lend(job, stamp, lost);
        let began = Instant::now();
        self.running.insert(id, Running { attempt: begun.attempt, stamp, lent, began });
    }

    fn on_disk_error(&mut self, error: &StoreError) {
        if let Some(held) = self.home.log.pass("disk") {
            error!(target: targets::FEEDER, queue = %self.home.name, %error, suppressed = held.lines(), "cannot give out a job");
        }
        self.not_before = Some(Instant::now() + DISK_ERROR_DELAY);
    }

    /// Records the outcomes of jobs in the store.
    fn settle(&mut self) {
        self.sender.take_outcomes(&mut self.outcomes);
        let (mut done, now) = (Vec::new(), Instant::now());
        for (id, outcome) in self.outcomes.drain(..) {
            let is_lost = outcome == JobOutcome::Lost;
            if is_lost && (self.home.is_stopping() || self.sender.is_closed()) {
                // The worker may still have the job. The next process of this node asks for it.
                continue;
            }
            match (self.running.remove(&id), outcome) {
                // The outcome belongs to an earlier, discarded job with the same id.
                (Some(job), _) if !is_lost && !job.lent.is_settled() => {
                    self.running.insert(id, job);
                }
                (Some(job), JobOutcome::Done) => {
                    self.home.counters.lock().runs.record(now - job.began);
                    done.push(id.0);
                }
                (Some(job), JobOutcome::Lost) => {
                    self.home.redeliveries.lock().on_lost(id, job.stamp, job.lent);
                    self.home.retry_or_fail(id, job.attempt, &Failure::Lost);
                }
                (Some(job), outcome) => {
                    if matches!(outcome, JobOutcome::Failed { .. } | JobOutcome::Refused { .. }) {
                        self.home.counters.lock().runs.record(now - job.began);
                    }
                    self.home.on_failure(id, job.attempt, outcome);
                }
                (None, JobOutcome::Done) => {
                    let stamp = self.home.stamp(id);
                    done.extend(self.home.redeliveries.lock().take_lost(id, stamp).map(|_| id.0));
                }
                (None, _) => {}
            }
        }
        if !done.is_empty() {
            self.home.on_done(&done);
        }
    }
}

impl Home {
    /// Removes jobs that are done.
    fn on_done(&self, jobs: &[u128]) {
        let as_of = self.copy_mark();
        self.store.finish(jobs);
        self.seen.on_done(jobs.len());
        self.on_removed(jobs, as_of);
    }

    /// Records an unsuccessful attempt, and either schedules a retry or marks the job as failed.
    fn on_failure(&self, id: JobId, attempt: u32, outcome: JobOutcome) {
        if matches!(outcome, JobOutcome::Failed { .. } | JobOutcome::Refused { .. }) {
            self.redeliveries.lock().forget(&[id.0]);
        }
        match outcome {
            JobOutcome::Failed { reason, retry_in } => {
                self.retry_or_fail(id, attempt, &Failure::Failed(reason, retry_in));
            }
            JobOutcome::Refused { reason } => {
                self.retry_or_fail(id, attempt, &Failure::Refused(reason));
            }
            JobOutcome::Unreadable => {
                let reason = "no free worker can read it, or takes one so large";
                let pause = self.redeliveries.lock().on_unreadable(id);
                self.store.retry_after(id.0, pause, reason, false);
            }
            JobOutcome::Returned => self.store.retry_after(id.0, Duration::ZERO, "", false),
            // After `Unknown`, the next process asks the workers.
            JobOutcome::Done | JobOutcome::Lost | JobOutcome::Unknown => {}
        }
    }

    /// Applies the retry policy to a failed attempt.
    fn retry_or_fail(&self, id: JobId, attempt: u32, failure: &Failure) {
        let policy = self.settings().retry_policy();
        let reason = failure.reason();
        let is_attempt = policy.counts(failure, attempt);
        self.counters.lock().attempts_failed += u64::from(is_attempt);
        let line = match (policy.decide(failure, attempt, environment::jitter()), failure) {
            (Retry::After(delay), _) => {
                self.log_rerun(id, attempt, reason);
                return self.store.retry_after(id.0, delay, reason, is_attempt);
            }
            (Retry::GiveUp, Failure::Refused(_)) => "job was refused: it stays in the queue",
            (Retry::GiveUp, _) => "job has failed: it stays in the queue",
        };
        if let Some(held) = self.log.pass(line) {
            warn!(target: targets::FEEDER, queue = %self.name, job = %id, attempt, reason = &*without_quoted_value(reason), suppressed = held.lines(), "{line}");
        }
        self.store.fail(id.0, reason);
    }

    /// Logs why a job runs again, unless its worker has asked for that, and so has logged it.
    fn log_rerun(&self, id: JobId, attempt: u32, reason: &str) {
        let cause = Cause::of(reason);
        if cause != Cause::Failed
            && let Some(held) = self.log.pass(cause.name())
        {
            warn!(target: targets::FEEDER, queue = %self.name, job = %id, attempt, reason, cause = cause.name(), suppressed = held.lines(), "job runs again");
        }
    }

    /// Returns a number that distinguishes an unfinished job from other jobs with the same id, both
    /// here and on other nodes.
    fn stamp(&self, id: JobId) -> Option<u64> {
        self.store.stamp(id.0).map(|stamp| stamp ^ self.stamp_mask)
    }

    /// Recovers after a restart: asks the workers about the jobs that were running, and requeues
    /// the jobs that no worker has. Returns when all of these jobs are settled.
    pub(crate) async fn recover(self: Arc<Self>, node: Node) {
        let stamped = |id| (JobId(id), self.stamp(JobId(id)));
        let mut open: BTreeMap<_, _> = self.store.interrupted().into_iter().map(stamped).collect();
        if open.is_empty() {
            return;
        }
        info!(target: targets::FEEDER, queue = %self.name, jobs = open.len(), "asking workers for the jobs that they had before the restart");
        // Processes that join later cannot have these jobs.
        let (mut processes, mut failed) = (QueueHost(&node).processes(), HashMap::new());
        while !open.is_empty() && !self.is_stopping() {
            let asked: Vec<_> = open.clone().into_iter().collect();
            let mut in_hand = BTreeSet::new();
            let (done, found_done) = mpsc::channel(asked.len());
            let asking = async {
                let on_found = |job: JobId, state| match state {
                    StateAtWorker::Over(JobOutcome::Done) if open.remove(&job).is_some() => {
                        done.try_send(job.0).expect("the channel has room for each job");
                    }
                    StateAtWorker::Over(JobOutcome::Done) => {}
                    StateAtWorker::Over(outcome) => {
                        // Workers also report earlier attempts, and answer in any order. A refusal ends the attempts.
                        let is_refused =
                            matches!(failed.get(&job), Some(JobOutcome::Refused { .. }));
                        if !is_refused {
                            failed.insert(job, outcome);
                        }
                    }
                    StateAtWorker::InHand => _ = in_hand.insert(job),
                };
                let have_all = QueueHost(&node)
                    .find_jobs(&mut processes, Some(&self.name), &asked, on_found)
                    .await;
                drop(done);
                have_all
            };
            let (have_all, ()) = join(asking, self.record_done(found_done)).await;
            if have_all {
                // A job that failed on one worker may be running on another.
                let idle = open.keys().filter(|id| !in_hand.contains(id));
                let idle: Vec<_> = idle.map(|id| (*id, failed.remove(id))).collect();
                failed.clear();
                open.retain(|id, _| in_hand.contains(id));
                self.write_off_runtime(|home| home.requeue(idle)).await;
            }
            sleep(RECOVERY_PERIOD).await;
        }
    }

    /// Removes jobs as soon as recovery finds them done, because their worker may exit before all other nodes have
    /// answered.
    async fn record_done(self: &Arc<Self>, mut found: mpsc::Receiver<u128>) {
        let mut jobs = Vec::new();
        while found.recv_many(&mut jobs, found.max_capacity()).await > 0 {
            let batch = std::mem::take(&mut jobs);
            self.write_off_runtime(move |home| home.on_done(&batch)).await;
        }
    }

    /// Ends the interrupted attempts of jobs that no worker has. Blocks.
    fn requeue(&self, jobs: Vec<(JobId, Option<JobOutcome>)>) {
        for (id, outcome) in jobs {
            let attempt = self.store.attempts(id.0).unwrap_or(1);
            match outcome {
                Some(why) => self.on_failure(id, attempt, why),
                // Either no worker had started the job, or the worker's process has ended.
                None => self.retry_or_fail(id, attempt, &Failure::Lost),
            }
        }
    }
}
