//! Which messages were published before each recent copy of one lane (rule `summary-replay`).
//!
//! A subscription that began after its receiver had taken a copy needs none of those messages.

use std::collections::VecDeque;

/// Some recent copies of a lane, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SentCopies(VecDeque<SentCopy>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentCopy {
    /// How many copies the lane had had before it.
    position: u64,
    /// All messages with a lower index were published by then.
    published: u64,
}

impl SentCopies {
    /// Adds a copy, and forgets those that say nothing about the messages from `first_kept` on.
    pub(super) fn push(&mut self, position: u64, published: u64, first_kept: u64) {
        while self.0.get(1).is_some_and(|next| next.published <= first_kept) {
            self.0.pop_front();
        }
        if self.0.back().is_none_or(|last| last.published < published) {
            self.0.push_back(SentCopy { position, published });
        }
    }

    /// The index below which all messages were published before a receiver had taken so many `copies`.
    pub(super) fn published_before(&self, copies: u64) -> u64 {
        let taken = self.0.partition_point(|copy| copy.position < copies);
        taken.checked_sub(1).map_or(0, |last| self.0[last].published)
    }

    /// The position of the first copy since the message with this index was published.
    pub(super) fn first_after(&self, index: u64) -> Option<u64> {
        let earlier = self.0.partition_point(|copy| copy.published <= index);
        self.0.get(earlier).map(|copy| copy.position)
    }
}
