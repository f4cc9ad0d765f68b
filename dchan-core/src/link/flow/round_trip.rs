//! Estimates the minimum round-trip time of a path, and detects queuing on it. Like BBR's ProbeRTT phase, it drains the
//! queue to refresh an outdated estimate.

use std::time::Duration;

use super::TARGET_QUEUE_DELAY;

/// The minimum round-trip time expires if no sample confirms it for this long. Either the path has changed, or this
/// node keeps a standing queue on it.
const MIN_RTT_EXPIRY: Duration = Duration::from_secs(10);
/// Replaces [`MIN_RTT_EXPIRY`] once the rate has halved. On a path whose latency has grown, the window is too small,
/// and following the rate would shrink it further.
const MIN_RTT_EXPIRY_IF_SLOWED: Duration = Duration::from_secs(1);
/// After the minimum has expired, the window is reduced until a sample is short again. If none is, the window stays
/// reduced for twice the last round-trip time, and at least for this long. That covers several heartbeats, as one may
/// be queued behind a frame.
const MIN_DRAIN_TIME: Duration = Duration::from_secs(1);
/// The window is never reduced for longer, even if the clock jumped and a round trip seems to have taken an hour.
const MAX_DRAIN_TIME: Duration = MIN_RTT_EXPIRY;

/// The minimum round-trip time over the last seconds, and the state of draining.
#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    least: Option<Duration>,
    /// When a round trip was last about as short.
    seen: Duration,
    /// The rate at that time, in bytes per second.
    seen_rate: u64,
    /// When the rate was last at least half of that.
    steady: Duration,
    /// The window is reduced to drain the queue.
    draining: bool,
    drains_until: Duration,
    /// Data that was sent before this time met a drained queue, so its round trip says nothing about the window.
    steady_from: Duration,
    recent: Recent,
    /// The shortest round trips of this round and of the previous one.
    rounds: [Option<Duration>; 2],
}

/// The shortest recent round trip.
#[derive(Debug, Default)]
struct Recent {
    began: Duration,
    /// Since `began`, and in the period before it.
    least: [Option<Duration>; 2],
}

impl RoundTrip {
    /// Returns the minimum recent round-trip time, which estimates the delay of the path without a queue. Returns
    /// `None` before the first sample.
    pub(super) fn least(&self) -> Option<Duration> {
        self.least
    }

    /// How much may be in flight: a multiple of the path's capacity, and a number of frames in addition. `frame`: how
    /// long it takes to send one.
    pub(super) fn gain(&self, frame: Duration) -> (f64, u64) {
        let queue_beyond = |most: Duration| self.rounds[1].is_none_or(|round| round > most);
        match self.least {
            _ if self.draining => (0.5, 1),
            Some(least) if !queue_beyond(least * 6 / 5) => (2.0, 1),
            // On slow paths data mostly waits for the frame before it. One more frame may be needed to use the path
            // fully.
            Some(least) if !queue_beyond(least * 11 / 10 + frame) => (1.25, 2),
            _ => (1.25, 1),
        }
    }

    /// Whether the window is reduced to drain the queue.
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    /// Records the round trip of data, and decides by it whether the queue on the path must be drained. `new_round`:
    /// the data was sent after all data of the last round had arrived. `rate`: the measured rate, in bytes per second.
    pub(super) fn on_data(&mut self, took: Duration, new_round: bool, rate: u64, now: Duration) {
        if new_round {
            self.rounds = [None, self.rounds[0]];
        }
        if !self.draining && now.saturating_sub(took) >= self.steady_from {
            self.rounds[0] = min_measured(self.rounds[0], took);
        }
        self.on_sample(took, rate, now);
    }

    /// Records a round trip, of data or of a heartbeat. Decides by it whether the queue on the path must be drained.
    pub(super) fn on_sample(&mut self, took: Duration, rate: u64, now: Duration) {
        self.recent.add(took, now);
        if rate >= self.seen_rate / 2 {
            self.steady = now;
        }
        let least = *self.least.get_or_insert(took);
        // An acceptable queue is no reason to drain it.
        if took <= least + least / 8 + TARGET_QUEUE_DELAY {
            self.least = Some(least.min(took));
            self.on_seen(rate, now);
        } else if self.draining {
            if now >= self.drains_until {
                self.least = self.recent.least();
                self.on_seen(rate, now);
            }
        } else if self.is_outdated(now) {
            self.draining = true;
            // Round trips from before the path has changed say nothing about it.
            self.recent = Recent { began: now, least: [None; 2] };
            self.drains_until = now + (took * 2).clamp(MIN_DRAIN_TIME, MAX_DRAIN_TIME);
            self.rounds = [None; 2];
        }
    }

    /// Whether the path may have changed since a round trip was as short as the shortest one.
    fn is_outdated(&self, now: Duration) -> bool {
        now.saturating_sub(self.seen) > MIN_RTT_EXPIRY
            || now.saturating_sub(self.steady) > MIN_RTT_EXPIRY_IF_SLOWED
    }

    /// Records that the shortest round trip is up to date, which ends draining.
    fn on_seen(&mut self, rate: u64, now: Duration) {
        (self.seen, self.seen_rate, self.steady) = (now, rate, now);
        if std::mem::take(&mut self.draining) {
            self.steady_from = now + self.least.unwrap_or_default();
        }
    }
}

impl Recent {
    /// Records a round trip. Those from long ago are forgotten.
    fn add(&mut self, took: Duration, now: Duration) {
        if now.saturating_sub(self.began) > MIN_RTT_EXPIRY / 3 {
            self.began = now;
            self.least = [None, self.least[0]];
        }
        self.least[0] = min_measured(self.least[0], took);
    }

    /// The shortest round trip of this period and the previous one.
    fn least(&self) -> Option<Duration> {
        self.least.into_iter().flatten().min()
    }
}

/// The shorter of `took` and `least`, which is `None` if nothing was measured yet.
fn min_measured(least: Option<Duration>, took: Duration) -> Option<Duration> {
    Some(least.map_or(took, |least| least.min(took)))
}
