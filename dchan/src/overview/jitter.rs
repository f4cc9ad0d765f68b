//! Detects a connection whose heartbeats are often late, although it never fails for long enough to be closed.

use std::time::Duration;

use dchan_core::Histogram;
use tokio::time::Instant;

use super::series::Counter;

/// A round trip is late if it takes longer than this.
const LATE: Duration = Duration::from_millis(250);
/// Only round trips within about this time count.
const WINDOW: Duration = Duration::from_secs(15);
/// Fewer late round trips than this can stem from a single pause.
const MIN_LATE: u64 = 5;

/// The recent round trips of one connection.
pub(super) struct Jitter {
    all: Counter,
    late: Counter,
}

impl Jitter {
    pub(super) fn new(since: Instant) -> Self {
        Self { all: Counter::new(since), late: Counter::new(since) }
    }

    pub(super) fn record(&mut self, now: Instant, round_trips: &Histogram) {
        let first_late_bucket = Histogram::BOUNDS.partition_point(|bound| *bound <= LATE);
        self.all.record(now, round_trips.count());
        self.late.record(now, round_trips.counts[first_late_bucket..].iter().sum());
    }

    /// Whether a fifth of the recent round trips were late, on a path whose `fastest` round trip is far from that.
    pub(super) fn is_high(&self, fastest: Option<Duration>) -> bool {
        let all = self.all.growth(WINDOW);
        let late = self.late.growth(WINDOW);

        // Between nodes that are far apart, long round trips are normal.
        let is_short_path = fastest.is_some_and(|fastest| fastest < LATE / 4);
        is_short_path && late >= MIN_LATE && late * 5 >= all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_round_trips_count_while_they_are_recent_and_frequent() {
        let (start, fast) = (Instant::now(), Some(Duration::from_millis(1)));
        let (mut jitter, mut seen) = (Jitter::new(start), Histogram::default());
        let mut after = |seconds, on_time, late, fastest| {
            seen.counts[0] += on_time;
            seen.counts[Histogram::BOUNDS.len()] += late;
            jitter.record(start + Duration::from_secs(seconds), &seen);
            jitter.is_high(fastest)
        };
        assert!(!after(10, 4, 4, fast), "a single pause");
        assert!(after(20, 20, 20, fast));
        assert!(!after(20, 0, 0, Some(LATE)), "the nodes are far apart");
        assert!(!after(40, 80, 5, fast));
    }
}
