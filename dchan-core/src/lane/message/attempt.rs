//! The attempt at a job of a queue, and its text in the header `dchan.attempt`.

use std::fmt;

/// What the leader of a queue tells a worker about one attempt at a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Counts from 1. The flags of a message have room only for the first 16.
    pub number: u32,
    /// The job fails for good if this attempt does.
    pub is_last: bool,
    /// The time of the push, in seconds since 1970.
    pub pushed_at: u32,
    /// The group of the job, which has at most 256 bytes.
    pub group: Option<Box<str>>,
    /// The topic to which the job was published, which has at most 255 bytes. It is sent in a header of its own,
    /// because the group takes the whole rest of the text.
    pub topic: Option<Box<str>>,
}

impl Attempt {
    /// Parses the text that the attempt is displayed and sent as. Returns `None` if it is damaged.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // The group is the last field, and may contain spaces.
        let mut fields = text.splitn(4, ' ');
        let number = u32::from_str_radix(fields.next()?, 16).ok()?;
        let is_last = u32::from_str_radix(fields.next()?, 16).ok()? != 0;
        let pushed_at = u32::from_str_radix(fields.next()?, 16).ok()?;
        let group = fields.next().map(Box::from);

        Some(Self { number, is_last, pushed_at, group, topic: None })
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x} {} {:x}", self.number, u8::from(self.is_last), self.pushed_at)?;
        if let Some(group) = &self.group {
            write!(f, " {group}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_written_and_read() {
        for (text, group) in [("12c 1 ff", None), ("12c 1 ff a b", Some("a b".into()))] {
            let attempt =
                Attempt { number: 300, is_last: true, pushed_at: 255, group, topic: None };
            assert_eq!(attempt.to_string(), text);
            assert_eq!(Attempt::parse(text), Some(attempt));
        }
        assert_eq!(Attempt::parse("12c 1"), None);
    }
}
