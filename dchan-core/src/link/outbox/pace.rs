//! Recognises a connection whose messages come one by one, so that deferring them would batch nothing.

use std::time::Duration;

use tokio::time::Instant;

/// Messages that are this far apart belong to different bursts. It is far longer than a write takes.
const MIN_PAUSE: Duration = Duration::from_micros(500);

/// When messages were last sent. Times count from the start of the connection.
#[derive(Debug, Default)]
pub(super) struct Pace {
    last_sent: Duration,
    /// The last batch had a single message, and followed a pause.
    was_single: bool,
}

impl Pace {
    /// Records a batch in which so many messages end.
    pub(super) fn on_sent(&mut self, messages: u64, now: Duration) {
        if messages > 0 {
            self.was_single = messages == 1 && now >= self.last_sent + MIN_PAUSE;
            self.last_sent = now;
        }
    }

    /// Whether the last message had a pause before it and after it. The connection has started at `began`.
    pub(super) fn is_sparse(&self, began: Instant) -> bool {
        self.was_single && began.elapsed() >= self.last_sent + MIN_PAUSE
    }

    /// Has the messages up to the next batch count as a burst.
    pub(super) fn expect_more(&mut self) {
        self.was_single = false;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_single_messages_with_pauses_are_sparse() {
        let began = Instant::now();
        let mut pace = Pace::default();
        advance(2 * MIN_PAUSE).await;

        for (batches, is_sparse) in
            [(&[1][..], true), (&[1, 1], false), (&[2], false), (&[1, 0], true)]
        {
            for &messages in batches {
                pace.on_sent(messages, began.elapsed());
            }
            assert!(!pace.is_sparse(began), "a burst may go on after {batches:?}");
            advance(2 * MIN_PAUSE).await;
            assert_eq!(pace.is_sparse(began), is_sparse, "{batches:?}");
        }
    }
}
