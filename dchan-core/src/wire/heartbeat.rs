//! The heartbeat message, which also carries feature bits and measures the round-trip time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Features;
use crate::Version;

/// The number of low bits of [`Heartbeat::sent`] that hold a time in microseconds: enough for nine years. The other
/// bits are features.
const CLOCK_BITS: u32 = 48;
const CLOCK_MASK: u64 = (1 << CLOCK_BITS) - 1;

/// Signals that a node is alive. It is the first message in each direction of a connection, and is repeated
/// periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// The sending node's clock in microseconds, with its features in the upper bits. The peer echoes this number
    /// unchanged; nodes without features ignore the upper bits.
    pub(crate) sent: u64,
    /// `sent` of the peer's last heartbeat, and how many microseconds ago it arrived.
    pub(crate) echo: Option<(u64, u64)>,
    /// The version of the sending node's membership view.
    pub(crate) version: Version,
}

impl Heartbeat {
    /// Creates a heartbeat at the time `now`, which is this node's clock in microseconds. `echo` and `version` become
    /// the fields of those names.
    pub(crate) fn new(
        now: u64,
        features: Features,
        echo: Option<(u64, u64)>,
        version: Version,
    ) -> Self {
        let feature_bits = u64::from(features.bits()) << CLOCK_BITS;
        Self { sent: feature_bits | (now & CLOCK_MASK), echo, version }
    }

    /// The features of the sending node.
    pub(crate) fn features(&self) -> Features {
        Features::from_bits((self.sent >> CLOCK_BITS) as u16)
    }

    /// The network round trip that this heartbeat completes, without the time that the peer held the echo. `now` is
    /// this node's clock in microseconds. `None` if it echoes nothing.
    pub(crate) fn round_trip(&self, now: u64) -> Option<Duration> {
        let (sent, held_by_peer) = self.echo?;
        // The echo still has this node's features in its upper bits.
        let elapsed = (now & CLOCK_MASK).saturating_sub(sent & CLOCK_MASK);
        Some(Duration::from_micros(elapsed.saturating_sub(held_by_peer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_and_time_travel_in_one_number() {
        let all = Features::from_bits(u16::MAX);
        for features in [Features::default(), Features::WORK, all] {
            let there = Heartbeat::new(7_000, features, None, Version::default());
            assert_eq!(there.features(), features);
            // The peer echoes the number unchanged.
            let back = Heartbeat::new(1, all, Some((there.sent, 500)), Version::default());
            assert_eq!(back.round_trip(8_000), Some(Duration::from_micros(500)), "{features:?}");
        }
        assert_eq!(
            Heartbeat::new(7_000, Features::default(), None, Version::default()).sent,
            7_000
        );
        // A time that is too large must not set feature bits.
        let late = Heartbeat::new(10 << CLOCK_BITS, Features::default(), None, Version::default());
        assert_eq!(late.features(), Features::default());
    }

    #[test]
    fn features_that_are_not_known_hide_none_that_are() {
        let newer = Features::from_bits(0x8000) | Features::WORK;
        assert!(newer.has(Features::WORK) && !Features::from_bits(0x8000).has(Features::WORK));
        assert!(!Features::default().has(Features::WORK));
    }
}
