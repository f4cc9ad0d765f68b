//! Backpressure across all lanes of one connection.
//!
//! The receiver's credit limits the unsent bytes of a single lane, but not the total of thousands of lanes that share a
//! connection. A task that sends on each in turn would fill their buffers faster than the connection drains them. So
//! when that total exceeds a limit, the connection is *full*, and the lanes stop accepting messages, as if they had no
//! credit. Blocked lanes are notified when the total has dropped to half of the limit.
//!
//! Only bytes that have credit are counted, so a receiver without credit blocks no other. A lane with an empty send
//! buffer accepts messages even above the limit, unless very many lanes are active. It is served next, so a single
//! message overtakes bulk data.

use std::sync::atomic::{
    AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};

/// Once this many lanes have data to send, a full connection also blocks lanes with an empty send buffer.
const MAX_ACTIVE_LANES: usize = 512;

/// Lock-free counters of the unsent bytes and active lanes of one connection.
#[derive(Debug)]
pub(crate) struct Backpressure {
    /// The number of unsent bytes above which lanes are blocked.
    limit: AtomicU64,
    /// The unsent bytes of all lanes, as they have reported them.
    bytes: AtomicU64,
    /// The number of lanes that have something to send.
    lanes: AtomicUsize,
    /// The number of lanes to notify when the connection has capacity again.
    blocked_lanes: AtomicUsize,
}

impl Backpressure {
    /// Creates the counters of a new connection. Above `limit` bytes, lanes to this peer accept no new messages.
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit: AtomicU64::new(limit),
            bytes: AtomicU64::new(0),
            lanes: AtomicUsize::new(0),
            blocked_lanes: AtomicUsize::new(0),
        }
    }

    /// The number of waiting bytes above which lanes are blocked.
    #[cfg(test)]
    pub(super) fn limit(&self) -> u64 {
        self.limit.load(SeqCst)
    }

    /// Sets how many bytes may wait before lanes are blocked. Called with each confirmation of data, as the limit
    /// follows the rate of the connection.
    pub(super) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, SeqCst);
    }

    /// Whether a lane must not accept messages, as too many bytes wait in all lanes together. `is_active` means that
    /// the lane has something to send. Other lanes are blocked only if very many lanes are active.
    #[inline]
    pub(crate) fn is_full_for(&self, is_active: bool) -> bool {
        let bytes = self.bytes.load(SeqCst);
        let limit = self.limit.load(SeqCst);

        // Above half the limit, blocked lanes have priority: new messages would use the capacity that they are waiting
        // for.
        let is_full = bytes > limit || (bytes > limit / 2 && self.blocked_lanes.load(SeqCst) > 0);
        is_full && (is_active || self.lanes.load(Relaxed) >= MAX_ACTIVE_LANES)
    }

    /// Whether at most half of the limit waits, so that blocked lanes can accept messages again.
    pub(super) fn has_capacity(&self) -> bool {
        self.bytes.load(SeqCst) <= self.limit.load(SeqCst) / 2
    }

    /// Records that the unsent bytes of one lane have changed from `before` to `after`.
    #[inline]
    pub(crate) fn note(&self, before: u64, after: u64) {
        // If the lane has fewer bytes, both operations wrap around, which subtracts the difference.
        self.bytes.fetch_add(after.wrapping_sub(before), SeqCst);
    }

    /// Sets how many lanes have something to send. From [`MAX_ACTIVE_LANES`] on, a full connection also blocks lanes in
    /// which nothing waits.
    pub(super) fn set_lanes(&self, lanes: usize) {
        self.lanes.store(lanes, Relaxed);
    }

    /// Sets the number of blocked lanes. While there are any, new messages may fill only half of the limit.
    pub(super) fn set_blocked_lanes(&self, lanes: usize) {
        self.blocked_lanes.store(lanes, SeqCst);
    }

    /// For tests: blocks each lane as if very many had something to send.
    #[cfg(test)]
    pub(crate) fn crowd(&self) {
        self.set_lanes(MAX_ACTIVE_LANES);
    }

    /// How many bytes wait in all lanes together, apart from lanes that lack the credit to send.
    pub(super) fn unsent_bytes(&self) -> u64 {
        self.bytes.load(SeqCst)
    }
}
