//! The send buffer of a lane. Messages are encoded directly into the frames that will carry them.

mod arena;
mod record_writer;
mod shared;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use self::arena::Arena;
pub(super) use self::record_writer::put;
pub(crate) use self::{
    record_writer::{EncodeFault, RecordWriter},
    shared::{EncodedOnce, SharedEncoder},
};
use super::{Slice, Volume};
use crate::{
    codec::EncodeError,
    wire::{Chunk, DataHeader, Flags, HEADER, RECORD_HEADER, Records, withdraw_record},
};

/// The body of a frame whose header is not written yet: some messages, or one part of a large message.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct UnsentFrame {
    buf: BytesMut,
    /// The body, if other lanes share it. `buf` is empty then.
    shared: Option<Slice>,
    pub(super) count: u32,
    pub(super) bytes: u64,
    pub(super) chunk: Option<ChunkHeader>,
    /// Announces the type of the messages from this frame on. Sent right before it.
    pub(super) type_frame: Option<Bytes>,
}

/// Which part of a large message a frame has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct ChunkHeader {
    pub(super) first: bool,
    pub(super) last: bool,
    pub(super) flags: Flags,
    pub(super) total: u64,
}

impl UnsentFrame {
    /// Writes the header. The frame never changes from now on.
    pub(super) fn into_sent(mut self, header: &DataHeader) -> SentFrame {
        if self.is_shared() {
            self.make_headers();
        }
        header.put(&mut self.buf, self.chunk.is_some());
        SentFrame {
            payload: self.buf.freeze(),
            shared: self.shared.into_iter().collect(),
            first_seq: header.first_seq,
            count: self.count,
            bytes: self.bytes,
            chunk: self.chunk,
            type_frame: self.type_frame,
        }
    }

    /// How many messages end in the frame, and how many bytes of messages are in it.
    pub(super) fn volume(&self) -> Volume {
        Volume::new(u64::from(self.count), self.bytes)
    }

    /// Whether other lanes share the body.
    pub(super) fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Splits off the first messages, as many as `at_most` allows. `None` if not even one fits. The frame must not fit
    /// as a whole, nor be a part of a large message.
    pub(super) fn split(&mut self, at_most: Volume) -> Option<UnsentFrame> {
        let (mut at, mut count, mut bytes) = (HEADER, 0, 0);
        for record in self.records() {
            let len = record.body.len() as u64;
            if u64::from(count) == at_most.messages || bytes + len > at_most.bytes {
                break;
            }
            (at, count, bytes) = (at + RECORD_HEADER + record.body.len(), count + 1, bytes + len);
        }
        if count == 0 {
            return None;
        }
        let shared = self.shared.as_mut().map(|slice| slice.split_to(at - HEADER));
        let buf = if shared.is_some() {
            BytesMut::new()
        } else {
            self.split_buffer(at)
        };
        (self.count, self.bytes) = (self.count - count, self.bytes - bytes);
        let type_frame = self.type_frame.take();
        Some(UnsentFrame { buf, shared, count, bytes, chunk: None, type_frame })
    }

    /// Returns the first `at` bytes of the buffer, and keeps the others behind a new header.
    fn split_buffer(&mut self, at: usize) -> BytesMut {
        let mut tail = BytesMut::with_capacity(HEADER + self.buf.len() - at);
        tail.extend_from_slice(&[0; HEADER]);
        tail.extend_from_slice(&self.buf[at..]);
        self.buf.truncate(at);
        std::mem::replace(&mut self.buf, tail)
    }

    /// The messages in the frame, which must not be a part of a large one.
    fn records(&self) -> Records {
        let own = || Bytes::copy_from_slice(&self.buf[HEADER..]);
        Records(self.shared.as_ref().map_or_else(own, Slice::bytes))
    }
}

/// A frame that was given to a connection, kept until its messages are settled.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub(super) struct SentFrame {
    /// The whole frame, or only its headers if the body is `shared`.
    pub(super) payload: Bytes,
    shared: Vec<Slice>,
    pub(super) first_seq: u64,
    pub(super) count: u32,
    pub(super) bytes: u64,
    pub(super) chunk: Option<ChunkHeader>,
    pub(super) type_frame: Option<Bytes>,
}

impl SentFrame {
    /// Whether all messages of the frame are settled if all below the number `seq` are.
    pub(super) fn is_settled_by(&self, seq: u64) -> bool {
        match self.chunk {
            Some(_) => self.first_seq < seq,
            None => self.first_seq + u64::from(self.count) <= seq,
        }
    }

    /// The numbers of the messages that are in the frame, or of which a part is.
    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        let count = if self.chunk.is_some() { 1 } else { u64::from(self.count) };
        self.first_seq..self.first_seq + count
    }

    /// How many messages end in the frame, and how many bytes of messages are in it.
    pub(super) fn volume(&self) -> Volume {
        Volume::new(u64::from(self.count), self.bytes)
    }

    /// The messages in the frame, which must not be a part of a large one.
    pub(super) fn records(&self) -> Records {
        Records(self.body())
    }

    /// The part of a large message that the frame has.
    pub(super) fn chunk_body(&self) -> Bytes {
        self.body()
    }

    /// Makes the frame unsent again, after it was lost with its connection. It then has its own copy of a shared body.
    pub(super) fn into_unsent(self) -> UnsentFrame {
        let buf = if self.shared.is_empty() {
            // Copied if another frame is in the same buffer, or the old connection still holds this one.
            self.payload.try_into_mut().unwrap_or_else(|held| BytesMut::from(&held[..]))
        } else {
            self.assemble()
        };
        let SentFrame { count, bytes, chunk, type_frame, .. } = self;
        UnsentFrame { buf, shared: None, count, bytes, chunk, type_frame }
    }
}

/// Holds the accepted but unsent messages of a lane in frames, oldest first. New messages are encoded into the last
/// frame, called the open frame.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
#[repr(C)]
pub(super) struct SendBuffer {
    // The fields used for every message come first, so that they share cache lines: see `OutLane`.
    /// Where the open frame ends in the arena. 0 if it has no message.
    filled: usize,
    /// The messages in the open frame.
    open: Volume,
    arena: Arena,
    /// The frames that are closed.
    frames: VecDeque<UnsentFrame>,
    /// The frames of the large message that is being written. They are not a part of the [`RecordWriter`], so that it
    /// needs no destructor.
    spilled: Vec<UnsentFrame>,
    /// Announces the type of the next message, if that is another one. Sent right before the open frame.
    pub(super) type_frame: Option<Box<Bytes>>,
    /// The largest message that the receiver accepts, in bytes, once it has announced that.
    pub(super) largest: Option<u64>,
}

impl SendBuffer {
    /// Whether no message waits to be sent.
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.open.messages == 0
    }

    /// Whether the open frame has no message. Right after [`append`](Self::append), this means that the message has
    /// filled its frame, or is large.
    #[inline]
    pub(super) fn has_filled_frame(&self) -> bool {
        self.open.messages == 0
    }

    /// How many messages wait to be sent.
    #[cfg(test)]
    pub(super) fn messages(&self) -> u64 {
        self.volume().messages
    }

    /// The number and the bytes of the messages that wait to be sent, counted anew.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn volume(&self) -> Volume {
        self.frames.iter().fold(self.open, |sum, frame| sum + frame.volume())
    }

    /// Encodes a message behind all others: into the open frame, or into frames of its own if it is large. Returns the
    /// size of its body in bytes, which may be at most `max`, and at most what the receiver accepts. An error changes
    /// nothing.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append(
        &mut self,
        flags: Flags,
        max: u64,
        encode: impl FnOnce(&mut RecordWriter<'_>) -> Result<(), EncodeError>,
    ) -> Result<u64, EncodeFault> {
        let mut writer = RecordWriter::begin(self, max);
        let fault = match encode(&mut writer) {
            Ok(()) => match writer.finish(flags) {
                Ok(len) => return Ok(len),
                Err(fault) => fault,
            },
            Err(why) => EncodeFault::Encode(why),
        };
        self.discard_spilled();
        Err(fault)
    }

    /// Frees the frames of a large message that was not completed.
    #[cold]
    fn discard_spilled(&mut self) {
        self.spilled = Vec::new();
    }

    /// Closes the open frame, so that the next message begins another one. `type_frame` is sent right before that.
    pub(super) fn announce_type(&mut self, type_frame: Bytes) {
        self.close_frame();
        self.type_frame = Some(Box::new(type_frame));
    }

    /// Adds `news` to what is announced before the frame with the last message. `begin`: how such an announcement begins,
    /// if there is none.
    pub(super) fn extend_announcement(&mut self, begin: &[u8], news: &[u8]) {
        let extend = |known: Option<&Bytes>| {
            let known = known.map_or(begin, |known| &known[..]);
            Bytes::from([known, news].concat())
        };
        if self.open.messages > 0 {
            let extended = extend(self.type_frame.as_deref());
            self.type_frame = Some(Box::new(extended));
            return;
        }
        let begins = |frame: &&mut UnsentFrame| frame.chunk.is_none_or(|chunk| chunk.first);
        if let Some(frame) = self.frames.iter_mut().rev().find(begins) {
            frame.type_frame = Some(extend(frame.type_frame.as_ref()));
        }
    }

    /// The oldest frame. If it is the open one, it is closed.
    pub(super) fn front(&mut self) -> Option<&mut UnsentFrame> {
        if self.frames.is_empty() {
            self.close_frame();
        }
        self.frames.front_mut()
    }

    /// Removes the oldest frame.
    pub(super) fn pop_front(&mut self) -> Option<UnsentFrame> {
        self.front()?;
        self.frames.pop_front()
    }

    /// Removes the first messages of the oldest frame, as many as `at_most` allows. `None` if not even one fits. The
    /// frame must not fit as a whole, nor be a part of a large message.
    pub(super) fn split_front(&mut self, at_most: Volume) -> Option<UnsentFrame> {
        self.front()?.split(at_most)
    }

    /// Whether the oldest frame continues a large message whose first part was sent.
    pub(super) fn is_mid_large_message(&self) -> bool {
        self.frames
            .front()
            .is_some_and(|frame| frame.chunk.is_some_and(|chunk| !chunk.first))
    }

    /// The bytes that are left of the large message at the front.
    pub(super) fn large_message_bytes(&self) -> u64 {
        let mut bytes = 0;
        for frame in &self.frames {
            let Some(chunk) = frame.chunk else {
                break;
            };
            bytes += frame.bytes;
            if chunk.last {
                break;
            }
        }
        bytes
    }

    /// Puts a frame back, which becomes the oldest one.
    pub(super) fn push_front(&mut self, frame: UnsentFrame) {
        self.frames.push_front(frame);
    }

    /// Whether the buffer is empty and holds more memory than an idle lane needs.
    pub(super) fn has_spare_memory(&self) -> bool {
        self.is_empty() && self.arena.is_large()
    }

    /// Frees the memory of the buffer, if it is empty and holds more than an idle lane needs.
    pub(super) fn release_memory(&mut self) {
        if self.has_spare_memory() {
            // After a panic in the application's `Serialize`, these are left over.
            self.discard_spilled();
            self.arena.release_memory();
        }
    }

    /// Makes the memory of settled frames free for new ones, unless a connection still holds it.
    pub(super) fn reclaim_buffers(&mut self) {
        self.arena.reclaim_buffers();
    }

    /// Closes the open frame, if it has a message.
    fn close_frame(&mut self) {
        if self.open.messages == 0 {
            return;
        }
        let (open, end) = (std::mem::take(&mut self.open), std::mem::take(&mut self.filled));
        let buf = self.arena.take_front(end);
        let (count, bytes) = (open.messages as u32, open.bytes);
        let type_frame = self.type_frame.take().map(|type_frame| *type_frame);
        self.frames.push_back(UnsentFrame {
            buf,
            shared: None,
            count,
            bytes,
            chunk: None,
            type_frame,
        });
    }

    /// Marks the `nth` message of this buffer, from 0 on, as withdrawn. It must be a request: the lane still sends it,
    /// but its server does not run it. Returns `false` if a part of it has been sent.
    pub(super) fn withdraw(&mut self, mut nth: u64) -> bool {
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
        let Some(first) = (0..=last).rev().find(begins) else {
            return false;
        };
        for frame in self.frames.range_mut(first..=last) {
            let Some(chunk) = &mut frame.chunk else {
                continue;
            };
            chunk.flags = chunk.flags.withdrawn();
            let at = &mut frame.buf[HEADER..];
            Chunk::put(at, chunk.first, chunk.last, chunk.flags, chunk.total);
        }
        true
    }
}

/// For tests that search through states, in which spare memory makes no difference.
#[cfg(test)]
impl std::hash::Hash for SendBuffer {
    /// Hashes the messages only, and not the memory that is kept for later ones.
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (&self.frames, self.arena.open(self.filled), self.open).hash(state);
    }
}

#[cfg(test)]
#[path = "send_buffer_tests.rs"]
mod tests;
