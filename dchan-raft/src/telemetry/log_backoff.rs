//! Spaces out the log lines of an operation that keeps waiting.

use std::time::Duration;

use dchan_core::Addr;
use tokio::time::Instant;

/// The shortest pause between two lines.
const MIN_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause between two lines.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Rate-limits the log lines of a waiting operation with exponential backoff: the interval doubles from 5 s to 60 s.
#[derive(Debug)]
pub(crate) struct LogBackoff {
    start: Instant,
    /// When the next line is due, counted from `start`.
    next: Duration,
}

impl LogBackoff {
    /// For an operation that begins to wait now. The first line is due after `first`.
    pub(crate) fn new(first: Duration) -> Self {
        Self { start: Instant::now(), next: first }
    }

    /// Logs that `what` waits for a leader among these founders, if a line is due.
    pub(crate) fn log_waiting(&mut self, what: &str, founders: &[Addr]) {
        if let Some(time) = self.due() {
            tracing::warn!(?founders, ?time, "{what} waits for a majority of the founders");
        }
    }

    /// Returns how long the operation has been waiting, if a log line is due. The caller must log it, because this call
    /// schedules the next line.
    pub(crate) fn due(&mut self) -> Option<Duration> {
        let waited = self.start.elapsed();
        if waited < self.next {
            return None;
        }

        // A pause as long as the whole wait so far doubles the interval each time.
        let pause = waited.clamp(MIN_PAUSE, MAX_PAUSE);
        self.next = waited + pause;
        Some(waited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pause_between_lines_grows_to_a_limit() {
        let mut backoff = LogBackoff::new(Duration::from_secs(1));
        let mut logged = Vec::new();
        for second in 0..200 {
            if backoff.due().is_some() {
                logged.push(second);
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(logged, [1, 6, 12, 24, 48, 96, 156]);
    }
}
