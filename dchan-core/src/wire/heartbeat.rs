//! The heartbeat message, which also measures the round-trip time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Version;

/// Signals that a node is alive. It is the first message in each direction of a connection, and is repeated
/// periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// The sending node's clock in microseconds. The peer echoes this number unchanged.
    pub(crate) sent: u64,
    /// `sent` of the peer's last heartbeat, and how many microseconds ago it arrived.
    pub(crate) echo: Option<(u64, u64)>,
    /// The version of the sending node's membership view.
    pub(crate) version: Version,
    /// The sending node waits for nothing in this connection. While both nodes say so, heartbeats are less frequent.
    pub(crate) is_idle: bool,
}

impl Heartbeat {
    /// The network round trip that this heartbeat completes, without the time that the peer held the echo. `now` is
    /// this node's clock in microseconds. `None` if it echoes nothing.
    pub(crate) fn round_trip(&self, now: u64) -> Option<Duration> {
        let (sent, held_by_peer) = self.echo?;
        let elapsed = now.saturating_sub(sent);
        Some(Duration::from_micros(elapsed.saturating_sub(held_by_peer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_leaves_out_the_time_at_the_peer() {
        let echoing =
            |echo| Heartbeat { sent: 1, echo, version: Version::default(), is_idle: false };
        assert_eq!(echoing(Some((7_000, 400))).round_trip(8_000), Some(Duration::from_micros(600)));
        assert_eq!(echoing(Some((9_000, 400))).round_trip(8_000), Some(Duration::ZERO));
        assert_eq!(echoing(None).round_trip(8_000), None);
    }
}
