//! Feature negotiation, which lets nodes of different releases share a cluster during a rolling upgrade.

use std::{fmt, ops::BitOr};

/// A set of optional protocol features, one bit each. Each constant says what a node with that feature does.
///
/// Nodes announce their features in each heartbeat, and those in the first heartbeat apply to the whole connection. A
/// node uses a feature only after the peer has announced it on the same connection, because an older node would treat
/// its messages as a protocol violation. Unknown bits come from newer nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Features(u16);

impl Features {
    /// Reports the outcome of each job by its number: [`Report`](super::Report).
    pub(crate) const WORK: Self = Self(1 << 0);

    /// Dials a node on request, and forwards such requests to other nodes.
    pub(crate) const CALL_BACK: Self = Self(1 << 1);

    /// Accepts [`MessageType`](super::MessageType) frames, and compares the types of sender and receiver.
    pub(crate) const TYPES: Self = Self(1 << 2);

    /// Understands [`NackReason::Later`](super::NackReason::Later).
    pub(crate) const DELAYS: Self = Self(1 << 3);

    /// Counts jobs that are done after their lane was given up: [`LateDone`](super::LateDone).
    pub(crate) const LATE_OUTCOMES: Self = Self(1 << 4);

    /// Understands [`Flags::HEADERS`](super::Flags::HEADERS).
    pub(crate) const HEADERS: Self = Self(1 << 5);

    /// Understands announcements of a receiver's [kind](super::ReceiverKind).
    pub(crate) const KINDS: Self = Self(1 << 6);

    /// Accepts [`TypeSchema`](super::TypeSchema) frames, and reads messages whose type differs from its own. Such a
    /// node also has [`TYPES`](Self::TYPES).
    pub(crate) const SCHEMAS: Self = Self(1 << 7);

    /// Relays frames between two nodes that cannot dial each other, and accepts relayed frames.
    pub(crate) const RELAY: Self = Self(1 << 8);

    /// Accepts [`Notice`](super::Notice) frames.
    pub(crate) const NOTICES: Self = Self(1 << 9);

    /// Follows and relays streams of broadcasts: see [`TreeNote`](super::TreeNote).
    pub(crate) const TREE: Self = Self(1 << 10);

    /// Answers requests about senders that have no lane to a receiver (protocol rule 19).
    pub(crate) const SENDERS: Self = Self(1 << 11);

    /// Lets a lane keep its last message of credit when that is reclaimed (protocol rule 15). Takes the answers of one node
    /// in several lanes, and understands the response that names the size of one which is too large (protocol rule 34).
    pub(crate) const MANY_PEERS: Self = Self(1 << 12);

    /// No channel uses this connection. Unlike the other bits, this one can change with each heartbeat. While both
    /// nodes set it, heartbeats are less frequent.
    pub(crate) const IDLE: Self = Self(1 << 14);

    /// The features that this node announces.
    pub(crate) const OURS: Self = Self(
        Self::WORK.0
            | Self::CALL_BACK.0
            | Self::TYPES.0
            | Self::DELAYS.0
            | Self::LATE_OUTCOMES.0
            | Self::HEADERS.0
            | Self::KINDS.0
            | Self::SCHEMAS.0
            | Self::RELAY.0
            | Self::NOTICES.0
            | Self::TREE.0
            | Self::SENDERS.0
            | Self::MANY_PEERS.0,
    );

    /// The features that a peer has announced as these bits. Unknown ones are kept.
    pub(crate) const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// The bits by which a heartbeat announces the features.
    pub(super) const fn bits(self) -> u16 {
        self.0
    }

    /// This set without the features of `other`.
    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether this set has all features of `all`.
    pub(crate) const fn has(self, all: Self) -> bool {
        self.0 & all.0 == all.0
    }
}

impl BitOr for Features {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#06x}", self.0)
    }
}
