//! Connection-level flow control: a BBR-style window that limits the bytes in flight to a peer
//! (rule `link-send-window`).
//!
//! A transport may buffer megabytes, and heartbeats and Raft messages would queue behind them (bufferbloat). The node
//! therefore never has more than one window in flight. The window is about the path's bandwidth-delay product (its rate
//! times its minimum round-trip time) plus one frame.
//!
//! Both factors are measured as in BBR (N. Cardwell and others, "BBR: Congestion-Based Congestion Control", ACM Queue
//! 14(5), 2016): the rate is the maximum over the last rounds, and the round-trip time is the minimum over the last
//! seconds. Unlike BBR, this does no pacing, which is left to the transport, and the window follows the round-trip
//! times of each round. It doubles while they show no queue, and otherwise allows a queue of a quarter of the
//! bandwidth-delay product. A *round* ends when data that was sent during the round has been acknowledged.
//!
//! That would underuse a lossy path, so the window also allows for [bursts]: data that is *held up* behind a lost
//! packet, and then acknowledged all at once.
//!
//! If no round trip has been as short as the minimum for a while, the window shrinks to about half the bandwidth-delay
//! product. That *drains* any queue on the path, so that the minimum can be measured again.

mod bursts;
mod rate;
mod round_trip;

use std::time::Duration;

use bursts::Bursts;
use rate::{Acknowledged, Rate};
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
    /// The total bytes that were sent.
    sent: u64,
    /// The total bytes that the peer has acknowledged.
    acknowledged: u64,
    window: u64,
    /// The upper bound of `window`.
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
            acknowledged: 0,
            window: MIN_WINDOW.min(ceiling),
            ceiling,
            bursts: Bursts::default(),
            rate: Rate::default(),
            round_trip: RoundTrip::default(),
        }
    }

    /// How many bytes may be sent after the `pending` bytes that are about to be sent.
    pub(crate) fn available(&self, pending: u64) -> u64 {
        self.window.saturating_sub(self.sent + pending - self.acknowledged)
    }

    /// The bytes that were sent, and that the peer has not acknowledged yet.
    pub(crate) fn in_flight(&self) -> u64 {
        self.sent - self.acknowledged
    }

    /// Estimates how many of the bytes in flight wait in a queue on the path.
    pub(crate) fn queued_on_path(&self) -> u64 {
        // Even without a queue, one round trip's worth of data is in flight, plus less than one step of
        // acknowledgement.
        let min_rtt = self.round_trip.min_rtt().unwrap_or_default();
        let without_queue = self.bytes_sent_in(min_rtt).saturating_add(ACK_INTERVAL_BYTES);
        self.in_flight().saturating_sub(without_queue)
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
    pub(crate) fn bytes_sent_in(&self, time: Duration) -> u64 {
        bytes_in(time, self.rate.highest().unwrap_or(0))
    }

    /// Returns the batch size in bytes; the frame that reaches it ends the batch. A transport may deliver a batch as a
    /// whole, which on a slow path would look like data that was [held up](bursts).
    pub(crate) fn batch_size(&self) -> usize {
        let bytes = self.bytes_sent_in(TARGET_QUEUE_DELAY).max(ACK_INTERVAL_BYTES);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Records that data was sent.
    pub(crate) fn on_sent(&mut self, bytes: u64, now: Duration) {
        if bytes == 0 {
            return;
        }

        if self.round_trip.is_draining() {
            // The window is small on purpose, so the rate of this data says nothing about the path.
            self.rate.on_app_limited(self.sent);
        }
        self.rate.on_sent(self.sent, bytes, self.acknowledged, now);
        self.sent += bytes;
    }

    /// Records that the connection is application-limited: there is less to send than the window allows.
    pub(crate) fn on_app_limited(&mut self) {
        self.rate.on_app_limited(self.sent);
    }

    /// Records the total bytes that the peer has received. Returns false if that is more than was sent.
    pub(crate) fn on_received(&mut self, total: u64, now: Duration) -> bool {
        if total > self.sent {
            return false;
        }
        if total > self.acknowledged {
            self.on_progress(total, now);
        }
        true
    }

    /// Updates the measurements and the window, after the peer has acknowledged new data up to `total`.
    fn on_progress(&mut self, total: u64, now: Duration) {
        let bytes = total - self.acknowledged;
        self.acknowledged = total;

        // Send times are recorded only every few kilobytes, so not each acknowledgement gives a measurement.
        let Some(Acknowledged { round_trip, is_new_round }) = self.rate.on_received(total, now)
        else {
            return;
        };
        let rate = self.rate.highest().unwrap_or(0);
        self.round_trip.on_data(round_trip, is_new_round, rate, now);

        // Only late data can have been held up. Other data arrives in a burst only if it was sent in a burst.
        let is_late = self.round_trip.min_rtt().is_some_and(|min_rtt| round_trip > min_rtt * 3 / 2);
        if is_late {
            self.bursts.on_late(bytes, rate, now);
        }
        if is_new_round {
            self.bursts.on_round();
        }

        self.resize();
    }

    /// Records the round trip of a heartbeat, and computes the window again. Heartbeats are smaller than data frames,
    /// so their round trip is closer to the path's own delay.
    pub(crate) fn on_heartbeat(&mut self, took: Duration, now: Duration) {
        self.round_trip.on_sample(took, self.rate.highest().unwrap_or(0), now);
        self.resize();
    }

    /// Computes the window from the measured rate, the shortest round trip and the largest burst.
    fn resize(&mut self) {
        // The initial window stays until both factors of the bandwidth-delay product are measured.
        let Some(rate) = self.rate.highest() else {
            return;
        };
        let Some(min_rtt) = self.round_trip.min_rtt() else {
            return;
        };

        let frame_time = Duration::from_micros(FRAME * 1_000_000 / rate);
        // The gain says how many round trips' worth of data, and how many more frames, may be in flight.
        let gain = self.round_trip.gain(frame_time);
        let time_in_flight = min_rtt.mul_f64(gain.factor) + TARGET_QUEUE_DELAY;
        let base = self.bytes_sent_in(time_in_flight).saturating_add(gain.extra_frames * FRAME);

        let window = if self.round_trip.is_draining() {
            base.max(DRAIN_WINDOW)
        } else {
            self.allow_for_bursts(base.max(MIN_WINDOW), min_rtt)
        };
        self.window = window.min(self.ceiling);
    }

    /// Returns `window` plus the allowance for data that is held up behind lost packets.
    fn allow_for_bursts(&self, window: u64, min_rtt: Duration) -> u64 {
        // One batch may arrive as a whole without any loss, so only the excess of a burst was held up.
        let largest_batch = FRAME.saturating_add(self.batch_size() as u64);
        let held_up = self.bursts.largest().saturating_sub(largest_batch);
        let allowance = held_up.saturating_mul(BURSTS_IN_WINDOW);

        // The limit applies only to the allowance. On a short path, `window` itself may exceed it.
        let limit = self.bytes_sent_in(min_rtt * MAX_WINDOW_ROUND_TRIPS).saturating_add(FRAME);
        window.saturating_add(allowance).min(limit).max(window)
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
