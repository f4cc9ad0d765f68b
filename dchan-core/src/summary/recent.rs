//! The messages that a publisher keeps for replays, once for all lanes (rule `summary-replay`).

use std::collections::VecDeque;

/// A message as a publisher keeps it.
pub(crate) trait Published {
    fn subject(&self) -> &str;
    /// The memory that it takes, in bytes.
    fn size(&self) -> u64;
}

/// When a message was published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    /// Counts the messages that were kept.
    pub(super) index: u64,
    pub(super) time: u64,
    /// The last round that had begun. Any later round covers the message.
    pub(super) round: u64,
}

/// The most recent messages, oldest first.
///
/// A message that is removed goes to the caller's list `spent`, because its `Drop` must not run under a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recent<M> {
    messages: VecDeque<(Stamp, M)>,
    bytes: u64,
    newest: Option<Stamp>,
    /// The newest message that was removed although a subscription might still need it.
    newest_lost: Option<Stamp>,
}

impl<M: Published> Recent<M> {
    pub(super) fn new() -> Self {
        Self { messages: VecDeque::new(), bytes: 0, newest: None, newest_lost: None }
    }

    pub(super) fn push(&mut self, message: M, time: u64, round: u64) {
        let stamp = Stamp { index: self.next_index(), time, round };
        self.newest = Some(stamp);
        self.bytes += message.size();
        self.messages.push_back((stamp, message));
    }

    pub(super) fn next_index(&self) -> u64 {
        self.newest.map_or(0, |newest| newest.index + 1)
    }

    /// The index of the oldest message, or of the next one if there is none.
    pub(super) fn first_index(&self) -> u64 {
        self.next_index() - self.messages.len() as u64
    }

    /// The last message that was kept, whether or not it still is.
    pub(super) fn newest(&self) -> Option<Stamp> {
        self.newest
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, index: u64) -> Option<&M> {
        let position = index.checked_sub(self.first_index())?;
        self.messages.get(position as usize).map(|(_, message)| message)
    }

    /// Returns the messages from both `index` and `time` on, with their indices.
    pub(super) fn since(&self, index: u64, time: u64) -> impl Iterator<Item = (u64, &M)> {
        let first = self.messages.partition_point(|(stamp, _)| !stamp.is_since(index, time));
        self.messages.range(first..).map(|(stamp, message)| (stamp.index, message))
    }

    /// Whether [`since`](Self::since) lacks a message that a subscription might need.
    pub(super) fn has_lost_since(&self, index: u64, time: u64) -> bool {
        self.newest_lost.is_some_and(|lost| lost.is_since(index, time))
    }

    /// Removes the messages from before `time`, and more until at most `max_bytes` are left. The newest message stays
    /// whatever its size.
    pub(super) fn expire(&mut self, time: u64, max_bytes: u64, spent: &mut Vec<M>) {
        while let Some(&(oldest, _)) = self.messages.front()
            && (oldest.time < time || (self.bytes > max_bytes && self.messages.len() > 1))
        {
            self.newest_lost = Some(oldest);
            self.pop(spent);
        }
    }

    /// Removes the messages that no subscription needs, because all receivers have answered `round`.
    pub(super) fn release(&mut self, round: u64, spent: &mut Vec<M>) {
        while self.messages.front().is_some_and(|(oldest, _)| oldest.round < round) {
            self.pop(spent);
        }
    }

    fn pop(&mut self, spent: &mut Vec<M>) {
        if let Some((_, message)) = self.messages.pop_front() {
            self.bytes -= message.size();
            spent.push(message);
        }
        if self.messages.len() < self.messages.capacity() / 8 {
            self.messages.shrink_to(2 * self.messages.len());
        }
    }
}

impl Stamp {
    fn is_since(self, index: u64, time: u64) -> bool {
        self.index >= index && self.time >= time
    }
}
