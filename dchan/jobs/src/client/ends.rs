//! Waits for the ends of jobs, with one task for all callers on a node.
//!
//! The task polls the leader once, and then sends a long poll, which the leader holds until one of the jobs has ended.
//! It only polls, with pauses, while it has too many jobs for one request.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan_core::{JobId, Namespace, internal::environment};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    ClientError,
    leader_search::{Attempts, LeaderSearch},
};
use crate::{
    JobEnd,
    protocol::{Answer, MAX_ENDS, Query, Request},
};

/// The range of the pause between two polls. It grows while nobody begins to wait.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// A caller that waits for the end of one job.
struct Waiter {
    job: (Namespace, JobId),
    reply: oneshot::Sender<Result<JobEnd, ClientError>>,
}

/// The waiters of a node. Its task runs for as long as there are any.
pub(super) struct EndWatcher {
    search: Arc<LeaderSearch>,
    runtime: Handle,
    /// The waiters that the task has not taken yet. `None` while there is no task.
    new: Mutex<Option<Vec<Waiter>>>,
    has_new: Notify,
    /// The node has stopped, so no waiter is added any more. Changed and read while `new` is locked.
    is_closed: AtomicBool,
}

impl EndWatcher {
    /// Call it in the node's runtime.
    pub(super) fn new(search: Arc<LeaderSearch>) -> Arc<Self> {
        Arc::new(Self {
            search,
            runtime: Handle::current(),
            new: Mutex::default(),
            has_new: Notify::new(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Waits until a job has ended, and returns how.
    pub(super) async fn wait(
        self: &Arc<Self>,
        queue: Namespace,
        job: JobId,
    ) -> Result<JobEnd, ClientError> {
        let (reply, replied) = oneshot::channel();
        self.add(Waiter { job: (queue, job), reply });
        self.has_new.notify_one();

        // A waiter is dropped without an answer if the node or its runtime has stopped.
        replied.await.unwrap_or_else(|_| Err(ClientError::node_stopped()))
    }

    /// Drops the waiters that the task has not taken, and all later ones.
    pub(super) fn close(&self) {
        let mut new = self.new.lock();
        self.is_closed.store(true, Relaxed);
        if let Some(waiters) = &mut *new {
            waiters.clear();
        }
    }

    /// Passes a waiter to the task, and starts the task unless it runs.
    fn add(self: &Arc<Self>, waiter: Waiter) {
        let mut new = self.new.lock();
        if self.is_closed.load(Relaxed) {
            return;
        }

        if new.is_none() {
            self.runtime.spawn(environment::task(self.clone().poll_all()));
        }
        new.get_or_insert_default().push(waiter);
    }

    /// The task: asks the leader until no waiter is left.
    async fn poll_all(self: Arc<Self>) {
        let mut waiters = Vec::new();
        let mut pause = MIN_PAUSE;
        while self.update_waiters(&mut waiters).is_continue() {
            let began = Instant::now();
            match self.ask(jobs_of(&waiters)).await {
                Ok(ends) => waiters = answer_ended(waiters, ends),
                Err(error) => {
                    for waiter in waiters.drain(..) {
                        let _has_stopped_waiting = waiter.reply.send(Err(error.clone()));
                    }
                }
            }

            // While waiters remain, the next poll waits about as long as this one has taken, even if new waiters come.
            let earliest_poll = Instant::now() + began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE);

            while let Some(ends) = self.long_poll(&waiters).await {
                waiters = answer_ended(waiters, ends);
            }
            if waiters.is_empty() {
                continue;
            }

            sleep_until(earliest_poll).await;
            pause = match timeout_at(earliest_poll + pause, self.until_new()).await {
                Ok(()) => MIN_PAUSE,
                Err(_) => (pause * 3 / 2).min(MAX_PAUSE),
            };
        }
    }

    /// Waits until the leader tells of an end. Returns `None` if it does not, or if a new waiter comes first.
    async fn long_poll(&self, waiters: &[Waiter]) -> Option<Vec<Option<JobEnd>>> {
        if !(1..=MAX_ENDS).contains(&waiters.len()) {
            return None;
        }

        let request = Arc::new(Request::Query(Query::NextEnds(jobs_of(waiters))));
        // Each founder is asked only once. It is the next poll that waits for a failover, and reports errors.
        let mut attempts = Attempts::until(Instant::now());
        let answer = tokio::select! {
            biased;
            () = self.until_new() => return None,
            answer = self.search.ask(&request, &mut attempts) => answer,
        };

        match answer {
            Ok(Answer::Ends(ends))
                if ends.len() == waiters.len() && ends.iter().any(Option::is_some) =>
            {
                Some(ends)
            }
            _ => None,
        }
    }

    /// Waits until there is a waiter that the task has not taken.
    async fn until_new(&self) {
        while self.new.lock().as_ref().is_none_or(Vec::is_empty) {
            self.has_new.notified().await;
        }
    }

    /// Adds the new waiters, and removes those that have stopped waiting. If none is left, the task must end.
    fn update_waiters(&self, waiters: &mut Vec<Waiter>) -> ControlFlow<()> {
        let mut new = self.new.lock();
        waiters.extend(new.take().unwrap_or_default());
        waiters.retain(|waiter| !waiter.reply.is_closed());

        if waiters.is_empty() {
            // `new` stays `None`, so the next waiter starts another task.
            return ControlFlow::Break(());
        }
        *new = Some(Vec::new());
        ControlFlow::Continue(())
    }

    /// Returns how each job has ended, or `None` if it has not.
    async fn ask(&self, jobs: Vec<(Namespace, JobId)>) -> Result<Vec<Option<JobEnd>>, ClientError> {
        let mut all = Vec::new();
        let mut jobs = jobs.into_iter();
        while !jobs.as_slice().is_empty() {
            let chunk: Vec<_> = jobs.by_ref().take(MAX_ENDS).collect();
            let count = chunk.len();
            let request = Arc::new(Request::Query(Query::Ends(chunk)));
            match self.search.ask(&request, &mut Attempts::since(Instant::now())).await? {
                Answer::Ends(ends) if ends.len() == count => all.extend(ends),
                _ => return Err(ClientError::unexpected()),
            }
        }
        Ok(all)
    }
}

fn jobs_of(waiters: &[Waiter]) -> Vec<(Namespace, JobId)> {
    waiters.iter().map(|waiter| waiter.job.clone()).collect()
}

/// Answers the waiters whose jobs have ended, and returns the others. `ends` has an item for each waiter.
fn answer_ended(waiters: Vec<Waiter>, ends: Vec<Option<JobEnd>>) -> Vec<Waiter> {
    let mut remaining = Vec::new();
    for (waiter, end) in waiters.into_iter().zip(ends) {
        match end {
            Some(end) => {
                let _has_stopped_waiting = waiter.reply.send(Ok(end));
            }
            None => remaining.push(waiter),
        }
    }
    remaining
}
