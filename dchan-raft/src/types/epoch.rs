use std::fmt;

use serde::{Deserialize, Serialize};

/// The generation of a cluster's history, which each [recovery](crate::Recovery) raises. It works as a fencing token.
///
/// The epoch is the upper half of log indexes, terms and view versions. A recovery raises all three to the first number
/// of its epoch, so that they exceed everything that the lost founders may have used. Nodes of releases without epochs
/// therefore follow a recovered cluster too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Epoch(u32);

impl Epoch {
    /// The number of epochs that one recovery can choose from, so that each survivor has its own.
    pub(crate) const RANKS: u32 = 16;

    /// The highest epoch that is accepted from another node. It leaves room for millions of further recoveries.
    pub(crate) const MAX_ANNOUNCED: Self = Self(1 << 29);

    /// Returns the epoch of a log index, term or view version.
    pub(crate) fn of(number: u64) -> Self {
        Self((number >> 32) as u32)
    }

    /// Returns the first log index, term and view version of this epoch.
    pub(crate) fn first_number(self) -> u64 {
        u64::from(self.0) << 32
    }

    /// Returns the epoch of a recovery by the survivor with this rank. If two survivors are recovered by mistake, their
    /// epochs differ, and the lower one yields to the higher one.
    pub(crate) fn next(self, rank: u32) -> Self {
        Self((self.0 / Self::RANKS + 1) * Self::RANKS + rank.min(Self::RANKS - 1))
    }

    /// Whether the cluster has ever been recovered.
    pub(crate) fn is_recovered(self) -> bool {
        self.0 > 0
    }

    pub(crate) fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_exceeds_those_of_all_survivors_before_it() {
        let (first, other) = (Epoch::default().next(0), Epoch::default().next(99));
        assert!(Epoch::default() < first && first < other && other < first.next(0));
        assert_eq!(Epoch::of(other.first_number() + 1000), other);
        assert!(Epoch::of(other.first_number() - 1) < other);
    }
}
