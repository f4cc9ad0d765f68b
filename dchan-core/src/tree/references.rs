//! Counts references, so that a follower never drops bytes for which a reference is still on its way.
//!
//! A *reference* names a range of the stream that the follower keeps, in place of a frame's bytes. With `Trim`, the
//! origin of the stream lets the follower drop the bytes below an offset, and with `Leave` all of them.
//!
//! References travel in the lanes, and `Trim` and `Leave` in the control lane, which can overtake them. Each of these
//! orders therefore names the number of references that must arrive first. A *round* lasts from one `Trim` to the next.
//! The origin sends a `Trim` only after the follower has applied the previous one. References of at most two rounds are
//! therefore on their way, and a reference only has to say whether its round is odd.

use crate::wire::Order;

/// The origin's count for one follower.
#[derive(Debug)]
pub(crate) struct SentReferences {
    /// The follower keeps the stream from this offset on.
    kept_from: u64,
    is_odd_round: bool,
    /// The number of references in the current round.
    in_round: u64,
    /// The number of references in all rounds together.
    in_all: u64,
    /// The follower has not applied the last `Trim` yet.
    awaits_trim: bool,
}

impl SentReferences {
    /// The count for a follower that joins at the offset `from`.
    pub(crate) fn new(from: u64) -> Self {
        Self { kept_from: from, is_odd_round: false, in_round: 0, in_all: 0, awaits_trim: false }
    }

    /// The lowest offset to which a reference may be sent.
    pub(crate) fn kept_from(&self) -> u64 {
        self.kept_from
    }

    /// Counts a reference, and returns whether its round is odd.
    pub(crate) fn count(&mut self) -> bool {
        self.in_round += 1;
        self.in_all += 1;
        self.is_odd_round
    }

    /// Ends the round, and returns the order to drop the stream `below` an offset. `None` if the follower has not
    /// applied the last `Trim` yet.
    pub(crate) fn trim(&mut self, below: u64) -> Option<Order> {
        if self.awaits_trim {
            return None;
        }

        let references = self.in_round;
        self.in_round = 0;
        self.is_odd_round = !self.is_odd_round;
        self.kept_from = below;
        self.awaits_trim = true;
        Some(Order::Trim { below, references })
    }

    /// Records that the follower has applied the last `Trim`.
    pub(crate) fn on_trimmed(&mut self) {
        self.awaits_trim = false;
    }

    /// The last order for the follower.
    pub(crate) fn leave(&self) -> Order {
        Order::Leave { references: self.in_all }
    }
}

/// The follower's count.
#[derive(Debug, Default)]
pub(crate) struct ReceivedReferences {
    /// The counts of the even and the odd round.
    in_rounds: [u64; 2],
    /// The index of the round that the next `Trim` ends.
    round: usize,
    /// The number of references in all rounds together.
    in_all: u64,
    trim: Option<PendingTrim>,
    /// The total number of references that the origin has sent, once its `Leave` has said so.
    final_count: Option<u64>,
}

/// A `Trim` that waits for the references of its round.
#[derive(Clone, Copy, Debug)]
struct PendingTrim {
    below: u64,
    references: u64,
}

impl ReceivedReferences {
    /// Counts a reference that has arrived.
    pub(crate) fn count(&mut self, is_odd_round: bool) {
        self.in_rounds[usize::from(is_odd_round)] += 1;
        self.in_all += 1;
    }

    /// Records a `Trim`.
    pub(crate) fn on_trim(&mut self, below: u64, references: u64) {
        self.trim = Some(PendingTrim { below, references });
    }

    /// Records the `Leave`.
    pub(crate) fn on_leave(&mut self, references: u64) {
        self.final_count = Some(references);
    }

    /// Returns the offset of the last `Trim` once, when all references of its round have arrived.
    pub(crate) fn take_due_trim(&mut self) -> Option<u64> {
        let trim = self.trim?;
        if self.in_rounds[self.round] < trim.references {
            return None;
        }

        // The next round keeps its count, because some of its references may have arrived already.
        self.trim = None;
        self.in_rounds[self.round] = 0;
        self.round ^= 1;
        Some(trim.below)
    }

    /// Whether the follower was told to leave, and all references have arrived.
    pub(crate) fn is_over(&self) -> bool {
        self.final_count.is_some_and(|count| self.in_all >= count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_of_the_next_round_does_not_stand_in_for_a_late_one() {
        let (mut sent, mut received) = (SentReferences::new(0), ReceivedReferences::default());
        for below in [10, 20, 30] {
            let late = sent.count();
            let Some(Order::Trim { references, .. }) = sent.trim(below) else {
                panic!("no trim")
            };
            assert_eq!(sent.trim(below + 5), None, "the last one is not applied yet");
            received.count(sent.count());
            received.on_trim(below, references);
            assert_eq!(received.take_due_trim(), None);
            received.count(late);
            assert_eq!([(); 2].map(|()| received.take_due_trim()), [Some(below), None]);
            sent.on_trimmed();
        }
        let late = sent.count();
        let Order::Leave { references } = sent.leave() else {
            panic!("no leave")
        };
        received.on_leave(references);
        assert!(!received.is_over());
        received.count(late);
        assert!(received.is_over());
    }
}
