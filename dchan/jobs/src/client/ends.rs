//! Waits for the ends of jobs. One task polls the leader for all of them, so waiting takes none of the leader's slots.

use std::{sync::Arc, time::Duration};

use dchan_core::{JobId, Namespace, internal::environment};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout},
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
}

impl EndWatcher {
    /// Call it in the node's runtime.
    pub(super) fn new(search: Arc<LeaderSearch>) -> Arc<Self> {
        Arc::new(Self {
            search,
            runtime: Handle::current(),
            new: Mutex::default(),
            has_new: Notify::new(),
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
        self.new.lock().get_or_insert_with(start).push(Waiter { job: (queue, job), reply });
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
            sleep(began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE)).await;
            pause = match timeout(pause, self.has_new.notified()).await {
                Ok(()) => MIN_PAUSE,
                Err(_) => (pause * 3 / 2).min(MAX_PAUSE),
            };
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
    let Some(end) = end else { return Some(waiter) };
    // The caller may have stopped waiting.
    let _ = waiter.reply.send(Ok(end));
    None
}
