//! The task that moves the jobs of one queue on this node's disk.
//!
//! For each page of jobs, it takes these steps in this order, and a crash may come between any two:
//!
//! 1. The group commits the jobs, with a receipt for each.
//! 2. The mover writes down their receipts, and the store removes the jobs and fsyncs.
//! 3. The group lets the receipts expire.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use dchan_core::{JobId, internal::environment};
use dchan_jobs::{
    JobState,
    internal::{Millis, Origin, Past, millis},
};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{
    departure::{Moved, Plan, Reply, Request},
    transfer::{Fate, Outgoing, Transfer, origin_of},
};
use crate::{
    copies::takeover::TAKEOVER_RETENTION,
    home::{Home, Pause, Unstored},
    queues::Queues,
    store::{JobInfo, StoreError},
    targets,
};

/// The limits for the jobs that are read and transferred together.
const MAX_PAGE_JOBS: usize = 1000;
const MAX_PAGE_BYTES: u64 = 1 << 20;
/// How often the mover looks whether the jobs that it waits for have ended.
const WAIT_PERIOD: Duration = Duration::from_millis(100);
/// The delay after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the move waits for the holders of copies before it reports them.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a receipt outlasts the removal of a job without copies. Another node may have the same job, after a
/// failover of its push or in a copy of the directory.
const RECEIPT_RETENTION: Duration = Duration::from_secs(600);

struct Mover {
    queues: Arc<Queues>,
    home: Arc<Home>,
    began: Instant,
    /// Whether the replicated queue has the settings and the pause.
    is_adopted: bool,
    /// The jobs that the replicated queue does not take, by their numbers, with the reasons.
    refused: BTreeMap<u64, (JobId, String)>,
    /// The jobs that are removed from the store, and whose receipts are not released yet.
    removed: Vec<Origin>,
    moved: usize,
    waiters: Vec<Reply>,
}

enum Progress {
    More,
    Wait,
    Done,
}

impl Queues {
    /// Goes on with the move of a queue that was just opened, if the previous process has begun one.
    pub(crate) fn resume_move(self: &Arc<Self>, home: &Arc<Home>) {
        if home.departure.plan.lock().is_some() {
            self.wake_mover(home, None);
        }
    }

    /// Moves the jobs of a queue with a replicated name, unless it is a program's own or is moving.
    pub(super) fn move_automatically(self: &Arc<Self>, home: &Arc<Home>) {
        if !home.departure.is_own() && home.departure.requests.lock().is_none() {
            self.wake_mover(home, Some(Request::Automatic));
        }
    }

    /// Passes a request to the mover of a queue, which is started if necessary.
    pub(super) fn wake_mover(self: &Arc<Self>, home: &Arc<Home>, request: Option<Request>) {
        let mut requests = home.departure.requests.lock();
        if requests.is_none() {
            home.departure.backlog.send_replace(Some(Instant::now()));
            self.spawn(Mover::new(self.clone(), home.clone()).run());
        }
        requests.get_or_insert_default().extend(request);
        home.departure.has_requests.notify_one();
    }
}

impl Mover {
    fn new(queues: Arc<Queues>, home: Arc<Home>) -> Self {
        let (is_adopted, refused, removed, moved, waiters) = Default::default();
        Self { queues, home, began: Instant::now(), is_adopted, refused, removed, moved, waiters }
    }

    /// Runs until the move is over and no request waits, or until the node stops.
    async fn run(mut self) {
        let (queues, home) = (self.queues.clone(), self.home.clone());
        let has_ended = tokio::select! {
            biased;
            () = queues.node().closing() => false,
            () = self.work() => true,
        };
        if !has_ended {
            // This drops the replies, so that their callers stop waiting.
            *home.departure.requests.lock() = None;
        }
    }

    async fn work(&mut self) {
        let home = self.home.clone();
        loop {
            let delay = match self.step().await {
                Ok(Progress::More) => continue,
                Ok(Progress::Wait) => WAIT_PERIOD,
                Ok(Progress::Done) => {
                    self.answer_waiters(None);
                    let mut requests = home.departure.requests.lock();
                    match requests.take_if(|requests| requests.is_empty()) {
                        Some(_) => return,
                        None => continue,
                    }
                }
                Err(problem) => {
                    self.on_problem(problem);
                    RETRY_DELAY
                }
            };
            let _is_idle = timeout(delay, home.departure.has_requests.notified()).await;
        }
    }

    async fn step(&mut self) -> Result<Progress, String> {
        self.take_requests().await?;
        let plan = *self.home.departure.plan.lock();
        let progress = match plan {
            _ if self.home.is_deleted() => Progress::Done,
            Some(plan) => self.follow(plan).await?,
            None if self.is_adopted => self.clean_up().await?,
            None => Progress::Done,
        };
        *self.home.departure.problem.lock() = None;
        if matches!(progress, Progress::Done) {
            self.end_backlog();
        }
        Ok(progress)
    }

    // ---- planning ----

    async fn take_requests(&mut self) -> Result<(), String> {
        let departure = &self.home.departure;
        let requests = departure.requests.lock().as_mut().map(std::mem::take).unwrap_or_default();
        let is_valid =
            |request: &Request| !(matches!(request, Request::Automatic) && departure.is_own());
        let planned = match requests.iter().any(is_valid) && !self.home.is_deleted() {
            true => self.plan().await,
            false => Ok(()),
        };
        for request in requests {
            match request {
                Request::Automatic => {}
                // The caller may have stopped waiting.
                Request::Begin(reply) => {
                    _ = reply.send(Moved { jobs: 0, problem: planned.clone().err() })
                }
                Request::Complete(reply) => self.waiters.push(reply),
            }
        }
        planned
    }

    /// Makes all jobs move that the queue has now.
    async fn plan(&mut self) -> Result<(), String> {
        let home = &self.home;
        home.departure.earlier_pushes().await;
        let end = home.store.next_number();
        // A push that began meanwhile may have a lower number, and not be fsynced or copied yet.
        home.departure.earlier_pushes().await;
        let earlier = home.departure.plan.lock().and_then(|plan| plan.pause);
        let pause = match home.pause() {
            Some(Pause::Here) => Some(earlier.unwrap_or_else(environment::unpredictable)),
            Some(Pause::Everywhere) => Some(earlier.unwrap_or(Origin::PAUSE_EVERYWHERE)),
            Some(Pause::WithReplicated) | None => None,
        };
        home.set_plan(Some(Plan { end, pause })).await?;
        self.is_adopted = false;
        self.refused.clear();
        Ok(())
    }

    // ---- moving ----

    async fn follow(&mut self, plan: Plan) -> Result<Progress, String> {
        if !self.is_adopted {
            self.adopt(plan).await?;
        }
        self.release_removed().await?;
        // A holder may have taken jobs over, which must not run again.
        if !self.home.copies.may_feed() {
            let silent = "a keeper that may have copies of them does not answer";
            let is_late = self.began.elapsed() > HOLDERS_TIMEOUT;
            return if is_late {
                Err(silent.into())
            } else {
                Ok(Progress::Wait)
            };
        }
        let is_wanted = |number| !self.refused.contains_key(&number);
        let (page, is_running) = self.home.store.held(MAX_PAGE_JOBS, is_wanted);
        if !page.is_empty() {
            return self.transfer(page).await.map(|()| Progress::More);
        }
        self.end_backlog();
        if is_running {
            return Ok(Progress::Wait);
        }
        self.check_refused()?;
        // Otherwise a power failure could bring back a job that has ended here, and no plan would cover it.
        self.home.store.sync().await.map_err(|error| error.to_string())?;
        self.home.set_plan(None).await?;
        info!(target: targets::MOVING_MOVER, queue = %self.home.name, jobs = self.moved, "moved jobs into the replicated queue");
        Ok(Progress::More)
    }

    async fn adopt(&mut self, plan: Plan) -> Result<(), String> {
        let (home, client) = (&self.home, self.queues.replicated().client());
        let pause = plan.pause.filter(|_| home.is_paused());
        let pause = pause.map(|pause| Origin::of_pause(&home.name, pause));
        let adopted = client.adopt(&home.name, (&home.settings()).into(), pause).await;
        adopted.map_err(|error| error.to_string())?;
        match self.home.read_receipts().await {
            Ok(receipts) => self.removed.extend(receipts),
            Err(error) => {
                warn!(target: targets::MOVING_MOVER, queue = %self.home.name, %error, "cannot read the receipts of moved jobs, so the founders keep them")
            }
        }
        self.is_adopted = true;
        Ok(())
    }

    /// Transfers the first jobs of a page, and removes those that have arrived.
    async fn transfer(&mut self, page: Vec<JobInfo>) -> Result<(), String> {
        let home = self.home.clone();
        let reading = environment::spawn_blocking(move || read_page(&home, page));
        let (mut numbers, mut jobs) = (Vec::new(), Vec::new());
        for (info, job) in reading.await.map_err(|error| error.to_string())?? {
            match job {
                Ok(job) => {
                    numbers.push(info.number);
                    jobs.push(job);
                }
                Err(reason) => _ = self.refused.insert(info.number, (JobId(info.id), reason)),
            }
        }
        let transfer = Transfer::new(&self.queues, &self.home.name, Millis::MAX);
        let (fates, result) = transfer.send(&jobs).await;
        let mut arrived = Vec::new();
        for ((number, Outgoing { job, origin, .. }), fate) in
            numbers.into_iter().zip(jobs).zip(fates)
        {
            match fate {
                Fate::Arrived => {
                    arrived.push(job.id.0);
                    self.removed.push(origin);
                }
                Fate::Refused(reason) => _ = self.refused.insert(number, (job.id, reason)),
            }
        }
        if !arrived.is_empty()
            && let Err(error) = self.home.write_receipts(self.removed.clone()).await
        {
            warn!(target: targets::MOVING_MOVER, queue = %self.home.name, %error, "cannot write down the receipts of moved jobs: after a crash, the founders would keep them");
        }
        let as_of = self.home.copy_mark();
        let removed = self
            .home
            .store
            .write_off_runtime(move |store| store.finish_held(&arrived))
            .await;
        self.home.on_removed(&removed, as_of);
        self.moved += removed.len();
        result.map_err(|error| error.to_string())
    }

    async fn release_removed(&mut self) -> Result<(), String> {
        if self.removed.is_empty() {
            return Ok(());
        }
        self.home.store.sync().await.map_err(|error| error.to_string())?;
        // A holder that is down keeps its copies, and takes them over if this node is gone by its return.
        let keep = if self.home.copy_mark().is_some() {
            TAKEOVER_RETENTION
        } else {
            RECEIPT_RETENTION
        };
        let client = self.queues.replicated().client();
        let released = client.release(&self.home.name, self.removed.clone(), millis(keep)).await;
        released.map_err(|error| error.to_string())?;
        self.removed.clear();
        Ok(())
    }

    // ---- ending ----

    /// Fails while the store has jobs that the replicated queue has refused. They are ordinary jobs again.
    fn check_refused(&mut self) -> Result<(), String> {
        let store = &self.home.store;
        self.refused.retain(|number, (id, _)| store.number(id.0) == Some(*number));
        let Some((id, reason)) = self.refused.values().next() else {
            return Ok(());
        };
        store.end_hold();
        let jobs = self.refused.len();
        Err(format!("job {id} stays until it is done or discarded ({jobs} in all): {reason}"))
    }

    /// Deletes the queue if nothing is left of it.
    async fn clean_up(&mut self) -> Result<Progress, String> {
        self.home.drop_copies().await?;
        if self.home.has_jobs() && !self.home.departure.is_own() {
            return self.plan().await.map(|()| Progress::More);
        }
        self.queues.delete_emptied(&self.home).await.map(|()| Progress::Done)
    }

    fn on_problem(&mut self, problem: String) {
        let is_new =
            self.home.departure.problem.lock().replace(problem.clone()).as_ref() != Some(&problem);
        if is_new && let Some(held) = self.home.log.pass("move") {
            warn!(target: targets::MOVING_MOVER, queue = %self.home.name, error = problem, suppressed = held.lines(), "jobs cannot move into the replicated queue");
        }
        self.answer_waiters(Some(problem));
    }

    fn answer_waiters(&mut self, problem: Option<String>) {
        let moved = Moved { jobs: self.moved, problem };
        // A caller may have stopped waiting.
        self.waiters.drain(..).for_each(|reply| _ = reply.send(moved.clone()));
    }

    fn end_backlog(&self) {
        self.home.departure.backlog.send_replace(None);
    }
}

/// A listed job with its content, or with the reason why that can never be read.
type ReadJob = (JobInfo, Result<Outgoing, String>);

/// Reads the first jobs of a page, up to the limit of bytes. Blocks.
fn read_page(home: &Home, page: Vec<JobInfo>) -> Result<Vec<ReadJob>, String> {
    let (mut jobs, mut bytes) = (Vec::new(), 0);
    for info in page {
        let job = match home.read(JobId(info.id)) {
            Ok(Some((headers, message))) => {
                let (id, delay, unique) = (JobId(info.id), info.due_in, info.unique.clone());
                Ok(outgoing(home, &info, Unstored { id, headers, message, delay, unique }))
            }
            Ok(None) => Err("this version of dchan cannot read the job".into()),
            Err(error @ StoreError::Damaged { .. }) => Err(error.to_string()),
            Err(error) => return Err(error.to_string()),
        };
        bytes += job.as_ref().map_or(0, |outgoing| outgoing.job.size());
        jobs.push((info, job));
        if bytes >= MAX_PAGE_BYTES {
            break;
        }
    }
    Ok(jobs)
}

fn outgoing(home: &Home, info: &JobInfo, job: Unstored) -> Outgoing {
    let since_1970 = info.pushed_at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let past = Past {
        pushed_at: u32::try_from(since_1970.as_secs()).unwrap_or(u32::MAX),
        attempts: u8::try_from(info.attempts).unwrap_or(u8::MAX),
        reason: info.reason.clone(),
        is_failed: info.state == JobState::Failed,
    };
    let mut origin = origin_of(&home.name, &job);
    // Only a program can push an equal job to its disk later. On a keeper, an equal job is the same one, which a
    // failover or a takeover has left there.
    if home.departure.is_own() {
        (origin.number, origin.pushed_at) = (Some(info.number), Some(past.pushed_at));
    }
    Outgoing { job, origin, past: Some(past) }
}
