//! The metrics of a peer.

use std::{sync::atomic::Ordering, time::Duration};

use super::Peer;
use crate::metrics::PeerMetrics;

impl Peer {
    /// The moving average of the round trips to the peer. `None` before the first one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.counters.round_trips.lock().smoothed
    }

    /// Returns how long the peer has been silent, or `None` if it is not silent, or was never connected or dialled.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.state.lock().presumption.silent_since().map(|since| since.elapsed())
    }

    /// The metrics of the connection to the peer, and of the lanes in both directions.
    pub(crate) fn metrics(&self) -> PeerMetrics {
        let queue = self.outbox().map(|outbox| outbox.metrics());
        let (lanes_in, lanes_over) = self.incoming.lock().count();
        let (counters, is_wanted) = (&self.counters, self.is_wanted());
        let state = self.state.lock();
        // A peer that nobody has tried to reach for long is not silent: it may have been back for hours.
        let is_awaited = state.connection.is_some() || state.dialling;
        let is_current = |silent: &Duration| is_awaited || *silent < self.shared.config.times.lane;
        PeerMetrics {
            addr: state.addr.clone(),
            up: state.connection.is_some(),
            // A request fails at the first failed dial, and the dialling task covers the time until the next one.
            needed: is_wanted || state.dialling,
            suspect: state.connection.is_some() && state.suspect,
            silent: state
                .presumption
                .silent_since()
                .map(|since| since.elapsed())
                .filter(is_current),
            sent: counters.sent.read(),
            received: counters.received.read(),
            round_trips: counters.round_trips.lock().clone(),
            links: counters.links.read(),
            cuts: counters.cuts.read(),
            dials_failed: counters.dials_failed.read(),
            protocol_errors: counters.protocol_errors.read(),
            given_up: counters.given_up.load(Ordering::Relaxed),
            queue: queue.unwrap_or_default(),
            lanes_out: state.outs.len(),
            lanes_in,
            lanes_over,
        }
    }
}
