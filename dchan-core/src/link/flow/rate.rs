//! Delivery rate estimation, as in draft-cheng-iccrg-delivery-rate-estimation.
//!
//! A sample is the number of bytes delivered between sending a piece of data and its acknowledgement, divided by the
//! longer of the send interval and the acknowledgement interval. Acknowledgements that arrive in bursts therefore do
//! not make a path look faster.

use std::{collections::VecDeque, time::Duration};

/// Frames that are closer than this, in bytes, count as one piece.
const PIECE_BYTES: u64 = 16 * 1024;
/// The number of rounds for which a rate is remembered, so that one disturbed round does not change the estimate.
const HISTORY_ROUNDS: usize = 3;

/// Estimates the delivery rate of a path, in bytes per second.
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// Pieces in flight, oldest first.
    pieces: VecDeque<Piece>,
    /// When the first piece of the next sample was sent.
    first_sent: Duration,
    /// When the last confirmation arrived.
    arrived_at: Duration,
    /// Up to this position the sender had nothing more to send.
    idle_until: Option<u64>,
    /// The highest rates of this round and of the ones before it.
    rounds: [u64; HISTORY_ROUNDS],
    /// This round ends when a piece that is sent after this position has arrived.
    round_ends: u64,
    /// This round has a sample that was limited by the path, not by the sender.
    counts: bool,
}

/// A piece of sent data, with the state of the connection when it was sent.
#[derive(Debug)]
struct Piece {
    end: u64,
    sent_at: Duration,
    first_sent: Duration,
    arrived: u64,
    arrived_at: Duration,
    /// The sender had nothing more to send.
    idle: bool,
}

/// The measurements from the acknowledgement of a piece.
#[derive(Debug)]
pub(super) struct Arrived {
    pub(super) round_trip: Duration,
    /// The piece was sent after everything of the last round had arrived.
    pub(super) new_round: bool,
}

impl Rate {
    /// The highest rate of the last rounds. `None` before the first sample.
    pub(super) fn highest(&self) -> Option<u64> {
        self.rounds.iter().copied().max().filter(|rate| *rate > 0)
    }

    /// Records that `bytes` were sent from position `from` on. Everything up to `arrived` has arrived.
    pub(super) fn on_sent(&mut self, from: u64, bytes: u64, arrived: u64, now: Duration) {
        if from == arrived {
            // Nothing was in flight, so the time before this does not count.
            (self.first_sent, self.arrived_at) = (now, now);
        }
        let end = from + bytes;
        if self.pieces.back().is_none_or(|last| end - last.end >= PIECE_BYTES) {
            let Self { first_sent, arrived_at, .. } = *self;
            let idle = self.idle_until.is_some();
            self.pieces.push_back(Piece {
                end,
                sent_at: now,
                first_sent,
                arrived,
                arrived_at,
                idle,
            });
        }
    }

    /// Marks data that is sent from now on as limited by the sender, until some of it has arrived. `sent`: the total
    /// bytes that were sent before.
    pub(super) fn on_idle(&mut self, sent: u64) {
        self.idle_until = Some(sent);
    }

    /// Records that the peer has received everything up to position `total`, and measures the rate by the newest piece
    /// that this completes. `None` if it completes no piece.
    pub(super) fn on_received(&mut self, total: u64, now: Duration) -> Option<Arrived> {
        let mut newest = None;
        while self.pieces.front().is_some_and(|piece| piece.end <= total) {
            newest = self.pieces.pop_front();
        }
        self.arrived_at = now;
        if self.idle_until.is_some_and(|until| total > until) {
            self.idle_until = None;
        }
        let piece = newest?;
        self.first_sent = piece.sent_at;
        let new_round = piece.arrived >= self.round_ends;
        if new_round {
            self.round_ends = total;
            if std::mem::take(&mut self.counts) {
                self.rounds.rotate_right(1);
                self.rounds[0] = 0;
            }
        }
        let sending = piece.sent_at.saturating_sub(piece.first_sent);
        let arriving = now.saturating_sub(piece.arrived_at);
        let micros = sending.max(arriving).as_micros().clamp(1, u128::from(u32::MAX));
        let rate = u128::from(total - piece.arrived) * 1_000_000 / micros;
        self.add(u64::try_from(rate).unwrap_or(u64::MAX), piece.idle);
        let round_trip = now.saturating_sub(piece.sent_at);
        Some(Arrived { round_trip, new_round })
    }

    /// Adds a sample. An application-limited sample counts only if it is the highest, because it cannot show that the
    /// path is slow.
    fn add(&mut self, rate: u64, idle: bool) {
        if !idle || self.highest().is_none_or(|highest| rate > highest) {
            self.rounds[0] = self.rounds[0].max(rate);
            self.counts |= !idle;
        }
    }
}
