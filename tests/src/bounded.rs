//! Waiting for what must happen, and not for ever.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use dchan_test_support::Wait;
use tokio::{task::yield_now, time::sleep};

use crate::failure::{Failure, Outcome};

/// What the contract calls bounded time: what must happen in it depends on no further event.
pub(crate) const BOUNDED_TIME: Duration = Duration::from_secs(30);

/// Waits for what must happen in bounded time.
#[track_caller]
pub(crate) fn bounded<T>(
    what: &str,
    future: impl Future<Output = T>,
) -> impl Future<Output = Outcome<T>> {
    let waiting = Wait::at_most(BOUNDED_TIME).try_soon(what, future);
    async { waiting.await.map_err(Failure) }
}

/// Waits until a condition holds.
#[track_caller]
pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) -> impl Future<Output = Outcome> {
    let waiting = Wait::at_most(BOUNDED_TIME).try_until(what, holds);
    async { waiting.await.map_err(Failure) }
}

/// Polls a future a few times, with other tasks running between, then drops it.
pub(crate) async fn some_polls<T>(future: impl Future<Output = T>, polls: usize) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        let polled = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await;
        if let Poll::Ready(done) = polled {
            return Some(done);
        }
        yield_now().await;
    }
    if fastrand::u8(..64) == 0 {
        // Time passes, paused or not: else whoever waits in vain would never reach its deadline.
        sleep(Duration::from_millis(1)).await;
    }
    None
}
