//! Measures acknowledgement aggregation: how much data the peer acknowledges at once.
//!
//! On a lossy path, data that has arrived behind a gap counts as in flight until the gap is filled, which takes at
//! least another round trip (head-of-line blocking). In the round-trip times this looks like a queue. But data leaves a
//! queue at a steady rate, whereas data that waited behind a gap is acknowledged in a burst. BBR measures the same
//! quantity as `extra_acked` (draft-cardwell-iccrg-bbr-congestion-control).
//!
//! Data is *late* if its round trip was more than 1.5 times the minimum. A *round* lasts about one round trip.

use std::time::Duration;

use super::bytes_in;

/// A burst is remembered for at least this many rounds, and for fewer than twice as many.
const HISTORY_ROUNDS: u32 = 5;

/// A windowed maximum of the burst size over the last rounds.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    /// The size of the current burst: by how many bytes the acknowledgements are ahead of the path's rate.
    current: u64,
    /// When late data was last acknowledged.
    acknowledged_at: Duration,
    /// The largest burst in the current period of [`HISTORY_ROUNDS`].
    largest_of_period: u64,
    /// The largest burst in the period before the current one.
    largest_of_previous: u64,
    /// The number of rounds that have ended in the current period.
    rounds: u32,
}

impl Bursts {
    /// The size of the largest recent burst, in bytes.
    pub(super) fn largest(&self) -> u64 {
        self.largest_of_period.max(self.largest_of_previous)
    }

    /// Records that the peer has acknowledged `bytes` that were late. `rate` is the measured rate, in bytes per second.
    pub(super) fn on_late(&mut self, bytes: u64, rate: u64, now: Duration) {
        let elapsed = now.saturating_sub(self.acknowledged_at);
        self.acknowledged_at = now;

        // An eighth more than the rate is expected. Otherwise a small error in the rate would add up to a burst.
        let expected = bytes_in(elapsed + elapsed / 8, rate);
        self.current = self.current.saturating_sub(expected).saturating_add(bytes);
        self.largest_of_period = self.largest_of_period.max(self.current);
    }

    /// Records the end of a round.
    pub(super) fn on_round(&mut self) {
        self.rounds = (self.rounds + 1) % HISTORY_ROUNDS;
        if self.rounds == 0 {
            self.largest_of_previous = self.largest_of_period;
            self.largest_of_period = 0;
        }
    }
}
