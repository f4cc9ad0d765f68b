//! Measures acknowledgement aggregation: how much data the peer acknowledges at once.
//!
//! On a lossy path, data that has arrived behind a gap counts as in flight until the gap is filled, which takes at
//! least another round trip (head-of-line blocking). In the round-trip times this looks like a queue. But data leaves a
//! queue at a steady rate, whereas data that waited behind a gap is acknowledged in a burst. BBR measures the same
//! quantity as `extra_acked` (draft-cardwell-iccrg-bbr-congestion-control).

use std::time::Duration;

use super::bytes_in;

/// A burst is remembered for at least this many rounds, and for fewer than twice as many.
const HISTORY_ROUNDS: u32 = 5;

/// A windowed maximum of the burst size over the last rounds.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    /// By how many bytes the confirmations are ahead of the path's rate.
    ahead: u64,
    confirmed_at: Duration,
    /// Of the current period of [`HISTORY_ROUNDS`], and of the one before it.
    largest: [u64; 2],
    rounds: u32,
}

impl Bursts {
    /// In bytes.
    pub(super) fn largest(&self) -> u64 {
        self.largest[0].max(self.largest[1])
    }

    /// Records that the peer has confirmed `bytes` that were late. `rate`: the measured rate, in bytes per second.
    pub(super) fn on_late(&mut self, bytes: u64, rate: u64, now: Duration) {
        let since = now.saturating_sub(std::mem::replace(&mut self.confirmed_at, now));
        // A little more than the rate, or a small error of it would add up to a burst.
        let expected = bytes_in(since + since / 8, rate);
        self.ahead = self.ahead.saturating_sub(expected).saturating_add(bytes);
        self.largest[0] = self.largest[0].max(self.ahead);
    }

    /// Records the end of a round.
    pub(super) fn on_round(&mut self) {
        self.rounds = (self.rounds + 1) % HISTORY_ROUNDS;
        if self.rounds == 0 {
            self.largest = [0, self.largest[0]];
        }
    }
}
