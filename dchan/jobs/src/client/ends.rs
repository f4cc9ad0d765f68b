//! Waits for the ends of jobs. One task asks the leader for all of them, which answers as soon as one has ended.
//!
//! The task polls instead while it has too many jobs for one request, and if the leader cannot hold the request.

use std::{sync::Arc, time::Duration};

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

/// How long the task only polls after a leader has refused to hold a request.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

struct Waiter {
    job: (Namespace, JobId),
    reply: oneshot::Sender<Result<JobEnd, ClientError>>,
}

pub(super) struct EndWatcher {
    search: Arc<LeaderSearch>,
    runtime: Handle,
    /// The waiters that the task has not taken yet. `None` while there is no task.
    new: Mutex<Option<Vec<Waiter>>>,
    has_new: Notify,
    /// When a leader has last refused to hold a request, because it is of release 0.4.
    refused_at: Mutex<Option<Instant>>,
}

impl EndWatcher {
    /// Call it in the node's runtime.
    pub(super) fn new(search: Arc<LeaderSearch>) -> Arc<Self> {
        Arc::new(Self {
            search,
            runtime: Handle::current(),
            new: Mutex::default(),
            has_new: Notify::new(),
            refused_at: Mutex::default(),
        })
    }

    pub(super) async fn wait(
        self: &Arc<Self>,
        queue: Namespace,
        job: JobId,
    ) -> Result<JobEnd, ClientError> {
        let (reply, replied) = oneshot::channel();
        let start = || {
            self.runtime.spawn(environment::task(self.clone().poll_all()));
            Vec::new()
        };
        self.new
            .lock()
            .get_or_insert_with(start)
            .push(Waiter { job: (queue, job), reply });
        self.has_new.notify_one();
        let stopped = || Err(ClientError::NoQuorum("the runtime of this node has stopped".into()));
        replied.await.unwrap_or_else(|_| stopped())
    }

    async fn poll_all(self: Arc<Self>) {
        let (mut waiters, mut pause) = (Vec::new(), MIN_PAUSE);
        while self.take_new(&mut waiters) {
            let began = Instant::now();
            match self.ask(waiters.iter().map(|it| it.job.clone()).collect()).await {
                Ok(ends) => waiters = waiters.into_iter().zip(ends).filter_map(answer).collect(),
                // A caller may have stopped waiting.
                Err(error) => {
                    waiters.drain(..).for_each(|it| _ = it.reply.send(Err(error.clone())))
                }
            }
            let earliest = Instant::now() + began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE);
            while let Some(ends) = self.next_ends(&waiters).await {
                waiters = waiters.into_iter().zip(ends).filter_map(answer).collect();
            }
            if waiters.is_empty() {
                continue;
            }
            sleep_until(earliest).await;
            pause = match timeout_at(earliest + pause, self.until_new()).await {
                Ok(()) => MIN_PAUSE,
                Err(_) => (pause * 3 / 2).min(MAX_PAUSE),
            };
        }
    }

    /// Waits until the leader tells of an end. Returns `None` if it does not, or if a new waiter comes first.
    async fn next_ends(&self, waiters: &[Waiter]) -> Option<Vec<Option<JobEnd>>> {
        let is_refused = self.refused_at.lock().is_some_and(|at| at.elapsed() < REFUSAL_TIME);
        if is_refused || !(1..=MAX_ENDS).contains(&waiters.len()) {
            return None;
        }
        let request =
            Request::Query(Query::NextEnds(waiters.iter().map(|it| it.job.clone()).collect()));
        // It asks each founder once. The next poll waits for a failover, and reports errors.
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
            Err(ClientError::Refused(_)) => {
                *self.refused_at.lock() = Some(Instant::now());
                None
            }
            _ => None,
        }
    }

    async fn until_new(&self) {
        while self.new.lock().as_ref().is_none_or(Vec::is_empty) {
            self.has_new.notified().await;
        }
    }

    /// Updates the waiters. Returns `false` if none is left, and the task must end.
    fn take_new(&self, waiters: &mut Vec<Waiter>) -> bool {
        let mut new = self.new.lock();
        waiters.extend(new.take().into_iter().flatten());
        waiters.retain(|waiter| !waiter.reply.is_closed());
        *new = (!waiters.is_empty()).then(Vec::new);
        new.is_some()
    }

    /// Returns how each job has ended, or `None` if it has not.
    pub(super) async fn ask(
        &self,
        jobs: Vec<(Namespace, JobId)>,
    ) -> Result<Vec<Option<JobEnd>>, ClientError> {
        let (mut all, mut jobs) = (Vec::new(), jobs.into_iter());
        while let count @ 1.. = jobs.len().min(MAX_ENDS) {
            let request = Request::Query(Query::Ends(jobs.by_ref().take(count).collect()));
            match self.search.ask(&request, &mut Attempts::since(Instant::now())).await? {
                Answer::Ends(ends) if ends.len() == count => all.extend(ends),
                _ => return Err(ClientError::unexpected()),
            }
        }
        Ok(all)
    }
}

/// Tells a waiter how its job has ended, or returns it if that has not.
fn answer((waiter, end): (Waiter, Option<JobEnd>)) -> Option<Waiter> {
    let Some(end) = end else {
        return Some(waiter);
    };
    // The caller may have stopped waiting.
    let _ = waiter.reply.send(Ok(end));
    None
}
