//! The time limit for each item of a stream, which counts only while the caller waits (rule `stream-times`).

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt;
use tokio::time::{Instant, Sleep, sleep};

/// About 34 years. Longer durations would overflow an `Instant`.
const MAX_WITHIN: Duration = Duration::from_secs(1 << 30);

/// Measures the wait for the next item of a request.
pub(super) struct ItemTimer {
    pub(super) within: Duration,
    /// The request whose item is awaited. A retry begins with the whole time.
    request: u64,
    /// How much of the time earlier waits for the same item have used.
    waited: Duration,
    /// The start of the present wait.
    since: Option<Instant>,
    /// It is reused, because postponing a timer is much cheaper than creating one.
    timer: Option<Pin<Box<Sleep>>>,
}

impl ItemTimer {
    pub(super) fn new(within: Duration) -> Self {
        Self {
            within: within.min(MAX_WITHIN),
            request: 0,
            waited: Duration::ZERO,
            since: None,
            timer: None,
        }
    }

    /// Counts the time as a wait for an item of `request`. Must be called in a runtime.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>, request: u64) -> Poll<()> {
        if self.request != request {
            self.request = request;
            self.reset();
        }

        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(self.within)));
        if self.since.is_none() {
            let now = Instant::now();
            self.since = Some(now);
            timer.as_mut().reset(now + self.within.saturating_sub(self.waited));
        }
        timer.poll_unpin(cx)
    }

    /// Stops counting until the next poll, because the caller does something else.
    #[inline]
    pub(super) fn pause(&mut self) {
        if let Some(since) = self.since.take() {
            self.waited += since.elapsed();
        }
    }

    /// Gives the next item the whole time.
    pub(super) fn reset(&mut self) {
        self.waited = Duration::ZERO;
        self.since = None;
    }
}
