//! The fuzzer's entry point for the items that a server sends to a caller.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    buffer::{Buffer, Chunk, EncodedItem, unpack},
    credit::{Account, Grants, cost_of},
};
use crate::{
    call::{answer::Answer, envelope::read_head},
    fuzzing::Input,
};

/// Feeds in items with any numbers and sizes, and reads them in between. The reader must get exactly the admitted ones, in
/// order, and the unread ones must exceed the buffer by one item at most.
pub fn stream_items(data: &[u8]) {
    let _head = read_head(data, None);

    let mut input = Input::new(data);
    let mut caller = Caller::new(u64::from(input.byte()).pow(2) + 1);
    while !input.is_empty() {
        match input.byte() % 8 {
            0 => caller.read_chunk(),
            items => {
                let is_unbroken = caller.receive(items, &mut input);
                if !is_unbroken {
                    break;
                }
            }
        }
    }

    while !caller.buffer.is_empty() {
        caller.read_chunk();
    }
    assert!(caller.unread.is_empty(), "items are missing");
    assert!(caller.account.room() > 0, "all is read, and the server has no credit");
}

struct Caller {
    size: u64,
    account: Account,
    buffer: Buffer,
    grants: Grants,
    /// The responses that the buffer must have.
    unread: VecDeque<Bytes>,
}

impl Caller {
    fn new(size: u64) -> Self {
        Self {
            size,
            account: Account::new(size),
            buffer: Buffer::default(),
            grants: Grants::new(size),
            unread: VecDeque::new(),
        }
    }

    /// Receives a frame with `count` items. Returns whether all were admitted.
    fn receive(&mut self, count: u8, input: &mut Input<'_>) -> bool {
        let first = self.account.count();
        let mut frame = Vec::new();
        let mut parts = Vec::new();
        for due in first..first + u64::from(count) {
            let number = input.near(due);
            let start = frame.len();
            frame.resize(start + usize::from(input.byte()).pow(2) / 2, due as u8);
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
            let held: u64 = self.unread.iter().map(|message| cost_of(message.len() as u64)).sum();
            assert!(held < self.size, "an item is admitted to a full buffer");
            self.unread.push_back(frame.slice_ref(item.message));
        }
        is_unbroken
    }

    fn read_chunk(&mut self) {
        match self.buffer.pop() {
            Some(Chunk::Packed { bytes, mut at, .. }) => {
                while at < bytes.len() {
                    self.read(unpack(&bytes, &mut at));
                }
            }
            Some(Chunk::Single { item: Some(Answer::Remote(response)), .. }) => {
                self.read(&response.message)
            }
            Some(Chunk::Single { .. }) => panic!("the chunk has no encoded item"),
            None => {}
        }
    }

    fn read(&mut self, message: &[u8]) {
        assert_eq!(self.unread.pop_front().as_deref(), Some(message));
        if let Some(grant) = self.grants.on_read(cost_of(message.len() as u64), false) {
            self.account.raise_limit(grant.limit);
        }
    }
}
