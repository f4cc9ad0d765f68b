//! Statistics of the round-trip times to a peer.

use std::time::Duration;

use serde::Serialize;

/// The round-trip times of heartbeats to a peer, since the first connection to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RoundTrips {
    /// The most recent round-trip time.
    pub last: Option<Duration>,
    /// An exponentially weighted moving average, in which each new sample has a weight of 1/8.
    pub smoothed: Option<Duration>,
    /// The minimum round-trip time.
    pub min: Option<Duration>,
    /// The distribution of all round-trip times.
    pub histogram: Histogram,
}

impl RoundTrips {
    /// Adds the round trip of a heartbeat to all statistics.
    pub(crate) fn record(&mut self, time: Duration) {
        let smoothed = match self.smoothed {
            Some(average) => (average * 7 + time) / 8,
            None => time,
        };
        let min = self.min.unwrap_or(time).min(time);

        self.last = Some(time);
        self.smoothed = Some(smoothed);
        self.min = Some(min);
        self.histogram.record(time);
    }
}

/// A histogram of durations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Histogram {
    /// The number of durations in each bucket of [`BOUNDS`](Self::BOUNDS). The additional last bucket holds the
    /// durations above all bounds.
    pub counts: [u64; Self::BOUNDS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl Histogram {
    /// The inclusive upper bounds of the buckets.
    pub const BOUNDS: [Duration; 14] = [
        Duration::from_micros(100),
        Duration::from_micros(250),
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_micros(2500),
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(25),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(250),
        Duration::from_millis(500),
        Duration::from_secs(1),
        Duration::from_millis(2500),
    ];

    /// Adds a duration to its bucket, and to the sum.
    fn record(&mut self, time: Duration) {
        let bucket = Self::BOUNDS.partition_point(|bound| *bound < time);
        self.counts[bucket] += 1;
        self.sum = self.sum.saturating_add(time);
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: Default::default(), sum: Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_fall_into_the_bucket_that_ends_with_them() {
        let mut histogram = Histogram::default();
        for micros in [0, 100, 101, 2_500_000, 2_500_001] {
            histogram.record(Duration::from_micros(micros));
        }
        assert_eq!((histogram.counts[0], histogram.counts[1]), (2, 1));
        assert_eq!((histogram.counts[13], histogram.counts[14]), (1, 1));
        assert_eq!((histogram.count(), histogram.sum), (5, Duration::from_micros(5_000_202)));
    }

    #[test]
    fn an_outlier_moves_the_average_by_an_eighth() {
        let mut times = RoundTrips::default();
        for millis in [8, 8, 16] {
            times.record(Duration::from_millis(millis));
        }
        assert_eq!(times.last, Some(Duration::from_millis(16)));
        assert_eq!(times.smoothed, Some(Duration::from_millis(9)));
        assert_eq!(times.min, Some(Duration::from_millis(8)));
    }
}
