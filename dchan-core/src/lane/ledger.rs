//! Accounting of message outcomes on the sending node.

use std::{fmt, ops::AddAssign};

/// Counts the outcomes of the messages that a node has accepted for a namespace.
///
/// The equation `accepted = taken + unknown + dropped + in_flight` holds at all times; see [`Ledger::balances`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
#[non_exhaustive]
#[doc(alias = "statistics")]
#[doc(alias = "counters")]
pub struct Ledger {
    /// Messages for which a send returned `Ok`.
    pub accepted: u64,
    /// Messages that a receiver has handed to its application. A job counts once a worker has finished it.
    pub taken: u64,
    /// Messages with an unknown outcome: their receiver was lost after they were sent, and may or may not have taken
    /// them. See [`ReceiptError::Unknown`](crate::ReceiptError::Unknown).
    pub unknown: u64,
    /// Messages that were discarded without being taken.
    pub dropped: Dropped,
    /// Messages without an outcome yet. They are buffered on this node, in transit, or buffered at their receiver.
    pub in_flight: u64,
    /// The number of times that a message was moved from one receiver to another. This is not part of the equation.
    pub rerouted: u64,
    /// The copies of broadcasts among `unknown` and `dropped.decode`.
    #[serde(skip)]
    pub(crate) lost_copies: Lost,
}

/// Counts of messages that were not taken, or may not have been.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lost {
    pub(crate) unknown: u64,
    pub(crate) dropped: u64,
}

/// Counts of discarded messages, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
#[non_exhaustive]
pub struct Dropped {
    /// Messages that the receiver could not decode.
    pub decode: u64,
    /// Messages that still had no receiver when the node shut down, and dead letters that were discarded because too
    /// many were waiting for a receiver.
    pub no_receiver: u64,
    /// Jobs that a worker refused, or that exhausted their attempts.
    pub failed: u64,
    /// Copies of [broadcasts](crate::Sender::broadcast) whose receiver left before taking them.
    pub left: u64,
}

impl Dropped {
    /// Returns the sum over all reasons.
    pub fn total(&self) -> u64 {
        self.for_senders() + self.left
    }

    /// Returns the number of messages that are reported to senders as lost. Broadcast copies for receivers that have
    /// left are not included.
    pub(crate) fn for_senders(&self) -> u64 {
        self.decode + self.no_receiver + self.failed
    }
}

impl Ledger {
    /// Returns whether every accepted message is accounted for: `accepted = taken + unknown + dropped + in_flight`.
    pub fn balances(&self) -> bool {
        self.accepted == self.taken + self.unknown + self.dropped.total() + self.in_flight
    }

    /// Returns the messages that senders count as lost, except copies of broadcasts.
    pub(crate) fn lost_without_copies(&self) -> Lost {
        Lost {
            unknown: self.unknown - self.lost_copies.unknown,
            dropped: self.dropped.for_senders() - self.lost_copies.dropped,
        }
    }
}

impl Lost {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl AddAssign for Lost {
    fn add_assign(&mut self, other: Self) {
        self.unknown += other.unknown;
        self.dropped += other.dropped;
    }
}

impl AddAssign for Ledger {
    fn add_assign(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.taken += other.taken;
        self.unknown += other.unknown;
        self.dropped.decode += other.dropped.decode;
        self.dropped.no_receiver += other.dropped.no_receiver;
        self.dropped.failed += other.dropped.failed;
        self.dropped.left += other.dropped.left;
        self.in_flight += other.in_flight;
        self.rerouted += other.rerouted;
        self.lost_copies += other.lost_copies;
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "accepted={} taken={} unknown={} dropped={} in-flight={}",
            self.accepted,
            self.taken,
            self.unknown,
            self.dropped.total(),
            self.in_flight
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_add_up() {
        let dropped = Dropped { decode: 1, no_receiver: 4, failed: 1, left: 1 };
        let one = Ledger {
            accepted: 15,
            taken: 1,
            unknown: 2,
            dropped,
            in_flight: 5,
            rerouted: 6,
            ..Ledger::default()
        };
        assert!(one.balances());
        assert_eq!(one.to_string(), "accepted=15 taken=1 unknown=2 dropped=7 in-flight=5");
        let mut sum = one;
        sum += one;
        assert!(sum.balances());
        assert_eq!((sum.accepted, sum.taken, sum.unknown), (30, 2, 4));
        assert_eq!(sum.dropped, Dropped { decode: 2, no_receiver: 8, failed: 2, left: 2 });
        assert_eq!((sum.in_flight, sum.rerouted), (10, 12));
        let wrong = [
            Ledger { accepted: 16, ..one },
            Ledger { taken: 0, ..one },
            Ledger { unknown: 3, ..one },
            Ledger { in_flight: 4, ..one },
            Ledger { dropped: Dropped { decode: 2, ..dropped }, ..one },
        ];
        assert!(wrong.iter().all(|ledger| !ledger.balances()));
    }
}
