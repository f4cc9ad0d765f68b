//! Marks unsent requests in the send buffer as cancelled.

use super::SendBuffer;
use crate::wire::{Chunk, HEADER, withdraw_record};

impl SendBuffer {
    /// Marks the `nth` message of this buffer, from 0 on, as withdrawn. It must be a request: the lane still sends it,
    /// but its server does not run it. Returns `false` if a part of it has been sent.
    pub(in crate::lane) fn withdraw(&mut self, mut nth: u64) -> bool {
        for at in 0..self.frames.len() {
            let frame = &mut self.frames[at];
            let count = u64::from(frame.count);
            if nth >= count {
                nth -= count;
            } else if frame.chunk.is_some() {
                return self.withdraw_large(at);
            } else {
                withdraw_record(&mut frame.buf[HEADER..], nth);
                return true;
            }
        }
        let is_here = nth < self.open.messages;
        if is_here {
            withdraw_record(&mut self.arena.writable()[HEADER..], nth);
        }
        is_here
    }

    /// Marks the large request that ends in the frame at `last` as withdrawn. It is still sent, but the server does not
    /// run it. Returns `false` if a part of it was sent before.
    fn withdraw_large(&mut self, last: usize) -> bool {
        let begins = |at: &usize| self.frames[*at].chunk.is_some_and(|chunk| chunk.first);
        let Some(first) = (0..=last).rev().find(begins) else { return false };
        for frame in self.frames.range_mut(first..=last) {
            let Some(chunk) = &mut frame.chunk else { continue };
            chunk.flags = chunk.flags.withdrawn();
            let at = &mut frame.buf[HEADER..];
            Chunk::put(at, chunk.first, chunk.last, chunk.flags, chunk.total);
        }
        true
    }
}
