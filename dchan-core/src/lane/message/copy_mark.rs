//! The metadata that identifies a copy of a broadcast.

use std::fmt;

/// Identifies the broadcast that a copy belongs to (protocol rules 40 and 42).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyMark {
    /// Identifies the sequence of broadcasts from one node on one channel.
    pub(crate) stream: u64,
    /// The number of the broadcast in that sequence.
    pub(crate) number: u64,
    /// The time of the broadcast in microseconds since the Unix epoch, if it is a retained message.
    pub(crate) time: Option<u64>,
    /// The copy is a retained message that is sent after its broadcast, to a receiver that is new or has missed it.
    pub(crate) is_late: bool,
}

impl CopyMark {
    /// Parses the text that the mark is displayed and sent as. Returns `None` if it is damaged.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let stream = u64::from_str_radix(fields.next()?, 16).ok()?;
        let number = u64::from_str_radix(fields.next()?, 16).ok()?;

        // Only a retained message has further fields.
        let time = fields.next().and_then(|time| u64::from_str_radix(time, 16).ok());
        let is_late = fields.next() == Some("late");
        Some(Self { stream, number, time, is_late })
    }
}

impl fmt::Display for CopyMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x} {:x}", self.stream, self.number)?;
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
            let mark = CopyMark { stream: u64::MAX, number: 0, time, is_late };
            assert_eq!(CopyMark::parse(&mark.to_string()), Some(mark));
        }
        for damaged in ["", "7", "7 x", "-1 2", "7 10000000000000000"] {
            assert_eq!(CopyMark::parse(damaged), None, "{damaged:?}");
        }
    }
}
