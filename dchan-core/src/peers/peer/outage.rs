//! Tells a peer that is missed from one that has left, or that nobody needs, and a broken network from a firewall.

use std::time::Duration;

use super::{Established, Peer};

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
    /// Returns `None` if the peer is not silent, or was never connected or dialled.
    pub(crate) fn outage(&self) -> Option<Outage> {
        let state = self.state.lock();
        Some(Outage {
            silent: state.presumption.silent_since()?.elapsed(),
            is_awaited: state.connection.is_some() || state.dialling,
            has_left: state.epoch != 0 && state.goodbye == state.epoch,
        })
    }

    /// Records that a new connection is relayed.
    pub(in crate::peers) fn on_relayed(&self, connection: &Established) {
        self.state.lock().relayed = connection.epoch;
    }

    /// Whether the connection is relayed, although the two processes were connected directly before.
    pub(crate) fn is_detoured(&self) -> bool {
        let state = self.state.lock();
        state.connection.is_some() && state.relayed == state.epoch && state.was_direct
    }
}
