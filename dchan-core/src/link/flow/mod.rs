//! Connection-level flow control: a BBR-style window that limits the bytes in flight to a peer.
//!
//! A transport may buffer megabytes, and heartbeats and Raft messages would queue behind them (bufferbloat). The node
//! therefore never has more than one window in flight. The window is about the path's bandwidth-delay product (its rate
//! times its minimum round-trip time) plus one frame.
//!
//! Both factors are measured as in BBR (N. Cardwell and others, "BBR: Congestion-Based Congestion Control", ACM Queue
//! 14(5), 2016): the rate is the maximum over the last rounds, and the round-trip time is the minimum over the last
//! seconds. Unlike BBR, this does no pacing, which is left to the transport, and the window follows the round-trip
//! times of each round. It doubles while they show no queue, and otherwise allows a queue of a quarter of the
//! bandwidth-delay product.
//!
//! That would underuse a lossy path, so the window also allows for [bursts].

mod bursts;
mod rate;
mod round_trip;

use std::time::Duration;

use bursts::Bursts;
use rate::{Arrived, Rate};
use round_trip::RoundTrip;

/// The typical size of a full data frame: 64 KiB and its headers.
pub(super) const FRAME: u64 = 68 * 1024;
/// The minimum and initial window. With a single frame, nothing would be in flight while the peer's acknowledgement
/// travels back, and the measured rate would be too low.
const MIN_WINDOW: u64 = 2 * FRAME;
/// Received data is acknowledged in steps of this many bytes. Larger steps do not speed up large messages.
pub(crate) const ACK_INTERVAL_BYTES: u64 = 16 * 1024;
/// The window while the path's queue is being drained. It allows one frame beyond the data that the peer has not
/// acknowledged yet. Otherwise the frame would wait for the acknowledgement, and the acknowledgement for more data.
const DRAIN_WINDOW: u64 = FRAME + ACK_INTERVAL_BYTES;
/// The acceptable queuing delay, like the target in CoDel (RFC 8289). On short paths it exceeds the round-trip time,
/// and covers the latency of task scheduling.
const TARGET_QUEUE_DELAY: Duration = Duration::from_millis(5);
/// The number of maximum-size bursts that the window allows for: one is held up behind a gap, and one lets the rate
/// grow.
const BURSTS_IN_WINDOW: u64 = 2;
/// The allowance for bursts grows the window to at most this multiple of the bandwidth-delay product. With 5% packet
/// loss in each direction, data takes up to five round trips, and the rate can grow only if the window allows more.
const MAX_WINDOW_ROUND_TRIPS: u32 = 8;

/// The flow control state of one connection. All times are relative to the start of the connection.
#[derive(Debug)]
pub(crate) struct Flow {
    sent: u64,
    received: u64,
    window: u64,
    ceiling: u64,
    bursts: Bursts,
    rate: Rate,
    round_trip: RoundTrip,
}

impl Flow {
    /// Creates flow control with a window of at most `ceiling` bytes.
    pub(crate) fn new(ceiling: u64) -> Self {
        Self {
            sent: 0,
            received: 0,
            window: MIN_WINDOW.min(ceiling),
            ceiling,
            bursts: Bursts::default(),
            rate: Rate::default(),
            round_trip: RoundTrip::default(),
        }
    }

    /// How many bytes may be sent after `more` bytes that are about to be sent.
    pub(crate) fn available(&self, more: u64) -> u64 {
        self.window.saturating_sub(self.sent + more - self.received)
    }

    /// The bytes in flight.
    pub(crate) fn unconfirmed(&self) -> u64 {
        self.sent - self.received
    }

    /// The bytes in flight beyond those that the path holds without a queue, and that the peer need not confirm yet.
    pub(crate) fn queued_on_path(&self) -> u64 {
        let on_path = self.leave_in(self.round_trip.least().unwrap_or_default());
        self.unconfirmed().saturating_sub(on_path.saturating_add(ACK_INTERVAL_BYTES))
    }

    /// How many bytes may be in flight now.
    pub(crate) fn window(&self) -> u64 {
        self.window
    }

    /// Returns the upper bound of the [window](Self::window), in bytes.
    pub(crate) fn ceiling(&self) -> u64 {
        self.ceiling
    }

    /// How many bytes the connection sends in `time`, at the measured rate. 0 if nothing was measured.
    pub(crate) fn leave_in(&self, time: Duration) -> u64 {
        bytes_in(time, self.rate.highest().unwrap_or(0))
    }

    /// Returns the batch size in bytes; the frame that reaches it ends the batch. A transport may deliver a batch as a
    /// whole, which on a slow path would look like data that was [held up](bursts).
    pub(crate) fn at_once(&self) -> usize {
        usize::try_from(self.leave_in(TARGET_QUEUE_DELAY).max(ACK_INTERVAL_BYTES))
            .unwrap_or(usize::MAX)
    }

    /// Records that data was sent.
    pub(crate) fn on_sent(&mut self, bytes: u64, now: Duration) {
        if bytes > 0 {
            if self.round_trip.is_draining() {
                // The window is small on purpose, so this rate says nothing about the path.
                self.rate.on_idle(self.sent);
            }
            self.rate.on_sent(self.sent, bytes, self.received, now);
            self.sent += bytes;
        }
    }

    /// Records that the connection is application-limited: there is less to send than the window allows.
    pub(crate) fn on_idle(&mut self) {
        self.rate.on_idle(self.sent);
    }

    /// Records the total bytes that the peer has received. Returns false if that is more than was sent.
    pub(crate) fn on_received(&mut self, total: u64, now: Duration) -> bool {
        let plausible = total <= self.sent;
        if plausible && total > self.received {
            let bytes = total - std::mem::replace(&mut self.received, total);
            if let Some(Arrived { round_trip, new_round }) = self.rate.on_received(total, now) {
                let rate = self.rate.highest().unwrap_or(0);
                self.round_trip.on_data(round_trip, new_round, rate, now);
                // Data that is not late was not held up. If it arrives in a burst, it was sent in one.
                if self.round_trip.least().is_some_and(|least| round_trip > least * 3 / 2) {
                    self.bursts.on_late(bytes, rate, now);
                }
                if new_round {
                    self.bursts.on_round();
                }
                self.resize();
            }
        }
        plausible
    }

    /// Records the round trip of a heartbeat, and computes the window again. Heartbeats are smaller than data frames,
    /// so this is closer to the path's own delay.
    pub(crate) fn on_heartbeat(&mut self, took: Duration, now: Duration) {
        self.round_trip.on_sample(took, self.rate.highest().unwrap_or(0), now);
        self.resize();
    }

    /// Computes the window from the measured rate, the shortest round trip and the largest burst.
    fn resize(&mut self) {
        let (rate, round_trip) = (self.rate.highest(), self.round_trip.least());
        let (Some(rate), Some(round_trip)) = (rate, round_trip) else {
            return;
        };
        let (gain, frames) = self.round_trip.gain(Duration::from_micros(FRAME * 1_000_000 / rate));
        let window = self
            .leave_in(round_trip.mul_f64(gain) + TARGET_QUEUE_DELAY)
            .saturating_add(frames * FRAME);
        let window = if self.round_trip.is_draining() {
            window.max(DRAIN_WINDOW)
        } else {
            let most = self.leave_in(round_trip * MAX_WINDOW_ROUND_TRIPS).saturating_add(FRAME);
            let batch = FRAME.saturating_add(self.at_once() as u64);
            let held_up =
                self.bursts.largest().saturating_sub(batch).saturating_mul(BURSTS_IN_WINDOW);
            let even = window.max(MIN_WINDOW);
            even.saturating_add(held_up).min(most).max(even)
        };
        self.window = window.min(self.ceiling);
    }
}

/// How many bytes pass in `time`, at `rate` bytes per second.
fn bytes_in(time: Duration, rate: u64) -> u64 {
    u64::try_from(u128::from(rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;
