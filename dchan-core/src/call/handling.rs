//! Handles one request at a server, from the call of its handler to the answer.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures::FutureExt;
use serde::Serialize;
use tokio::{task::coop::unconstrained, time::Instant};

use super::{Calls, envelope::Status, running::CallKey};
use crate::{Boot, channel::losing_senders, metrics::CallTimes};

/// A handler that runs for longer than this before its first await is CPU-bound, and should not delay other calls.
const MAX_INLINE_TIME: Duration = Duration::from_micros(20);
/// The number of consecutive slow handlers after which handlers are spawned. One is not enough, because the operating
/// system may have preempted it.
const SLOW_HANDLERS_BEFORE_SPAWN: u32 = 2;
/// Handlers are spawned for this multiple of the last slow handler's duration, so that slow handlers delay other calls
/// for only a hundredth of the time.
const SPAWN_PERIOD_FACTOR: u32 = 100;

/// Decides whether a server polls its handlers inline, in the task that receives requests, or spawns a task for each.
///
/// Most handlers complete immediately or wait for something, and spawning a task would cost more than they do.
/// CPU-bound handlers need their own tasks to run in parallel.
#[derive(Debug)]
pub(super) struct SpawnPolicy {
    began: Instant,
    /// The number of consecutive handlers that took longer than [`MAX_INLINE_TIME`].
    slow_in_row: AtomicU32,
    /// The time until which handlers are spawned, in microseconds since `began`. 0 if they have never been spawned.
    spawn_until: AtomicU64,
}

impl SpawnPolicy {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            slow_in_row: AtomicU32::new(0),
            spawn_until: AtomicU64::new(0),
        }
    }

    /// Returns whether each handler currently gets its own task, because recent handlers were CPU-bound.
    pub(super) fn should_spawn(&self, now: Instant) -> bool {
        let until = self.spawn_until.load(Ordering::Relaxed);
        until > 0 && u128::from(until) > (now - self.began).as_micros()
    }

    /// Records how long a handler ran before its first await. After several consecutive slow handlers, handlers are
    /// spawned for a while.
    fn record(&self, took: Duration) {
        if took <= MAX_INLINE_TIME {
            // Read first: a store would take the cache line from the other threads.
            if self.slow_in_row.load(Ordering::Relaxed) > 0 {
                self.slow_in_row.store(0, Ordering::Relaxed);
            }
            return;
        }

        let slow_in_row = self.slow_in_row.fetch_add(1, Ordering::Relaxed) + 1;
        if slow_in_row >= SLOW_HANDLERS_BEFORE_SPAWN {
            let until = (self.began.elapsed() + took * SPAWN_PERIOD_FACTOR).as_micros();
            self.spawn_until.store(until.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }
}

/// The server-side state of one call.
pub(super) struct Handling {
    pub(super) calls: Arc<Calls>,
    pub(super) call: CallKey,
    /// The process that waits for the answer.
    pub(super) caller: Boot,
    pub(super) began: Instant,
    /// `None` if the handler runs to completion, or is that of a stream.
    pub(super) deadline: Option<Instant>,
    /// Whether the handler goes on when its caller is lost.
    pub(super) to_completion: bool,
    /// The policy that learns how long the first poll took. `None` if that poll is not in the server's task.
    pub(super) spawn_policy: Option<Arc<SpawnPolicy>>,
    pub(super) times: Arc<CallTimes>,
}

impl Handling {
    /// Runs a handler until it has an answer. Returns `None` if the caller no longer waits.
    pub(super) async fn run<T: Serialize + Send + 'static>(
        self,
        mut handler: impl Future<Output = std::thread::Result<T>> + Unpin,
    ) -> Option<(Status, Option<T>)> {
        let cancelled = pin!(self.wait_until_cancelled());
        let (answer, took) = self.poll_until(&mut handler, cancelled).await?;
        if answer.is_err() {
            losing_senders(|| drop(handler));
        }
        Some(self.handled(answer, took))
    }

    /// Polls a handler until it ends, and returns its output and its duration. Returns `None` once `cancelled` completes.
    pub(super) fn poll_until<F: Future + Unpin>(
        &self,
        handler: &mut F,
        cancelled: impl Future<Output = ()> + Unpin,
    ) -> impl Future<Output = Option<(F::Output, Duration)>> {
        // A handler that uses up the task's tokio budget in each poll must not hide its cancellation.
        let mut cancelled = unconstrained(cancelled);
        let mut spawn_policy = self.spawn_policy.as_deref();

        // Each poll runs the handler only once, so that what follows its first suspension runs in a task of its own.
        poll_fn(move |cx| {
            let polled = handler.poll_unpin(cx);
            let took = self.began.elapsed();
            if let Some(spawn_policy) = spawn_policy.take() {
                spawn_policy.record(took);
            }

            match polled {
                Poll::Ready(answer) => Poll::Ready(Some((answer, took))),
                Poll::Pending if cancelled.poll_unpin(cx).is_ready() => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            }
        })
    }

    /// Waits until the caller cancels the call or is lost, or the deadline passes. Most handlers end before this is
    /// polled, and so need neither a timer nor an entry in the table.
    pub(super) async fn wait_until_cancelled(&self) {
        let watched_caller = if self.to_completion { None } else { Some(self.caller) };
        let Some(mut running) = self.calls.running.begin(self.call, watched_caller) else {
            return;
        };

        // If the caller was lost before the registration, the task that watches callers has missed this handler.
        let peers = &self.calls.peers;
        let (caller_node, _) = self.call;
        if watched_caller.is_some_and(|process| peers.has_lost(caller_node, process)) {
            return;
        }

        let timers = &peers.shared.timers;
        let timed_out = async {
            match self.deadline {
                Some(deadline) => timers.sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = &mut running.cancelled => {}
            () = timed_out => self.times.add_failed(),
        }
    }

    /// Counts a call whose handler has ended, and returns the response for its caller.
    fn handled<T>(&self, answer: std::thread::Result<T>, took: Duration) -> (Status, Option<T>) {
        match answer {
            Ok(answer) => {
                self.times.add_answered(took);
                (Status::Answered, Some(answer))
            }
            Err(_panic) => self.panicked(),
        }
    }

    /// Counts a call whose handler panicked, and returns the response for its caller.
    pub(super) fn panicked<T>(&self) -> (Status, Option<T>) {
        self.times.add_failed();
        (Status::Panicked, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handlers_that_compute_run_apart_for_a_while() {
        let pace = SpawnPolicy::new();
        let runs_apart = || pace.should_spawn(Instant::now());
        let long = Duration::from_millis(1);
        for _ in 0..5 {
            pace.record(long);
            assert!(!runs_apart(), "it may have been interrupted");
            pace.record(MAX_INLINE_TIME);
        }
        pace.record(long);
        pace.record(long);
        assert!(runs_apart());
        tokio::time::advance(long * (SPAWN_PERIOD_FACTOR - 1)).await;
        assert!(runs_apart());
        tokio::time::advance(long * 2).await;
        assert!(!runs_apart());
        pace.record(long);
        assert!(runs_apart(), "it is known to compute");
    }
}
