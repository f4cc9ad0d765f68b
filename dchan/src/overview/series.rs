//! Counters and gauges over the last minute and the last hour.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// How many minutes are remembered.
pub(super) const HISTORY_MINUTES: usize = 60;
/// The minimum time between two retained samples.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A rate is measured over at least this time, provided that the counter has existed for that long.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(4);
const MINUTE: Duration = Duration::from_secs(60);

/// Samples of a counter over the last minute, from which its rates follow.
#[derive(Debug)]
pub(super) struct Counter {
    /// The time of each sample and the counter's value then, oldest first. Never empty.
    totals: VecDeque<(Instant, u64)>,
}

impl Counter {
    /// A counter that was 0 at `since`.
    pub(super) fn new(since: Instant) -> Self {
        Self { totals: [(since, 0)].into() }
    }

    /// Records the counter's present value. A value below the previous one means that the counter has restarted at 0.
    pub(super) fn record(&mut self, now: Instant, total: u64) {
        let (last, before) = self.newest();
        if total < before {
            *self = Self::new(last);
        }

        // Every report adds a sample. To bound their number, the newest sample is replaced for as long as the one
        // before it is recent.
        let len = self.totals.len();
        if len > 1 && now.duration_since(self.totals[len - 2].0) < MIN_SAMPLE_INTERVAL {
            self.totals.pop_back();
        }
        self.totals.push_back((now, total));

        // One sample that is at least a minute old stays, as the start of the rate per minute.
        while self.totals.len() > 2 && now.duration_since(self.totals[1].0) >= MINUTE {
            self.totals.pop_front();
        }
    }

    /// The rate of the last seconds.
    pub(super) fn per_second(&self) -> f64 {
        self.rate(MIN_RATE_WINDOW)
    }

    /// The rate of the last minute.
    pub(super) fn per_minute(&self) -> f64 {
        self.rate(MINUTE) * 60.0
    }

    /// How much the counter has grown within about this time.
    pub(super) fn growth(&self, over: Duration) -> u64 {
        self.change(over).0
    }

    fn rate(&self, over: Duration) -> f64 {
        let (growth, seconds) = self.change(over);
        if seconds > 0.0 { growth as f64 / seconds } else { 0.0 }
    }

    /// Returns the growth since an earlier sample, and the age of that sample in seconds. It is the newest sample that
    /// is at least `over` old, or else the oldest sample.
    fn change(&self, over: Duration) -> (u64, f64) {
        let (now, total) = self.newest();
        let old_enough = self.totals.iter().rev().find(|(at, _)| now.duration_since(*at) >= over);
        let (then, before) = old_enough.unwrap_or(&self.totals[0]);
        (total - before, now.duration_since(*then).as_secs_f64())
    }

    fn newest(&self) -> (Instant, u64) {
        self.totals[self.totals.len() - 1]
    }
}

/// A gauge at the end of each minute of the last hour.
#[derive(Debug, Default)]
pub(super) struct Hour(VecDeque<u64>);

impl Hour {
    /// Records the gauge at the end of a minute.
    pub(super) fn end_minute(&mut self, value: u64) {
        if self.0.len() == HISTORY_MINUTES {
            self.0.pop_front();
        }
        self.0.push_back(value);
    }

    /// Returns the values, oldest first, or nothing if all of them are 0.
    pub(super) fn values(&self) -> Vec<u64> {
        if self.0.iter().any(|value| *value > 0) {
            self.0.iter().copied().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns how much a counter that now stands at `total` has grown within the last hour. The recorded values must
    /// be its earlier totals.
    pub(super) fn growth_within_hour(&self, total: u64) -> u64 {
        // A counter with less than an hour of history was 0 an hour ago.
        let before = if self.0.len() == HISTORY_MINUTES { self.0[0] } else { 0 };
        total.saturating_sub(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_last_seconds_and_of_the_last_minute() {
        let start = Instant::now();
        let mut counter = Counter::new(start);
        assert_eq!(counter.per_second(), 0.0);
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        // 10 a second, then 100 a second for half a minute.
        for second in 1..=300u64 {
            let total = second * 10 + second.saturating_sub(270) * 90;
            counter.record(at(second), total);
            assert!(counter.totals.len() < 20);
        }
        assert_eq!(counter.per_second(), 100.0);
        assert!((counter.per_minute() - 3300.0).abs() < 600.0, "{}", counter.per_minute());
        // Looked at once a minute.
        counter.record(at(360), 5700 + 600);
        assert_eq!(counter.per_minute(), 600.0);
        // It began anew.
        counter.record(at(370), 50);
        assert_eq!(counter.per_second(), 5.0);
    }

    #[test]
    fn an_hour_has_sixty_minutes() {
        let mut hour = Hour::default();
        (0..10).for_each(|_| hour.end_minute(0));
        assert!(hour.values().is_empty());
        assert_eq!(hour.growth_within_hour(7), 7);
        (1..=100).for_each(|value| hour.end_minute(value));
        assert_eq!(hour.values(), (41..=100).collect::<Vec<_>>());
        assert_eq!(hour.growth_within_hour(101), 60);
    }
}
