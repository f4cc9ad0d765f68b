//! What the metrics and the overview show of a peer.

use std::{sync::atomic::Ordering, time::Duration};

use super::Peer;
use crate::metrics::PeerMetrics;

/// The state of a peer from which nothing arrives.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// The time since the peer was last heard.
    pub silent: Duration,
    /// Whether this node has a connection to the peer, or is dialling it. If not, the peer may have been back for long.
    pub is_awaited: bool,
    /// Whether the peer ended its last connection with a graceful shutdown.
    pub has_left: bool,
}

impl Peer {
    /// The moving average of the round trips to the peer. `None` before the first one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.counters.round_trips.lock().smoothed
    }

    /// Returns how long the peer has been silent, or `None` if it is not silent, or was never connected or dialled.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.state.lock().detector.presumption.silence()
    }

    /// Describes the silence of the peer, so that one which is missed can be told from one that has left, or that
    /// nobody needs. Returns `None` if the peer is not silent, or was never connected or dialled.
    pub(crate) fn outage(&self) -> Option<Outage> {
        let state = self.state.lock();
        Some(Outage {
            silent: state.detector.presumption.silence()?,
            is_awaited: state.is_awaited(),
            has_left: state.link.has_left(),
        })
    }

    /// Whether the connection is relayed, although the two processes were connected directly before. That tells a
    /// broken network from a firewall.
    pub(crate) fn is_detoured(&self) -> bool {
        self.state.lock().link.is_detoured()
    }

    /// The metrics of the connection to the peer, and of the lanes in both directions.
    pub(crate) fn metrics(&self) -> PeerMetrics {
        let queue = self.outbox().map(|outbox| outbox.metrics());
        let incoming = self.incoming.lock();
        let lanes_in = incoming.open_count();
        let lanes_over = incoming.tombstone_count();
        drop(incoming);
        let is_wanted = self.is_wanted();

        let state = self.state.lock();
        // A peer that nobody has tried to reach for long is not shown as silent: it may have been back for hours.
        let silence = state.detector.presumption.silence();
        let silent =
            silence.filter(|silent| state.is_awaited() || *silent < self.shared.config.times.lane);

        let counters = &self.counters;
        PeerMetrics {
            addr: state.dial.addr().cloned(),
            up: state.link.is_connected(),
            // A request fails at the first failed dial, and the dialling task covers the time until the next one.
            needed: is_wanted || state.dial.is_dialling(),
            suspect: state.link.is_connected() && state.link.is_suspect,
            silent,
            sent: counters.sent.read(),
            received: counters.received.read(),
            round_trips: counters.round_trips.lock().clone(),
            links: counters.links.read(),
            cuts: counters.cuts.read(),
            dials_failed: counters.dials_failed.read(),
            protocol_errors: counters.protocol_errors.read(),
            given_up: counters.given_up.load(Ordering::Relaxed),
            queue: queue.unwrap_or_default(),
            lanes_out: state.outgoing.len(),
            lanes_in,
            lanes_over,
        }
    }
}
