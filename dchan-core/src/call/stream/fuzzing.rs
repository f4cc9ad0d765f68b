//! The caller's end of a stream without a node, for the fuzzer.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    buffer::{Buffer, Chunk, EncodedItem, unpack},
    bundle::Bundle,
    credit::{Account, Grants, cost_of},
};
use crate::{
    NodeId,
    call::{answer::Answer, envelope::read_head},
};

/// The credit and the buffer of a stream. It panics unless the reader gets exactly the admitted items, in order, and the
/// unread ones exceed the buffer by one item at most.
pub(crate) struct CheckedCaller {
    size: u64,
    account: Account,
    buffer: Buffer,
    grants: Grants,
    /// The responses that the buffer must have.
    unread: VecDeque<Bytes>,
}

impl CheckedCaller {
    pub(crate) fn new(size: u64) -> Self {
        Self {
            size,
            account: Account::new(size),
            buffer: Buffer::default(),
            grants: Grants::new(size),
            unread: VecDeque::new(),
        }
    }

    /// Reads the head of any bytes, as that of a response.
    pub(crate) fn read_head(message: &[u8]) {
        let _head = read_head(message, None);
    }

    /// The number of the next item.
    pub(crate) fn due(&self) -> u64 {
        self.account.count()
    }

    /// Receives a frame with items of these numbers and lengths. Returns whether all were admitted.
    pub(crate) fn receive(&mut self, sent: &[(u64, usize)]) -> bool {
        let first = self.due();
        let mut frame = Vec::new();
        let mut parts = Vec::new();
        for &(number, len) in sent {
            let start = frame.len();
            frame.resize(start + len, number as u8);
            parts.push((number, start..frame.len()));
        }

        let frame = Bytes::from(frame);
        let mut items = Vec::new();
        for (number, range) in parts {
            items.push(EncodedItem { number, message: &frame[range] });
        }
        let is_unbroken = self.buffer.admit(&mut self.account, &items, &frame, None);

        for (due, item) in (first..self.account.count()).zip(&items) {
            assert_eq!(item.number, due);
            self.expect(frame.slice_ref(item.message));
        }
        is_unbroken
    }

    /// Receives a bundle with any bytes as its items. Returns whether it was admitted.
    pub(crate) fn receive_bundle(&mut self, first: u64, items: &[u8]) -> bool {
        let due = self.due();
        let items = Bytes::copy_from_slice(items);
        let bundle = Bundle { schema_update: Bytes::new(), items: items.clone() };
        if !self.buffer.admit_bundle(&mut self.account, NodeId(1), first, bundle) {
            assert_eq!(self.due(), due, "a part of a bundle is counted");
            return false;
        }

        assert_eq!(first, due);
        let mut at = 0;
        for _ in due..self.due() {
            self.expect(items.slice_ref(unpack(&items, &mut at)));
        }
        assert_eq!(at, items.len());
        true
    }

    /// Records an item that was admitted.
    fn expect(&mut self, message: Bytes) {
        let held: u64 = self.unread.iter().map(|message| cost_of(message.len() as u64)).sum();
        assert!(held < self.size, "an item is admitted to a full buffer");
        self.unread.push_back(message);
    }

    pub(crate) fn read_chunk(&mut self) {
        match self.buffer.pop() {
            Some(Chunk::Packed { bytes, mut at, .. }) => {
                while at < bytes.len() {
                    self.read(unpack(&bytes, &mut at));
                }
            }
            Some(Chunk::Bundled { bundle: Bundle { items, .. }, mut at, .. }) => {
                while at < items.len() {
                    self.read(unpack(&items, &mut at));
                }
            }
            Some(Chunk::Single { item: Some(Answer::Remote(response)), .. }) => {
                self.read(&response.message)
            }
            Some(Chunk::Single { .. }) => panic!("the chunk has no encoded item"),
            None => {}
        }
    }

    /// Reads all that is left, which must give the server credit.
    pub(crate) fn finish(mut self) {
        while !self.buffer.is_empty() {
            self.read_chunk();
        }
        assert!(self.unread.is_empty(), "items are missing");
        assert!(self.account.room() > 0, "all is read, and the server has no credit");
    }

    fn read(&mut self, message: &[u8]) {
        assert_eq!(self.unread.pop_front().as_deref(), Some(message));
        if let Some(grant) = self.grants.on_read(cost_of(message.len() as u64), false) {
            self.account.raise_limit(grant.limit);
        }
    }
}
