//! What one subscription must get: each message that is published after it has begun, once and in order, or a gap in
//! its place. It may get earlier ones, but none that its process had taken by then, nor any before those.

use super::Message;
use crate::pattern::{intersection, is_inbox};

/// The error says which promise is broken.
pub(super) type Verdict = Result<(), String>;

macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}
pub(super) use ensure;

/// The promises to one subscription, in the numbers of messages.
#[derive(Clone, Hash)]
pub(super) struct Oracle {
    pub(super) pattern: &'static str,
    /// The first message that it may still get.
    allowed: usize,
    /// The first message that it must still get.
    due: usize,
    /// A gap stands for the messages before this one, until the next message arrives.
    excused: usize,
}

impl Oracle {
    /// The subscription begins when so many messages are `published`, and its process has none from `untaken` on.
    pub(super) fn new(pattern: &'static str, published: usize, untaken: usize) -> Self {
        Self { pattern, allowed: untaken, due: published, excused: 0 }
    }

    pub(super) fn matches(&self, subject: &str) -> bool {
        if is_inbox(subject) {
            return self.pattern == subject;
        }
        intersection(self.pattern, subject).is_some()
    }

    pub(super) fn on_message(&mut self, message: Message, published: &[Message]) -> Verdict {
        let pattern = self.pattern;
        ensure!(message.number >= self.allowed, "{pattern} gets {message:?} again, or too late");
        self.check_complete(&published[..message.number])?;

        self.allowed = message.number + 1;
        self.due = self.due.max(self.allowed);
        self.excused = 0;
        Ok(())
    }

    /// Records a gap when so many messages are `published`.
    pub(super) fn on_gap(&mut self, published: usize) {
        self.excused = published;
    }

    /// Checks that none of the first messages is missing without a gap.
    pub(super) fn check_complete(&self, first_messages: &[Message]) -> Verdict {
        for message in first_messages.iter().skip(self.due.max(self.excused)) {
            ensure!(!self.matches(message.subject), "{} misses {message:?}", self.pattern);
        }
        Ok(())
    }
}
