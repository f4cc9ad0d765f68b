//! What the heartbeats of one connection have said.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Version, summary::earliest_at_peer, wire::Heartbeat};

/// The contents of the last heartbeat in each direction. Each connection begins with the default.
///
/// Times are in microseconds, as [`Shared::now_micros`](crate::peers::Shared::now_micros) gives them.
#[derive(Debug, Default)]
pub(in crate::peers) struct Heartbeats {
    /// The version of the peer's membership view.
    version: Version,
    /// The last round trip that a heartbeat has completed.
    round_trip: Option<Duration>,
    last_received: Option<Received>,
    /// The last heartbeat from the peer marked the connection as [idle](Heartbeat::is_idle).
    received_idle: bool,
    /// This node found the connection idle when it created its last heartbeat.
    sent_idle: bool,
    /// That heartbeat said that the connection is in use, and none has arrived since.
    awaits_reply: bool,
}

/// The times of a heartbeat from the peer.
#[derive(Clone, Copy, Debug)]
struct Received {
    /// The peer's [`Heartbeat::sent`], which this node echoes unchanged.
    sent: u64,
    /// This node's clock when the heartbeat arrived.
    arrived: u64,
    /// The same moment on tokio's clock, which stands still during a suspend.
    arrived_at: Instant,
}

impl Heartbeats {
    /// Records a heartbeat from the peer that has arrived at `now`.
    pub(super) fn on_received(&mut self, heartbeat: &Heartbeat, now: u64) {
        self.version = heartbeat.version;
        self.last_received =
            Some(Received { sent: heartbeat.sent, arrived: now, arrived_at: Instant::now() });
        self.received_idle = heartbeat.is_idle;
        self.awaits_reply = false;
        if let Some(round_trip) = heartbeat.round_trip(now) {
            self.round_trip = Some(round_trip);
        }
    }

    /// Records that this node creates a heartbeat, and whether it finds the connection idle.
    pub(super) fn on_sent(&mut self, is_idle: bool) {
        self.sent_idle = is_idle;
        self.awaits_reply = !is_idle;
    }

    /// The [`Heartbeat::echo`] for a heartbeat that is sent at `now`. The peer measures the round trip by it.
    pub(in crate::peers) fn echo(&self, now: u64) -> Option<(u64, u64)> {
        let Received { sent, arrived, .. } = self.last_received?;
        Some((sent, now - arrived))
    }

    /// When the last heartbeat from the peer arrived.
    pub(in crate::peers) fn last_arrival(&self) -> Option<Instant> {
        self.last_received.map(|received| received.arrived_at)
    }

    /// The earliest time that the peer's clock can have shown at `time` on this node's. Without a heartbeat, that is 0.
    pub(in crate::peers) fn earliest_at_peer(&self, time: u64) -> u64 {
        self.last_received
            .map_or(0, |last| earliest_at_peer(time, last.sent, last.arrived))
    }

    /// The version of the peer's membership view.
    pub(in crate::peers) fn version(&self) -> Version {
        self.version
    }

    /// The last round trip that a heartbeat has completed.
    pub(in crate::peers) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Whether the last heartbeat from the peer marked the connection as idle.
    pub(in crate::peers) fn received_idle(&self) -> bool {
        self.received_idle
    }

    /// Whether this node has asked for frequent heartbeats with its last one, and none has arrived since.
    pub(in crate::peers) fn awaits_reply(&self) -> bool {
        self.awaits_reply
    }

    /// Whether both nodes found the connection idle at their last heartbeats.
    pub(in crate::peers) fn are_both_idle(&self) -> bool {
        self.received_idle && self.sent_idle
    }
}
