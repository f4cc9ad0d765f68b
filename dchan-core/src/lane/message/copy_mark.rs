//! The metadata that identifies a copy of a broadcast.

use std::fmt;

use crate::wire::NextBroadcast;

/// Identifies the broadcast that a copy belongs to (rules `broadcast-gaps` and `broadcast-retained`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyMark {
    /// Identifies the sequence of broadcasts from one node on one channel.
    pub(crate) stream: u64,
    /// The number of the broadcast in that sequence.
    pub(crate) number: u64,
    /// See [`NextBroadcast::retained_before`].
    pub(crate) retained_before: u64,
    /// The time of the broadcast in microseconds since the Unix epoch, if it is a retained message.
    pub(crate) time: Option<u64>,
    /// The copy is a retained message that is sent after its broadcast, to a receiver that is new or has missed it.
    pub(crate) is_late: bool,
}

impl CopyMark {
    /// The place of this broadcast in its stream.
    pub(crate) fn place(self) -> NextBroadcast {
        NextBroadcast { number: self.number, retained_before: self.retained_before }
    }

    /// The place of the broadcast that follows this one.
    pub(crate) fn following(self) -> NextBroadcast {
        let retained_before = match self.time {
            Some(_) => self.retained_before.saturating_add(1),
            None => 0,
        };
        NextBroadcast { number: self.number.saturating_add(1), retained_before }
    }

    /// Parses the text that the mark is displayed and sent as. Returns `None` if it is damaged.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let stream = u64::from_str_radix(fields.next()?, 16).ok()?;
        let number = u64::from_str_radix(fields.next()?, 16).ok()?;
        let retained_before = u64::from_str_radix(fields.next()?, 16).ok()?;

        // Only a retained message has further fields.
        let time = fields.next().and_then(|time| u64::from_str_radix(time, 16).ok());
        let is_late = fields.next() == Some("late");
        Some(Self { stream, number, retained_before, time, is_late })
    }
}

impl fmt::Display for CopyMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x} {:x} {:x}", self.stream, self.number, self.retained_before)?;
        if let Some(time) = self.time {
            write!(f, " {time:x}")?;
        }
        if self.is_late {
            f.write_str(" late")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        for (time, is_late) in [(None, false), (Some(77), false), (Some(u64::MAX), true)] {
            let mark = CopyMark { stream: u64::MAX, number: 0, retained_before: 26, time, is_late };
            assert_eq!(CopyMark::parse(&mark.to_string()), Some(mark));
        }
        for damaged in ["", "7", "7 2", "7 x 0", "-1 2 0", "7 10000000000000000 0"] {
            assert_eq!(CopyMark::parse(damaged), None, "{damaged:?}");
        }
    }
}
