//! Decides for how long a source batches the changes of the view (a token bucket).
//!
//! Each batch costs one update for each watcher, however few changes it has. While hundreds of nodes start, the view
//! changes all the time, and these updates would take the processor from the nodes that want to join. So occasional
//! changes are pushed after a short delay, and a long series of them at a limited rate.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest delay of a batch: a base delay, plus a delay for each watcher.
const BASE_DELAY: Duration = Duration::from_millis(3);
const DELAY_PER_WATCHER: Duration = Duration::from_micros(200);

/// In the long run, a source sends one update in this time.
const UPDATE_INTERVAL: Duration = Duration::from_millis(4);
/// After a quiet time, the updates can get so far ahead of that rate.
const BURST: Duration = Duration::from_secs(2);
/// The rate allows at least one batch in this time, because a broadcast waits only 2 s for a view that it has heard of.
const MAX_BATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Pacer {
    /// When all updates so far would have been sent at the limited rate.
    busy_until: Instant,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { busy_until: now }
    }

    /// Counts a batch whose first change arrives now, and returns how long it must wait.
    pub(super) fn begin_batch(&mut self, watchers: usize, now: Instant) -> Duration {
        let ahead = self.busy_until.saturating_duration_since(now);
        self.busy_until = now + ahead + batch_interval(watchers);

        let beyond_burst = ahead.saturating_sub(BURST);
        beyond_burst.max(min_batch_delay(watchers))
    }
}

/// Returns the longest time for which a source with so many watchers batches changes.
pub(super) fn max_batch_delay(watchers: usize) -> Duration {
    batch_interval(watchers).max(min_batch_delay(watchers))
}

fn min_batch_delay(watchers: usize) -> Duration {
    BASE_DELAY + DELAY_PER_WATCHER * watchers as u32
}

/// Returns the time between two batches at the limited rate.
fn batch_interval(watchers: usize) -> Duration {
    MAX_BATCH_INTERVAL.min(UPDATE_INTERVAL * watchers as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_changes_are_sent_at_the_limited_rate_and_a_later_one_soon() {
        for (watchers, expected_millis) in [(2, 8), (50, 200), (500, 1000), (2000, 1000)] {
            let mut now = Instant::now();
            let mut pacer = Pacer::new(now);
            let shortest = pacer.begin_batch(watchers, now);

            let mut delay = shortest;
            for _ in 0..1000 {
                now += delay;
                delay = pacer.begin_batch(watchers, now);
                assert!(delay <= max_batch_delay(watchers), "{delay:?} for {watchers}");
            }
            assert_eq!(delay.as_millis(), expected_millis);

            now += 2 * delay;
            assert_eq!(pacer.begin_batch(watchers, now), shortest);
        }
    }
}
