//! The async runtime for openraft, with seeded randomness so that tests are reproducible.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use dchan_core::{Sleep, Timers, internal::environment};
use futures::{
    FutureExt, TryFutureExt,
    future::{BoxFuture, Either, MapErr},
};
use openraft_rt::{AsyncRuntime, Instant, OptionalSend, deterministic_rng::DeterministicRng};
use openraft_rt_tokio::{
    TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch,
};
use tokio::time::{Timeout, error::Elapsed};

use super::QuietLog;

tokio::task_local! {
    static TIMERS: Timers;
}

/// The runtime of openraft: tokio with seeded random numbers, and with the timers of the node. Its functions may only
/// be called within [`scope`].
pub(crate) type Runtime = DeterministicRng<Tokio>;

/// Runs a future that calls openraft. The tasks that openraft spawns there inherit the timers, and a seed of their own.
pub(crate) fn scope<F: Future>(
    seed: u64,
    timers: Timers,
    calls_raft: F,
) -> impl Future<Output = F::Output> {
    TIMERS.scope(timers, Runtime::scope(seed, calls_raft))
}

/// Tokio, with the timers of the node for sleeps, and for the deadlines of heartbeats and elections. Timeouts stay
/// with tokio, as they are rarely reached.
#[derive(Debug)]
pub(crate) struct Tokio(TokioRuntime);

impl AsyncRuntime for Tokio {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        Either<MapErr<Timeout<T>, fn(Elapsed) -> TimedOut>, Deadline<T>>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Boxed, so that the code of a task is compiled once for each type of output, and not for each future.
        let future: BoxFuture<'static, T::Output> = Box::pin(future);

        // A new task inherits neither the subscriber nor the task-local timers by itself.
        let quiet = QuietLog::inherited().around(future);
        let with_timers = TIMERS.scope(TIMERS.get(), quiet);
        TokioRuntime::spawn(environment::task(with_timers))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TIMERS.with(|timers| timers.sleep(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Self::sleep(deadline.saturating_duration_since(TokioInstant::now()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        let convert: fn(Elapsed) -> TimedOut = |_| TimedOut;
        Either::Left(TokioRuntime::timeout(duration, future).map_err(convert))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Either::Right(Deadline { future: Box::pin(future), sleep: Self::sleep_until(deadline) })
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    /// Only openraft's tests call this. Sleeps in `future` need [`TIMERS`], which a node sets for its own tasks.
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(TIMERS.scope(Timers::default(), future))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the deadline has passed")]
pub(crate) struct TimedOut;

/// A future that fails if a sleep ends first.
pub(crate) struct Deadline<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Deadline<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.sleep.poll_unpin(cx).map(|()| Err(TimedOut)),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;

    use super::*;

    #[test]
    fn the_runtime_passes_the_suite_of_openraft() {
        Suite::<Tokio>::test_all();
    }
}
