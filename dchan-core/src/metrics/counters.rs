//! Counters that are updated while a node runs. They are read one at a time, not as an atomic snapshot.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use super::{RoundTrips, Traffic};

/// Counts rare events by label.
#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<BTreeMap<&'static str, u64>>);

impl Tally {
    /// Counts one event with this label.
    pub(crate) fn count(&self, label: &'static str) {
        *self.0.lock().entry(label).or_default() += 1;
    }

    /// Returns the counts by label.
    pub(crate) fn read(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }
}

/// Counts the traffic of one direction of a connection, one batch at a time.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    frames: AtomicU64,
    bytes: AtomicU64,
    messages: AtomicU64,
}

impl Meter {
    /// Counts frames that were sent or received together. `bytes` is the total size of their payloads.
    pub(crate) fn add_frames(&self, frames: usize, bytes: usize) {
        self.frames.fetch_add(frames as u64, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts messages. This is independent of frames, because a frame can hold many messages or a fragment of one.
    pub(crate) fn add_messages(&self, messages: u64) {
        self.messages.fetch_add(messages, Relaxed);
    }

    /// Returns the current totals.
    pub(crate) fn read(&self) -> Traffic {
        Traffic {
            frames: self.frames.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            messages: self.messages.load(Relaxed),
        }
    }
}

/// The counters of one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerCounters {
    pub(crate) sent: Meter,
    pub(crate) received: Meter,
    pub(crate) round_trips: Mutex<RoundTrips>,
    /// Established connections, by which node has dialled.
    pub(crate) links: Tally,
    /// Ended connections, by reason.
    pub(crate) cuts: Tally,
    /// Failed dials, by reason.
    pub(crate) dials_failed: Tally,
    /// Protocol violations, by kind.
    pub(crate) protocol_errors: Tally,
    /// How often all lanes were given up because the peer was unreachable for too long.
    pub(crate) given_up: AtomicU64,
}

/// The counters of a node.
#[derive(Debug, Default)]
pub(crate) struct NodeCounters {
    /// Incoming connections that failed their handshake, by reason.
    pub(crate) handshakes_failed: Tally,
    /// Protocol violations by any host, by kind.
    pub(crate) breaches: Tally,
    /// Broadcasts that pass through other nodes.
    pub(crate) streams: Arc<StreamCounters>,
}

/// The counters behind [`BroadcastMetrics`](super::BroadcastMetrics).
#[derive(Debug, Default)]
pub(crate) struct StreamCounters {
    /// The bytes of other nodes' broadcasts that this node has relayed.
    pub(crate) relayed: AtomicU64,
    /// The bytes of this node's broadcasts that lanes did not send, because the receiving node had them already.
    pub(crate) referred: AtomicU64,
    /// How often a node in one of this node's trees got another parent.
    pub(crate) moves: AtomicU64,
    /// Fallbacks to direct copies, by reason.
    pub(crate) evictions: Tally,
}
