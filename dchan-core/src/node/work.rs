//! Opening workers, setting the policy for failed jobs, and stopping workers (rule `job-shutdown`).

use std::{
    fmt,
    future::IntoFuture,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tracing::{field, warn};

use super::{Inner, Node, guard::NodeGuard, open::Opening};
use crate::{
    Namespace, NamespaceError,
    channel::{FailedAttempt, FailureHook, Job, OpenError, Worker},
    inbox::Inbox,
    lane::{DEFAULT_CAPACITY, Volume},
    log::{ErrorChain, WORKER_TARGET, clamp_setting},
    router::{AttemptRules, Policy, Router},
};

/// Configures a [`Worker`]. Created by [`Node::worker`]; await it to open the worker.
#[must_use = "a worker is opened when this is awaited"]
pub struct OpenWorker<T> {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    capacity: Volume,
    on_failure: Option<FailureHook>,
    message: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for OpenWorker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenWorker").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Configures a worker whose handlers have a time limit. Created by [`OpenWorker::within`].
#[must_use = "a worker is opened by `run`"]
pub struct TimedWorker<T> {
    open: OpenWorker<T>,
    limit: Duration,
}

impl<T> fmt::Debug for TimedWorker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TimedWorker")
            .field("open", &self.open)
            .field("limit", &self.limit)
            .finish()
    }
}

impl Node {
    /// Opens a worker on the channel `name`. Configure the returned [`OpenWorker`], then await it or
    /// [`run`](OpenWorker::run) a handler.
    ///
    /// A worker is a receiver with explicit acknowledgements: each message arrives as a [`Job`](crate::Job), which
    /// counts as in progress until the application reports it as done. By default, a worker holds one job at a time.
    /// Use [`at_once`](OpenWorker::at_once) to raise that limit.
    ///
    /// A worker logs its failed attempts as warnings with the target `dchan::worker`: up to 5 a minute of each
    /// [kind](crate::FailureKind), and the number of the others. [`on_failure`](OpenWorker::on_failure) sees all of them.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the worker cannot be opened, and logs it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no worker is opened. A worker that was already registered in the membership view is
    /// removed again.
    pub fn worker<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenWorker<T> {
        OpenWorker {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            capacity: Volume::new(1, DEFAULT_CAPACITY.bytes),
            on_failure: None,
            message: PhantomData,
        }
    }

    /// Stops all workers of this node from taking jobs, for good, and returns at once.
    ///
    /// Call it when the process is told to stop, so that jobs end while a web server still finishes its requests.
    /// Pushes, senders, receivers, calls, servers and singletons go on until [`shutdown`](Self::shutdown), which
    /// includes this step.
    ///
    /// - Jobs that have not begun go to the workers of other nodes, as do those that are [handed back](Job::hand_back).
    /// - Running jobs go on, and [`Job::stopping`] completes for them.
    /// - Once a worker's jobs are settled, [`run`](OpenWorker::run) returns `Ok`, and [`recv`](Worker::recv) `None`.
    /// - Opening a worker fails with [`OpenError::NodeStopped`], as it does during a shutdown.
    #[doc(alias = "quiet")]
    pub fn stop_workers(&self) {
        let inner = self.inner();
        inner.are_workers_stopped.store(true, Relaxed);

        let mut workers = inner.worker_inboxes();
        workers.retain(|inbox| !inbox.namespace.is_service());
        inner.close_workers(&workers);
    }
}

impl<T> OpenWorker<T> {
    /// Sets the worker's number of slots (its concurrency or prefetch limit): how many jobs it can hold, including jobs
    /// in flight to it.
    ///
    /// The value is clamped to the range 1 to 100,000. The default is 1. Use a higher value for short jobs, because
    /// with one slot every job waits for a network round trip.
    ///
    /// If the process dies, each of these jobs uses up one of its [`attempts`](crate::OpenSender::attempts).
    pub fn at_once(mut self, jobs: usize) -> Self {
        self.capacity.messages = clamp_setting("at_once", jobs, 1..=usize::MAX) as u64;
        self
    }

    /// Calls `hook` once for each attempt that fails at this worker: by an error, a panic, the time limit or a refusal.
    /// A job that is cancelled, snoozed or handed back has not failed.
    ///
    /// The hook runs before the failure is reported, and must not block. If the process is killed, no hook sees the
    /// attempts that it had: a job that has thus lost its last one is among the failed jobs of its queue.
    pub fn on_failure(mut self, hook: impl Fn(FailedAttempt) + Send + Sync + 'static) -> Self {
        self.on_failure = Some(FailureHook(Box::new(hook)));
        self
    }

    /// Sets a time limit for each attempt in [`run`](Self::run). After it, the handler is stopped at its next `await`,
    /// and the attempt fails.
    ///
    /// A handler that blocks its thread, or that has moved its job to another task, keeps its slot until it lets go of
    /// the job. So no other attempt begins while it may still be working.
    #[doc(alias = "timeout")]
    pub fn within(self, limit: Duration) -> TimedWorker<T> {
        if limit.is_zero() {
            warn!(
                "`within` is 0, so every handler that waits for anything fails: for no limit, leave it out"
            );
        }
        TimedWorker { open: self, limit }
    }
}

impl<T: DeserializeOwned + Send + 'static> OpenWorker<T> {
    /// Opens the worker, and runs a clone of `handler` for each job, in a task of its own and in a `tracing` span with
    /// the job's queue, id and attempt. Returns when the node shuts down or [stops its workers](Node::stop_workers),
    /// and the running handlers have ended.
    ///
    /// `Ok` reports the job as done. An error, a panic or the [time limit](Self::within) fails the attempt, with that
    /// reason. The handler can also settle the job itself, for example with [`refuse`](Job::refuse) or
    /// [`snooze`](Job::snooze), and its result is then ignored. It is stopped at its next `await` if its job is
    /// [cancelled](Job::cancelled), or if the time of a shutdown has run out. The job then keeps its attempt, unless
    /// that was its last.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn shrink(picture: &str) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(node: dchan_core::Node) -> Result<(), dchan_core::OpenError> {
    /// let worker = node.worker::<String>("pictures").at_once(4).within(Duration::from_secs(60));
    /// worker.run(async |picture| shrink(&picture).await).await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the worker cannot be opened, and [`OpenError::NodeStopped`] if the node stops
    /// without a graceful shutdown.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the worker closes, its handlers are stopped, and their attempts fail.
    #[doc(alias = "handler")]
    pub async fn run<F, Fut, E>(self, handler: F) -> Result<(), OpenError>
    where
        F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        self.run_within(handler, None).await
    }

    /// Implements [`run`](Self::run), with an optional time limit for each attempt.
    async fn run_within<F, Fut, E>(
        self,
        handler: F,
        limit: Option<Duration>,
    ) -> Result<(), OpenError>
    where
        F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        let at_once = self.capacity.messages as usize;
        let worker = self.await?;
        worker.run(handler, at_once, limit).await.map_err(|_| OpenError::NodeStopped)
    }
}

impl<T: DeserializeOwned + Send + 'static> TimedWorker<T> {
    /// Sets the number of handlers that run at once, like [`OpenWorker::at_once`].
    pub fn at_once(self, jobs: usize) -> Self {
        Self { open: self.open.at_once(jobs), ..self }
    }

    /// Calls `hook` for each failed attempt, like [`OpenWorker::on_failure`].
    pub fn on_failure(self, hook: impl Fn(FailedAttempt) + Send + Sync + 'static) -> Self {
        Self { open: self.open.on_failure(hook), ..self }
    }

    /// Runs a handler for each job, like [`OpenWorker::run`], with the time limit.
    ///
    /// # Errors
    ///
    /// See [`OpenWorker::run`].
    pub async fn run<F, Fut, E>(self, handler: F) -> Result<(), OpenError>
    where
        F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        self.open.run_within(handler, Some(self.limit)).await
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for OpenWorker<T> {
    type Output = Result<Worker<T>, OpenError>;
    type IntoFuture = Opening<Worker<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let inner = self.guard.inner().clone();
        inner.clone().opening(async move {
            let name = self.name.clone().ok();
            self.open().await.inspect_err(|error| inner.log_unopened_worker(name, error))
        })
    }
}

impl<T: DeserializeOwned + Send + 'static> OpenWorker<T> {
    /// Creates the inbox, and waits until the membership has registered the worker.
    async fn open(self) -> Result<Worker<T>, OpenError> {
        let inner = self.guard.inner().clone();

        let inbox = inner.add_inbox(self.name?, self.capacity, false)?;
        inbox.with(|core| {
            core.set_worker(self.capacity);
            if inbox.namespace.is_service() {
                core.keep_standing_slots();
            }
            // The next leader of the queues asks which jobs have ended here (rule `queue-fencing`).
            core.set_fence(inner.shared.fence.clone());
        });
        let slots = self.capacity.messages;
        let stopping = inner.workers_stopping.child_token();
        let mut worker = Worker::new(inbox.clone(), self.guard, slots, self.on_failure, stopping);

        // A shutdown waits only for the jobs of the workers that exist when it begins. This check comes after the
        // inbox is added, so the shutdown either finds this worker or keeps it from opening. So does
        // `stop_workers`.
        if inner.is_stopping.load(Relaxed) || inner.has_stopped_worker(&inbox) {
            return Err(OpenError::NodeStopped);
        }

        // If this is cancelled, dropping the worker removes it from the membership view.
        inner.register(&inbox).await?;

        // If the worker was stopped meanwhile, its removal from the view may have come before its registration.
        if inner.has_stopped_worker(&inbox) {
            worker.close();
        }
        Ok(worker)
    }
}

impl Inner {
    /// Logs why a worker was not opened, because programs spawn their workers, and never see that error. `name` is `None`
    /// if it is invalid, which the error then explains.
    fn log_unopened_worker(&self, name: Option<Namespace>, error: &OpenError) {
        // A server has a worker too, but its opening is always awaited.
        if name.as_ref().is_some_and(Namespace::is_service) {
            return;
        }
        let Some(held) = self.shared.log.pass("unopened worker") else {
            return;
        };

        let queue = name.map(field::display);
        warn!(target: WORKER_TARGET, queue, error = %ErrorChain(error), suppressed = held.lines(), "a worker cannot be opened");
    }

    /// Sets the policy for the failed messages of a channel. Fails if another sender on this node has set a different
    /// policy. Holds the router of the dead-letter channel until this channel's router is removed.
    pub(super) fn set_policy(
        self: &Arc<Self>,
        router: &Arc<Router>,
        rules: AttemptRules,
        dead_letters: Option<Namespace>,
    ) -> Result<(), OpenError> {
        if router.policy.get().is_some() {
            return check_policy(router, &rules, dead_letters.as_ref());
        }

        let dead_letters = match dead_letters {
            Some(channel) => Some(self.acquire_router(channel)?),
            None => None,
        };
        self.install_policy(router, Policy { rules, dead_letters })
    }

    /// Gives a policy to a router that had none a moment ago. Fails if another thread has set a different one since.
    fn install_policy(self: &Arc<Self>, router: &Router, policy: Policy) -> Result<(), OpenError> {
        let Err(rejected) = router.policy.set(policy) else {
            return Ok(());
        };
        self.release_dead_letter_router(&rejected);

        let dead_letters = rejected.dead_letters.as_ref().map(|letters| &letters.namespace);
        check_policy(router, &rejected.rules, dead_letters)
    }

    /// Releases the router of a policy's dead-letter channel, if it has one.
    pub(super) fn release_dead_letter_router(self: &Arc<Self>, policy: &Policy) {
        if let Some(router) = &policy.dead_letters {
            self.release_router(router);
        }
    }

    /// Closes all workers on this node, and requests their removal from the membership view. The workers return the
    /// jobs that are still in their inboxes. Waits until the running jobs are settled, and then up to `times.silence`
    /// for the sending nodes to confirm. Senders and plain receivers keep working, so that jobs can send their results.
    /// The services that are offered [to the end](Node::serve_nodes_to_the_end) keep working too.
    pub(super) async fn finish_work(&self) {
        let mut workers = self.worker_inboxes();
        workers.retain(|inbox| !self.lasting_services.lock().contains(&inbox.id));

        // Close all workers before waiting for any, so that none takes new jobs meanwhile.
        self.close_workers(&workers);

        for inbox in &workers {
            inbox.wait_until_jobs_are_settled().await;
        }

        // A sending node that is gone never confirms. The others confirm immediately or when they reconnect.
        let confirmed = join_all(workers.iter().map(|inbox| inbox.wait_until_work_is_over()));
        let _unconfirmed = timeout(self.shared.config.times.silence, confirmed).await;
    }

    /// Ends the handlers that outlast a shutdown. The jobs of queues get their outcomes now, so that the final calls can
    /// report them. A leader that learned only of the end of this process would take their workers for lost.
    pub(super) fn give_up_jobs(&self) {
        self.jobs_given_up.cancel();
        for inbox in self.worker_inboxes() {
            inbox.with(|core| core.give_up_fenced_jobs());
        }
    }

    /// Returns the inboxes of all workers. A server is a worker too, whose jobs are requests.
    fn worker_inboxes(&self) -> Vec<Arc<Inbox>> {
        let mut inboxes = self.inboxes();
        inboxes.retain(|inbox| inbox.with(|core| core.is_worker()));
        inboxes
    }

    /// Closes workers, requests their removal from the membership view, and tells the running jobs. `workers` must
    /// include all those of the application.
    fn close_workers(&self, workers: &[Arc<Inbox>]) {
        for inbox in workers {
            inbox.return_jobs();
            self.registered.lock().remove(&inbox.id);
            self.request_unregister(inbox);
        }

        // This comes last, so that a job which is handed back at once finds no open worker on this node.
        self.workers_stopping.cancel();
    }

    /// Whether [`Node::stop_workers`] was called, and applies to the worker of this inbox.
    fn has_stopped_worker(&self, inbox: &Inbox) -> bool {
        self.are_workers_stopped.load(Relaxed) && !inbox.namespace.is_service()
    }
}

/// Returns an error if the channel is already open on this node with a different policy for failed messages.
fn check_policy(
    router: &Router,
    rules: &AttemptRules,
    dead_letters: Option<&Namespace>,
) -> Result<(), OpenError> {
    if router.policy.get().is_some_and(|policy| !policy.is(rules, dead_letters)) {
        return Err(OpenError::Conflict { channel: router.namespace.clone() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::two;

    /// As if several threads had found the router without a policy at the same time.
    #[tokio::test(start_paused = true)]
    async fn senders_that_are_opened_at_once_conflict_only_if_their_policies_differ() {
        let (_network, a, _b) = two().await;
        let router = a.inner().acquire_router(Namespace::new("jobs").unwrap()).unwrap();
        let install = |attempts| {
            let rules = AttemptRules { attempts: Some(attempts), backoff: None };
            a.inner().install_policy(&router, Policy { rules, dead_letters: None })
        };

        install(2).unwrap();
        install(2).unwrap();
        assert!(matches!(install(3), Err(OpenError::Conflict { .. })));
    }
}
