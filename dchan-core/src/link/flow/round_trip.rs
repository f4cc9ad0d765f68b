//! Estimates the minimum round-trip time of a path, and detects queuing on it. Like BBR's ProbeRTT phase, it drains the
//! queue to refresh an outdated estimate.
//!
//! A *sample* is one measured round trip, and *confirms* the minimum if it is about as short. If none has done so for
//! long, either the path has become longer or this node's own data queues on it. To tell which, the window of bytes in
//! flight is reduced for a while, which *drains* such a queue.
//!
//! A *round* lasts until data that was sent in it is acknowledged. The *bandwidth-delay product* is the rate times the
//! minimum: what the path holds without a queue. All times count from the start of the connection.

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
    min_rtt: Option<Duration>,
    /// When a sample last confirmed `min_rtt`, by being about as short.
    confirmed_at: Duration,
    /// The rate at `confirmed_at`, in bytes per second.
    confirmed_rate: u64,
    /// When the rate was last at least half of `confirmed_rate`.
    rate_held_at: Duration,
    /// The window is reduced to drain the queue.
    is_draining: bool,
    /// When draining ends, if no sample has confirmed `min_rtt` by then.
    drains_until: Duration,
    /// Data that was sent before this time met a drained queue, so its round trip says nothing about the window.
    refilled_at: Duration,
    /// The samples from which `min_rtt` is taken at the end of draining, by periods of time.
    recent: Minima,
    /// When the current period of `recent` began.
    period_began: Duration,
    /// The samples of data, by rounds. They show whether the window causes a queue.
    rounds: Minima,
}

/// How much data may be in flight, in relation to what the path holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gain {
    /// The multiple of the bandwidth-delay product.
    pub(super) factor: f64,
    /// The number of frames in addition.
    pub(super) extra_frames: u64,
}

/// The shortest round trips of two successive intervals. An interval without a sample has `None`.
#[derive(Debug, Default)]
struct Minima {
    current: Option<Duration>,
    previous: Option<Duration>,
}

impl RoundTrip {
    /// Returns the minimum recent round-trip time, which estimates the delay of the path without a queue. Returns
    /// `None` before the first sample.
    pub(super) fn min_rtt(&self) -> Option<Duration> {
        self.min_rtt
    }

    /// Chooses the gain by the queue that the last complete round has met. `frame_time` is how long it takes to send
    /// one frame.
    pub(super) fn gain(&self, frame_time: Duration) -> Gain {
        if self.is_draining {
            return Gain { factor: 0.5, extra_frames: 1 };
        }

        if let Some(min_rtt) = self.min_rtt
            && let Some(last_round) = self.rounds.previous
        {
            // Without a queue, the path may carry more, so the window doubles.
            if last_round <= min_rtt * 6 / 5 {
                return Gain { factor: 2.0, extra_frames: 1 };
            }
            // On slow paths data mostly waits for the frame before it. One more frame may be needed to use the path
            // fully.
            if last_round <= min_rtt * 11 / 10 + frame_time {
                return Gain { factor: 1.25, extra_frames: 2 };
            }
        }

        // The path has a queue, or may have one. The window limits it to a quarter of the bandwidth-delay product.
        Gain { factor: 1.25, extra_frames: 1 }
    }

    /// Whether the window is reduced to drain the queue.
    pub(super) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Records the round trip of data, for the [gain](Self::gain) and as a [sample](Self::on_sample). `is_new_round`
    /// means that the data was sent after all data of the last round had arrived.
    pub(super) fn on_data(&mut self, took: Duration, is_new_round: bool, rate: u64, now: Duration) {
        if is_new_round {
            self.rounds.next_interval();
        }

        let sent_at = now.saturating_sub(took);
        if !self.is_draining && sent_at >= self.refilled_at {
            self.rounds.add(took);
        }

        self.on_sample(took, rate, now);
    }

    /// Records a round trip, of data or of a heartbeat, which may begin or end draining. `rate` is the measured rate,
    /// in bytes per second.
    pub(super) fn on_sample(&mut self, took: Duration, rate: u64, now: Duration) {
        if now.saturating_sub(self.period_began) > MIN_RTT_EXPIRY / 3 {
            self.period_began = now;
            self.recent.next_interval();
        }
        self.recent.add(took);

        if rate >= self.confirmed_rate / 2 {
            self.rate_held_at = now;
        }

        // A sample that has met only an acceptable queue confirms the minimum, as such a queue need not be drained.
        let min_rtt = *self.min_rtt.get_or_insert(took);
        if took <= min_rtt + min_rtt / 8 + TARGET_QUEUE_DELAY {
            self.min_rtt = Some(min_rtt.min(took));
            self.confirm(rate, now);
        } else if self.is_draining {
            if now >= self.drains_until {
                // The round trips stay long without a queue, so the path itself has become longer.
                self.min_rtt = self.recent.least();
                self.confirm(rate, now);
            }
        } else if self.is_outdated(now) {
            self.begin_draining(took, now);
        }
    }

    /// Whether the path may have changed since a sample last confirmed the minimum.
    fn is_outdated(&self, now: Duration) -> bool {
        now.saturating_sub(self.confirmed_at) > MIN_RTT_EXPIRY
            || now.saturating_sub(self.rate_held_at) > MIN_RTT_EXPIRY_IF_SLOWED
    }

    /// Reduces the window, so that the next samples show the delay of the path without a queue.
    fn begin_draining(&mut self, last_round_trip: Duration, now: Duration) {
        self.is_draining = true;
        self.drains_until = now + (last_round_trip * 2).clamp(MIN_DRAIN_TIME, MAX_DRAIN_TIME);

        // The path may have changed, so the earlier samples say nothing about it.
        self.recent = Minima::default();
        self.period_began = now;
        self.rounds = Minima::default();
    }

    /// Records that the minimum is up to date, which ends draining.
    fn confirm(&mut self, rate: u64, now: Duration) {
        self.confirmed_at = now;
        self.confirmed_rate = rate;
        self.rate_held_at = now;

        if self.is_draining {
            self.is_draining = false;
            // The larger window needs one round trip to fill the path again.
            self.refilled_at = now + self.min_rtt.unwrap_or_default();
        }
    }
}

impl Minima {
    /// Adds a round trip to the current interval.
    fn add(&mut self, took: Duration) {
        self.current = Some(self.current.map_or(took, |least| least.min(took)));
    }

    /// Begins a new interval, and forgets the previous one.
    fn next_interval(&mut self) {
        self.previous = self.current.take();
    }

    /// The shortest round trip of both intervals.
    fn least(&self) -> Option<Duration> {
        [self.current, self.previous].into_iter().flatten().min()
    }
}
