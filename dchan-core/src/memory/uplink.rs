//! A limit on the rate at which one node of the in-memory network sends.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Frame, LaneId};

/// The bandwidth that all connections of one node share for sending. Without a [`Limit`], frames leave at once.
#[derive(Debug, Default)]
pub(super) struct Uplink(Mutex<Option<Limit>>);

#[derive(Debug)]
struct Limit {
    bytes_per_second: u64,
    /// When all frames so far have left.
    free_at: Instant,
}

impl Uplink {
    /// The headers of a packet, which each frame costs in addition to its payload.
    const FRAME_OVERHEAD: usize = 64;

    /// Sets the rate for the frames from now on. 0 removes the limit.
    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        let mut limit = self.0.lock();
        if bytes_per_second == 0 {
            *limit = None;
            return;
        }

        // Frames that are queued already keep their times, and new frames leave after them.
        let free_at = limit.as_ref().map_or_else(Instant::now, |limit| limit.free_at);
        *limit = Some(Limit { bytes_per_second, free_at });
    }

    /// Queues a frame, and returns the time at which it will have left.
    pub(super) fn send(&self, frame: &Frame, now: Instant) -> Instant {
        let Some(limit) = &mut *self.0.lock() else {
            return now;
        };

        let bytes = frame.payload.len() + Self::FRAME_OVERHEAD;
        let time = Duration::from_secs_f64(bytes as f64 / limit.bytes_per_second as f64);
        limit.free_at = limit.free_at.max(now) + time;

        // A frame of the control lane takes its share of the bandwidth, but overtakes the queue, as a small packet
        // would on a link that treats its connections fairly.
        if frame.lane == LaneId::CONTROL {
            now + time
        } else {
            limit.free_at
        }
    }
}
