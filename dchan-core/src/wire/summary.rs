//! The messages by which a receiver of subjects tells a publisher what it wants (see
//! `docs/internals/protocol/subjects.md`).
//!
//! The receiver numbers its subscriptions from 1 on. A publisher has *applied* a number when it sends all that the
//! subscriptions up to that number want, and has replayed what they may have missed.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number that a publisher without a summary has applied: it sends all that any subscription wants.
pub(crate) const APPLIED_ALL: u64 = u64::MAX;

/// An entry of a summary: the hash of a subject, or of the beginning of subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Entry(#[serde(with = "postcard::fixint::le")] pub(crate) u32);

/// What a publisher says of its filter for one lane. It does so in each connection, and when it asks for something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct FilterState {
    /// The [sequence number](Update::sequence) of the last update that has arrived whole, or 0.
    pub(crate) sequence: u64,
    pub(crate) has_summary: bool,
    pub(crate) request: FilterRequest,
}

/// What a publisher needs from a receiver, or wants it to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct FilterRequest {
    /// Asks for an update, unless one has answered this round (rule `summary-flush`).
    pub(crate) round: u64,
    /// Asks for [`UpdateKind::Everything`], because the summary saves nothing.
    pub(crate) wants_end: bool,
    /// The lane ends, and the subscriptions that depend on a later number than this may have missed messages.
    pub(crate) ends_after: Option<u64>,
}

/// A part of an update. The publisher applies the parts together, when the last one has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct UpdatePart {
    pub(crate) added: Vec<Entry>,
    pub(crate) removed: Vec<Entry>,
    /// Only the last part has this.
    pub(crate) update: Option<Update>,
}

/// A change of a summary, without its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Update {
    /// Counts the updates of the lane, from 1 on.
    pub(crate) sequence: u64,
    pub(crate) kind: UpdateKind,
    /// The number of the newest subscription.
    pub(crate) number: u64,
    /// The last [round](FilterRequest::round) that the publisher has asked for.
    pub(crate) round: u64,
    /// When the oldest subscription began that needs this update. `None` if there is no such subscription.
    pub(crate) began: Option<Began>,
}

/// When a subscription began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Began {
    /// In microseconds. On the wire, this is the earliest time that the publisher's clock can have shown then
    /// (rule `summary-time`).
    pub(crate) time: u64,
    /// How many copies of the lane the receiver had taken.
    pub(crate) copies: u64,
}

/// What the entries of an update are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum UpdateKind {
    /// The changes since the last update.
    Changes,
    /// A whole summary, which replaces any other.
    Whole,
    /// There are none: the publisher forgets the summary, and sends everything.
    Everything,
}

/// Tells the receiver for which of its subscriptions a copy is. A copy without a note is for those up to the last number
/// that a note has named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FilterNote {
    /// The publisher has applied this number.
    Applied(u64),
    /// The copy is a replay, for the subscriptions that depend on one of these `numbers`. The lane had had `position`
    /// copies when the message was published.
    Replay { numbers: Numbers, position: u64 },
    /// The copy has no message. It stands for those that the publisher no longer has for a replay.
    Lost(Numbers),
}

/// The numbers of subscriptions that one update has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Numbers {
    pub(crate) after: u64,
    pub(crate) last: u64,
}

impl Numbers {
    pub(crate) fn contains(self, number: u64) -> bool {
        self.after < number && number <= self.last
    }
}

impl FilterNote {
    /// The number that the publisher has applied.
    pub(crate) fn applied(self) -> u64 {
        match self {
            Self::Applied(number) => number,
            Self::Replay { numbers, .. } | Self::Lost(numbers) => numbers.last,
        }
    }

    /// Parses the text that the note is displayed and sent as. Returns `None` if it is damaged.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let kind = fields.next()?;
        let mut next = || u64::from_str_radix(fields.next()?, 16).ok();

        match kind {
            "a" => Some(Self::Applied(next()?)),
            "r" => {
                let numbers = Numbers { after: next()?, last: next()? };
                Some(Self::Replay { numbers, position: next()? })
            }
            "l" => Some(Self::Lost(Numbers { after: next()?, last: next()? })),
            _ => None,
        }
    }
}

impl fmt::Display for FilterNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Applied(number) => write!(f, "a {number:x}"),
            Self::Replay { numbers: Numbers { after, last }, position } => {
                write!(f, "r {after:x} {last:x} {position:x}")
            }
            Self::Lost(Numbers { after, last }) => write!(f, "l {after:x} {last:x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_read_as_it_was_written() {
        let numbers = Numbers { after: 26, last: APPLIED_ALL };
        for note in [
            FilterNote::Applied(0),
            FilterNote::Replay { numbers, position: 300 },
            FilterNote::Lost(numbers),
        ] {
            assert_eq!(FilterNote::parse(&note.to_string()), Some(note));
        }
        for damaged in ["", "a", "a x", "r 1 2", "l 1", "b 1", "a 10000000000000000"] {
            assert_eq!(FilterNote::parse(damaged), None, "{damaged:?}");
        }
    }
}
