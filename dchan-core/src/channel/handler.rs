//! Runs a handler for each job of a worker, and settles the job by the handler's result.

use std::{
    any::Any, fmt::Display, future::pending, panic::AssertUnwindSafe, pin::pin, time::Duration,
};

use futures::{FutureExt, future::maybe_done};
use serde::de::DeserializeOwned;
use tokio::{
    task::JoinSet,
    time::{Sleep, sleep},
};
use tracing::Instrument;

use super::{FailureKind, Job, RecvError, Worker, losing_senders};
use crate::{base::environment, spans::handling_job};

/// Why a handler has not returned `Ok`.
enum Unfinished {
    /// It has failed for this reason.
    Failed(FailureKind, String),
    /// It was still running when the shutdown of its node stopped waiting.
    NodeStopped,
}

impl<T: DeserializeOwned + Send + 'static> Worker<T> {
    /// Runs up to `at_once` handlers, each in a task and for at most the time `limit`. Returns once the worker is
    /// closed and all handlers have ended.
    pub(crate) async fn run<F, Fut, E>(
        mut self,
        handler: F,
        at_once: usize,
        limit: Option<Duration>,
    ) -> Result<(), RecvError>
    where
        F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let mut tasks = JoinSet::new();
        let ended = loop {
            tokio::select! {
                biased;
                // A task catches the panics of its handler, so its result says nothing.
                Some(_ended) = tasks.join_next() => {}
                // The worker's slots do not limit the tasks, because a handler may go on after it has settled its job.
                job = self.recv(), if tasks.len() < at_once => match job {
                    Ok(Some(job)) => {
                        // The future is large, and spawning would copy it several times.
                        let attempt = Box::pin(run_attempt(job, handler.clone(), limit));
                        tasks.spawn(environment::task(attempt));
                    }
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                },
            }
        };

        // Dropping the set would abort the handlers that are still running.
        while tasks.join_next().await.is_some() {}
        ended
    }
}

/// Runs the handler for one job, and settles the job by the result. The job keeps its slot until the handler has
/// dropped it.
async fn run_attempt<T, Fut, E>(
    mut job: Job<T>,
    handler: impl FnOnce(Job<T>) -> Fut,
    limit: Option<Duration>,
) where
    T: Send + 'static,
    Fut: Future<Output = Result<(), E>>,
    E: Display,
{
    let deadline = limit.map(|limit| (limit, sleep(limit)));
    let cancelled = job.cancelled();
    let worker = job.worker().clone();
    let span = handling_job(job.span(), &worker.inbox.namespace, job.id(), job.attempt());

    // The handler owns the job. If the handler drops it, the job comes back through this channel. If the handler
    // settles it, the channel closes with an error instead.
    let mut returned = pin!(maybe_done(job.return_when_dropped()));

    let interrupted = async {
        let why = tokio::select! {
            biased;
            () = cancelled => Unfinished::Failed(FailureKind::Error, "it was cancelled".into()),
            () = worker.node.jobs_given_up().cancelled() => Unfinished::NodeStopped,
        };

        // What a handler does after it has settled its job is not part of the job, and so is not interrupted.
        let is_released = returned.as_mut().now_or_never().is_some();
        let is_settled =
            is_released && returned.as_mut().output_mut().is_some_and(|job| job.is_err());
        if is_settled {
            pending::<()>().await;
        }
        why
    };
    let handling = async move {
        handler(job)
            .await
            .map_err(|error| Unfinished::Failed(FailureKind::Error, format!("{error:#}")))
    };

    let result = tokio::select! {
        biased;
        why = interrupted => Err(why),
        result = AssertUnwindSafe(handling).catch_unwind().instrument(span) => {
            result.unwrap_or_else(|panic| Err(Unfinished::Failed(FailureKind::Panic, describe_panic(&*panic))))
        }
        limit = elapsed(deadline) => {
            Err(Unfinished::Failed(FailureKind::TimeLimit, format!("it took longer than {limit:?}")))
        }
    };

    // The handler's future is dropped by now. The job has come back with that, unless the handler has passed it on, for
    // example to another task.
    returned.as_mut().await;
    match (returned.take_output(), result) {
        (Some(Ok(job)), Ok(())) => drop(job.done()),
        (Some(Ok(job)), Err(Unfinished::Failed(FailureKind::Panic, reason))) => {
            // The message of a job from this process has outlived the unwinding, and ends here after its last attempt.
            losing_senders(|| job.fail_as(FailureKind::Panic, &reason));
        }
        (Some(Ok(job)), Err(Unfinished::Failed(kind, reason))) => job.fail_as(kind, &reason),
        (Some(Ok(job)), Err(Unfinished::NodeStopped)) => Job::abort_for_shutdown(job),
        // The handler has settled the job itself.
        _ => {}
    }
}

/// Waits until the time limit has passed, and returns that limit. Without a limit, waits forever.
async fn elapsed(deadline: Option<(Duration, Sleep)>) -> Duration {
    let Some((limit, timer)) = deadline else {
        return pending().await;
    };
    timer.await;
    limit
}

/// Returns the reason of a failure that is caused by this panic.
pub fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    match text.or_else(|| panic.downcast_ref::<&str>().copied()) {
        Some(text) => format!("its handler panicked: {text}"),
        None => "its handler panicked".into(),
    }
}
