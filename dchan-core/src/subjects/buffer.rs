//! The messages that wait for one subscription, and the gaps between them.

use std::{collections::VecDeque, mem, task::Waker};

use super::message::ErasedMessage;
use crate::{RecvError, lane::DEFAULT_CAPACITY};

/// What `recv` returns.
pub(super) type Received = Result<ErasedMessage, RecvError>;

/// A bounded queue, which has no allocation while it is empty. The methods that add to it return the task to wake once
/// its lock is released.
pub(super) struct Buffer {
    entries: VecDeque<Entry>,
    /// The encoded size of the entries.
    bytes: usize,
    pub(super) max_messages: usize,
    pub(super) max_bytes: usize,
    /// Messages may have been missed after the last entry.
    ends_with_gap: bool,
    has_node_stopped: bool,
    reader: Option<Waker>,
}

struct Entry {
    /// The message, or the error that stands in for one which cannot be decoded.
    received: Received,
    bytes: usize,
    follows_gap: bool,
}

impl Buffer {
    pub(super) fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            max_messages: DEFAULT_CAPACITY.messages as usize,
            max_bytes: DEFAULT_CAPACITY.bytes as usize,
            ends_with_gap: false,
            has_node_stopped: false,
            reader: None,
        }
    }

    /// Appends a message, or a gap if there is no room for it. An empty buffer takes a message of any size.
    #[must_use]
    pub(super) fn push(&mut self, received: &Received, bytes: usize) -> Option<Waker> {
        let fits = self.entries.len() < self.max_messages && self.bytes + bytes <= self.max_bytes;
        if !fits && !self.entries.is_empty() {
            return self.push_gap();
        }

        let follows_gap = mem::take(&mut self.ends_with_gap);
        self.entries.push_back(Entry { received: received.clone(), bytes, follows_gap });
        self.bytes += bytes;
        self.reader.take()
    }

    /// Appends a gap, unless the buffer ends with one.
    #[must_use]
    pub(super) fn push_gap(&mut self) -> Option<Waker> {
        self.ends_with_gap = true;
        self.reader.take()
    }

    /// Ends the buffer behind what it has.
    #[must_use]
    pub(super) fn on_node_stopped(&mut self) -> Option<Waker> {
        self.has_node_stopped = true;
        self.reader.take()
    }

    /// Removes the oldest message or gap. If there is none, `reader` is woken by the next.
    pub(super) fn pop(&mut self, reader: Option<&Waker>) -> Option<Received> {
        let is_gap_next = match self.entries.front_mut() {
            Some(first) => &mut first.follows_gap,
            None => &mut self.ends_with_gap,
        };
        if mem::take(is_gap_next) {
            return Some(Err(RecvError::Gap));
        }

        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry.bytes;
            if self.entries.is_empty() {
                // Most subscriptions are idle most of the time, and there may be a million.
                self.entries = VecDeque::new();
            }
            return Some(entry.received);
        }
        if self.has_node_stopped {
            return Some(Err(RecvError::NodeStopped));
        }

        if let Some(reader) = reader {
            self.reader = Some(reader.clone());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_empty_buffer_has_no_allocation_and_a_full_one_does_not_grow() {
        let mut buffer = Buffer::new();
        buffer.max_messages = 4;
        assert!(buffer.push_gap().is_none());
        assert_eq!(buffer.entries.capacity(), 0);

        let message: Received = Ok(Arc::new(()));
        for _ in 0..1000 {
            assert!(buffer.push(&message, 10).is_none());
        }
        assert_eq!((buffer.entries.len(), buffer.bytes), (4, 40));

        while buffer.pop(None).is_some() {}
        assert_eq!((buffer.entries.capacity(), buffer.bytes), (0, 0));
    }
}
