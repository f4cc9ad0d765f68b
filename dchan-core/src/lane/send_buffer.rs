//! The send buffer of a lane. Messages are encoded directly into the frames that will carry them.
//!
//! A small message is appended to the *open frame*. That frame is *closed* when it is full, when the type of the
//! messages changes, or when a connection asks for it, and then waits as an [`UnsentFrame`]. Each frame begins with
//! space for its header, which is written when the frame becomes a [`SentFrame`]. A large message has frames of its
//! own, one for each chunk.
//!
//! In a frame, each small message is a *record*: a short header with its length and flags, and then its bytes. The
//! *arena* is the memory from which frames are cut. A frame is *shared* if it has broadcasts that were encoded once for
//! all lanes, and then holds only a slice of those bytes. A `type_frame` is an encoded frame that announces a message
//! type or extends its schema, and is sent right before the frame that it belongs to.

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

/// The body of a frame whose header is not written yet: some messages, or one chunk of a large message.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct UnsentFrame {
    /// Space for the header, followed by the body.
    buf: BytesMut,
    /// The body, if other lanes share it. `buf` is empty then.
    shared: Option<Slice>,
    /// How many messages end in the frame. A large message ends in its last chunk.
    pub(super) count: u32,
    /// The bytes of messages in the frame, without the headers of the frame and of its records.
    pub(super) bytes: u64,
    pub(super) chunk: Option<ChunkHeader>,
    /// Announces the type of the messages from this frame on. Sent right before it.
    pub(super) type_frame: Option<Bytes>,
}

/// Which chunk of a large message a frame has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct ChunkHeader {
    pub(super) first: bool,
    pub(super) last: bool,
    pub(super) flags: Flags,
    /// The size of the whole message, in bytes.
    pub(super) total: u64,
}

impl ChunkHeader {
    /// Writes this header into a frame, behind the space for the frame's own header.
    fn put(&self, frame: &mut [u8]) {
        Chunk::put(&mut frame[HEADER..], self.first, self.last, self.flags, self.total);
    }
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
    /// as a whole, nor be a chunk of a large message.
    pub(super) fn split(&mut self, at_most: Volume) -> Option<UnsentFrame> {
        // Measure the messages that are split off. `body_len` includes the headers of their records, and `bytes` does
        // not.
        let mut count: u32 = 0;
        let mut bytes = 0;
        let mut body_len = 0;
        for record in self.records() {
            let len = record.body.len() as u64;
            if u64::from(count) == at_most.messages || bytes + len > at_most.bytes {
                break;
            }
            count += 1;
            bytes += len;
            body_len += RECORD_HEADER + record.body.len();
        }
        if count == 0 {
            return None;
        }

        let (buf, shared) = match &mut self.shared {
            Some(slice) => (BytesMut::new(), Some(slice.split_to(body_len))),
            None => (self.split_buffer(HEADER + body_len), None),
        };
        self.count -= count;
        self.bytes -= bytes;

        // The announcement of the type must precede the first message, so it goes with that message.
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

    /// The messages in the frame, which must not be a chunk of a large one.
    fn records(&self) -> Records {
        match &self.shared {
            Some(slice) => Records(slice.bytes()),
            None => Records(Bytes::copy_from_slice(&self.buf[HEADER..])),
        }
    }
}

/// A frame that was given to a connection, kept until its messages are settled.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub(super) struct SentFrame {
    /// The whole frame, or only its headers if the body is `shared`.
    pub(super) payload: Bytes,
    /// The body, if other lanes share it. Several unsent frames may have been merged into this one.
    shared: Vec<Slice>,
    /// The number of the first message. The fields that follow are those of the [`UnsentFrame`].
    pub(super) first_seq: u64,
    pub(super) count: u32,
    pub(super) bytes: u64,
    pub(super) chunk: Option<ChunkHeader>,
    pub(super) type_frame: Option<Bytes>,
}

impl SentFrame {
    /// Whether the frame has only messages below the number `seq`, so that acknowledging those covers the whole frame.
    pub(super) fn ends_before(&self, seq: u64) -> bool {
        match self.chunk {
            Some(_) => self.first_seq < seq,
            None => self.first_seq + u64::from(self.count) <= seq,
        }
    }

    /// The numbers of the messages that are in the frame, or of which a chunk is.
    pub(super) fn numbers(&self) -> std::ops::Range<u64> {
        let count = if self.chunk.is_some() { 1 } else { u64::from(self.count) };
        self.first_seq..self.first_seq + count
    }

    /// How many messages end in the frame, and how many bytes of messages are in it.
    pub(super) fn volume(&self) -> Volume {
        Volume::new(u64::from(self.count), self.bytes)
    }

    /// The messages in the frame, which must not be a chunk of a large one.
    pub(super) fn records(&self) -> Records {
        Records(self.body())
    }

    /// The chunk of a large message that the frame has.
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
    open_end: usize,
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

        // A small message needs no cleaning up: it lies behind the end of the open frame, where the next one overwrites
        // it.
        self.discard_spilled();
        Err(fault)
    }

    /// Frees the frames of a large message that was not completed.
    #[cold]
    fn discard_spilled(&mut self) {
        self.spilled = Vec::new();
    }

    /// Closes the open frame, so that the next message begins a new frame. `type_frame` is sent right before that
    /// frame.
    pub(super) fn announce_type(&mut self, type_frame: Bytes) {
        self.close_frame();
        self.type_frame = Some(Box::new(type_frame));
    }

    /// Adds `update` to the announcement that precedes the frame with the last message. If that frame has none, it gets
    /// `empty`, an announcement of its type without schema entries, to which the update is added.
    pub(super) fn extend_announcement(&mut self, empty: &[u8], update: &[u8]) {
        let extended = |announcement: Option<&Bytes>| {
            let start = announcement.map_or(empty, |announcement| &announcement[..]);
            Bytes::from([start, update].concat())
        };

        if self.open.messages > 0 {
            let announcement = extended(self.type_frame.as_deref());
            self.type_frame = Some(Box::new(announcement));
            return;
        }

        // The last message is in a closed frame. If it is large, the announcement must precede its first chunk.
        let first_of_last_message = self
            .frames
            .iter_mut()
            .rev()
            .find(|frame| frame.chunk.is_none_or(|chunk| chunk.first));
        if let Some(frame) = first_of_last_message {
            frame.type_frame = Some(extended(frame.type_frame.as_ref()));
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
        // This closes the open frame if it is the oldest.
        self.front()?;
        self.frames.pop_front()
    }

    /// Removes the oldest frame, whose body must not be shared, and writes its header. Returns the payload to send, and
    /// the frame to retain.
    pub(super) fn send_unshared(&mut self, header: &DataHeader) -> Option<(Bytes, SentFrame)> {
        let frame = self.pop_front()?.into_sent(header);
        Some((frame.payload.clone(), frame))
    }

    /// Removes the first messages of the oldest frame, as many as `at_most` allows. `None` if not even one fits. The
    /// frame must not fit as a whole, nor be a chunk of a large message.
    pub(super) fn split_front(&mut self, at_most: Volume) -> Option<UnsentFrame> {
        self.front()?.split(at_most)
    }

    /// Whether the oldest frame continues a large message whose first chunk was sent.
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
            // A panic in the application's `Serialize` leaves the frames of its large message behind.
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

        let frame = UnsentFrame {
            buf: self.arena.take_front(self.open_end),
            shared: None,
            count: self.open.messages as u32,
            bytes: self.open.bytes,
            chunk: None,
            type_frame: self.take_type_frame(),
        };
        self.frames.push_back(frame);

        self.open = Volume::default();
        self.open_end = 0;
    }

    /// Removes the pending announcement of a type, for the frame that is added next.
    fn take_type_frame(&mut self) -> Option<Bytes> {
        self.type_frame.take().map(|type_frame| *type_frame)
    }

    /// Marks the `nth` message of this buffer, from 0 on, as withdrawn. It must be a request: the lane still sends it,
    /// but its server does not run it. Returns `false` if a part of it has been sent.
    pub(super) fn withdraw(&mut self, mut nth: u64) -> bool {
        for index in 0..self.frames.len() {
            let frame = &mut self.frames[index];
            let count = u64::from(frame.count);
            if nth >= count {
                nth -= count;
                continue;
            }

            // A large message counts in its last chunk, so that is the frame which was found.
            if frame.chunk.is_some() {
                return self.withdraw_large(index);
            }
            withdraw_record(&mut frame.buf[HEADER..], nth);
            return true;
        }

        if nth >= self.open.messages {
            return false;
        }
        withdraw_record(&mut self.arena.writable()[HEADER..], nth);
        true
    }

    /// Marks the large request that ends in the frame at `last` as withdrawn. It is still sent, but the server does not
    /// run it. Returns `false` if a part of it was sent before.
    fn withdraw_large(&mut self, last: usize) -> bool {
        let first = (0..=last)
            .rev()
            .find(|index| self.frames[*index].chunk.is_some_and(|chunk| chunk.first));
        let Some(first) = first else {
            return false;
        };

        // Each chunk has the flags twice: in its encoded header, and beside it.
        for frame in self.frames.range_mut(first..=last) {
            let Some(chunk) = &mut frame.chunk else {
                continue;
            };
            chunk.flags = chunk.flags.withdrawn();
            chunk.put(&mut frame.buf);
        }
        true
    }
}

/// For tests that search through states, in which spare memory makes no difference.
#[cfg(test)]
impl std::hash::Hash for SendBuffer {
    /// Hashes the messages only, and not the memory that is kept for later ones.
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (&self.frames, self.arena.open(self.open_end), self.open).hash(state);
    }
}

#[cfg(test)]
#[path = "send_buffer_tests.rs"]
mod tests;
