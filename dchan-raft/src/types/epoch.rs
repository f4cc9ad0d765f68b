//! The epochs that keep a recovered cluster apart from its former founders (rule `founder-epochs`).

use std::fmt;

use dchan_core::NodeId;
use serde::{Deserialize, Serialize};

/// The generation of a cluster's history, which each [recovery](crate::Recovery) raises. It works as a fencing token.
///
/// The epoch is the upper half of log indexes, terms and view versions. A recovery raises all three to the first number
/// of its epoch, so that they exceed everything that the lost founders may have used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Epoch(u32);

impl Epoch {
    /// The number of epochs that one recovery can choose from, so that two survivors are unlikely to choose the same.
    const CHOICES: u32 = 1 << 16;

    /// The highest epoch that is accepted from another node. It leaves room for thousands of further recoveries.
    pub(crate) const MAX_ANNOUNCED: Self = Self(1 << 29);

    /// Returns the epoch of a log index, term or view version.
    pub(crate) fn of(number: u64) -> Self {
        Self((number >> 32) as u32)
    }

    /// Returns the first log index, term and view version of this epoch.
    pub(crate) fn first_number(self) -> u64 {
        u64::from(self.0) << 32
    }

    /// Returns the epoch of a recovery by this survivor. If two survivors are recovered by mistake, the one with the
    /// lower epoch yields. The choice depends on the random id alone, because their logs may differ in everything else.
    pub(crate) fn next(self, survivor: NodeId) -> Self {
        // The nth recovery chooses among the `CHOICES` epochs from `n * CHOICES` on, so it exceeds every choice that
        // the recovery before it had.
        let recoveries = self.0 / Self::CHOICES + 1;
        let choice = survivor.0 as u32 % Self::CHOICES;
        Self(recoveries * Self::CHOICES + choice)
    }

    pub(crate) fn number(self) -> u32 {
        self.0
    }

    /// Whether the cluster has ever been recovered.
    pub(crate) fn is_recovered(self) -> bool {
        self.0 > 0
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
        let (first, other) =
            (Epoch::default().next(NodeId(1)), Epoch::default().next(NodeId(u64::MAX)));
        assert!(Epoch::default() < first && first < other && other < first.next(NodeId(1)));
        assert_eq!(Epoch::of(other.first_number() + 1000), other);
        assert!(Epoch::of(other.first_number() - 1) < other);
    }
}
