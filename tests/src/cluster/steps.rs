//! Tests cancel safety by dropping a future at any await point.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
    time::Duration,
};

use tokio::time::timeout;

/// The result of polling a future a limited number of times.
#[derive(Debug, PartialEq, Eq)]
pub enum Steps<T> {
    /// The future completed.
    Ready(T),
    /// The future was dropped while it was pending.
    Dropped,
}

impl<T> Steps<T> {
    /// Returns the future's output, or `None` if it was dropped.
    pub fn ready(self) -> Option<T> {
        match self {
            Self::Ready(value) => Some(value),
            Self::Dropped => None,
        }
    }
}

/// Polls a future up to `polls` times, each time it is woken, and then drops it. Other tasks keep running. The future
/// is also dropped if it is not woken for a while.
pub async fn after_polls<F: Future>(polls: usize, future: F) -> Steps<F::Output> {
    let quiet = Duration::from_millis(20);
    timeout(quiet, just_polls(polls, future)).await.unwrap_or(Steps::Dropped)
}

/// Polls a future up to `polls` times, each time it is woken, and then drops it. There is no timeout, so use this only
/// for futures that complete. To drop a future at each of its await points, increase `polls` from 0 until it completes.
pub async fn just_polls<F: Future>(polls: usize, future: F) -> Steps<F::Output> {
    stop_after(polls, false, future).await
}

/// `woken`: it is dropped when it should be polled once more, not when it begins to wait.
async fn stop_after<F: Future>(polls: usize, woken: bool, future: F) -> Steps<F::Output> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(|cx| {
        if left == 0 {
            return Poll::Ready(Steps::Dropped);
        }
        left -= 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Steps::Ready(value)),
            Poll::Pending if left == 0 && !woken => Poll::Ready(Steps::Dropped),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Drops futures at seeded random points: after some polls, on the wake-up after some polls, or after a timeout.
#[derive(Clone, Debug)]
pub struct Impatience {
    chance: fastrand::Rng,
    longest: Duration,
    dropped: u64,
}

impl Impatience {
    /// Creates the value from a seed. It never waits longer than `longest` for a future.
    pub fn new(seed: u64, longest: Duration) -> Self {
        Self { chance: fastrand::Rng::with_seed(seed), longest, dropped: 0 }
    }

    /// Returns the number of pending futures dropped since the last call. Futures that were never polled do not count.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Returns the random number generator, for other random choices.
    pub fn chance(&mut self) -> &mut fastrand::Rng {
        &mut self.chance
    }

    /// Runs a future for a few polls, or for a few milliseconds.
    pub async fn run<F: Future>(&mut self, future: F) -> Steps<F::Output> {
        // Most futures have few await points, and some have many.
        let polls = match self.chance.u32(..8) {
            0 => usize::MAX,
            1 => self.chance.usize(..40),
            _ => self.chance.usize(..5),
        };
        let time = self.longest.mul_f64(self.chance.f64());
        let (mut future, mut waited) = (pin!(future), false);
        let watched = poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            waited |= polled.is_pending();
            polled
        });
        let stopped = stop_after(polls, self.chance.bool(), watched);
        let steps = timeout(time, stopped).await.unwrap_or(Steps::Dropped);
        self.dropped += u64::from(waited && matches!(steps, Steps::Dropped));
        steps
    }
}
