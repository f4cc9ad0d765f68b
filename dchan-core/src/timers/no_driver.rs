//! A stub driver for systems without `timerfd`. All sleeps fall back to tokio's timers.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct TimerDriver;

#[derive(Debug)]
pub(super) struct SleepEntry {
    deadline: Instant,
}

impl TimerDriver {
    /// Does nothing, and exists only because the driver for `timerfd` has this function.
    pub(super) fn start() -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self))
    }
}

impl SleepEntry {
    pub(super) fn new(_driver: Arc<TimerDriver>, deadline: Instant) -> Self {
        Self { deadline }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Always fails, so that [`Sleep`](super::Sleep) uses a timer of tokio.
    pub(super) fn poll(&mut self, _cx: &Context<'_>) -> io::Result<Poll<()>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
