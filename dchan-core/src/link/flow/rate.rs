//! Delivery rate estimation, as in draft-cheng-iccrg-delivery-rate-estimation.
//!
//! A sample is the number of bytes delivered between sending a piece of data and its acknowledgement, divided by the
//! longer of the send interval and the acknowledgement interval. Acknowledgements that arrive in bursts therefore do
//! not make a path look faster.
//!
//! An *offset* counts the bytes of data since the connection began. A sample is *application-limited* if the sender had
//! less to send than the window allowed.
//!
//! A *piece* is a point in the sent data whose send time is recorded, so that its acknowledgement gives a sample. A
//! *round* lasts about one round trip: until data that was sent in it is acknowledged. *Delivered* means acknowledged.

use std::{collections::VecDeque, time::Duration};

/// A new piece is recorded only if it ends at least this many bytes after the last piece in flight.
const PIECE_BYTES: u64 = 16 * 1024;
/// The number of rounds for which a rate is remembered, so that one disturbed round does not change the estimate.
const HISTORY_ROUNDS: usize = 3;

/// Estimates the delivery rate of a path, in bytes per second.
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// Pieces in flight, oldest first.
    pieces: VecDeque<Piece>,
    /// The start of the send interval for new pieces: when the last acknowledged piece was sent.
    first_sent_at: Duration,
    /// The start of the acknowledgement interval for new pieces: when the last acknowledgement arrived.
    delivered_at: Duration,
    /// New pieces are application-limited until data beyond this offset is acknowledged.
    app_limited_until: Option<u64>,
    /// The highest rate of each of the last rounds, beginning with the current round. 0 for a round without a sample.
    rounds: [u64; HISTORY_ROUNDS],
    /// The delivered offset at the start of this round. The round ends when a piece is acknowledged that was sent after
    /// this offset had been delivered.
    round_start: u64,
    /// This round has a sample that was limited by the path, not by the application.
    has_measured_path: bool,
}

/// A piece of sent data, with the state of the connection when it was sent.
#[derive(Debug)]
struct Piece {
    /// The offset at which the piece ends.
    end: u64,
    sent_at: Duration,
    /// The start of the piece's send interval.
    first_sent_at: Duration,
    /// The offset up to which the peer had acknowledged data.
    delivered: u64,
    /// The start of the piece's acknowledgement interval.
    delivered_at: Duration,
    is_app_limited: bool,
}

/// The measurements from the acknowledgement of a piece.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub(super) round_trip: Duration,
    /// The piece was sent after everything of the last round had arrived.
    pub(super) is_new_round: bool,
}

impl Rate {
    /// The highest rate of the last rounds. `None` before the first sample.
    pub(super) fn highest(&self) -> Option<u64> {
        self.rounds.iter().copied().max().filter(|rate| *rate > 0)
    }

    /// Records that `bytes` were sent from the offset `from` on, when the peer had acknowledged the data up to the
    /// offset `delivered`.
    pub(super) fn on_sent(&mut self, from: u64, bytes: u64, delivered: u64, now: Duration) {
        if from == delivered {
            // Nothing was in flight, so the pause before this data belongs to neither interval.
            self.first_sent_at = now;
            self.delivered_at = now;
        }

        let end = from + bytes;
        if self.pieces.back().is_none_or(|last| end - last.end >= PIECE_BYTES) {
            self.pieces.push_back(Piece {
                end,
                sent_at: now,
                first_sent_at: self.first_sent_at,
                delivered,
                delivered_at: self.delivered_at,
                is_app_limited: self.app_limited_until.is_some(),
            });
        }
    }

    /// Marks the data from the offset `sent` on as application-limited, until some of it is acknowledged.
    pub(super) fn on_app_limited(&mut self, sent: u64) {
        self.app_limited_until = Some(sent);
    }

    /// Records that the peer has received everything up to the offset `total`, and measures the rate by the newest
    /// piece that this completes. `None` if it completes no piece.
    pub(super) fn on_received(&mut self, total: u64, now: Duration) -> Option<Acknowledged> {
        self.delivered_at = now;
        if self.app_limited_until.is_some_and(|until| total > until) {
            self.app_limited_until = None;
        }

        let mut newest = None;
        while self.pieces.front().is_some_and(|piece| piece.end <= total) {
            newest = self.pieces.pop_front();
        }
        let piece = newest?;
        self.first_sent_at = piece.sent_at;

        let is_new_round = piece.delivered >= self.round_start;
        if is_new_round {
            self.begin_round(total);
        }
        self.add_sample(piece.rate(total, now), piece.is_app_limited);

        Some(Acknowledged { round_trip: now.saturating_sub(piece.sent_at), is_new_round })
    }

    /// Begins a round, when the peer has acknowledged the data up to the offset `delivered`.
    fn begin_round(&mut self, delivered: u64) {
        self.round_start = delivered;

        // Only a round that has measured the path displaces the oldest rate, so an idle connection keeps its estimate.
        if self.has_measured_path {
            self.has_measured_path = false;
            self.rounds.rotate_right(1);
            self.rounds[0] = 0;
        }
    }

    /// Adds a sample. An application-limited sample counts only if it is the highest, because it cannot show that the
    /// path is slow.
    fn add_sample(&mut self, rate: u64, is_app_limited: bool) {
        if !is_app_limited || self.highest().is_none_or(|highest| rate > highest) {
            self.rounds[0] = self.rounds[0].max(rate);
            self.has_measured_path |= !is_app_limited;
        }
    }
}

impl Piece {
    /// The sample in bytes per second, if the acknowledgement of this piece arrives `now` and reaches up to `total`.
    fn rate(&self, total: u64, now: Duration) -> u64 {
        let send_interval = self.sent_at.saturating_sub(self.first_sent_at);
        let ack_interval = now.saturating_sub(self.delivered_at);
        let micros = send_interval.max(ack_interval).as_micros().clamp(1, u128::from(u32::MAX));

        let rate = u128::from(total - self.delivered) * 1_000_000 / micros;
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}
