//! Encodes a message into the open frame of a lane.
//!
//! The size of a message is not known in advance, so each message begins as a record in the open frame. If it grows
//! beyond a chunk, it is large, and *spills*: its bytes move to frames of their own, one for each chunk.
//!
//! A record is a short header, with the length and the flags, and then the bytes of the message. The open frame is the
//! one that is being filled, at the start of the *arena*, the lane's current buffer. A *chunk* is `CHUNK` bytes, a
//! little over 64 KiB.

use std::convert::Infallible;

use super::{Arena, ChunkHeader, SendBuffer, UnsentFrame};
use crate::{
    Frame,
    codec::EncodeError,
    lane::Volume,
    wire::{CHUNK, Chunk, Flags, HEADER, RECORD_HEADER, put_record_header},
};

/// The minimum number of writable bytes at the start of a message, so that a small message need not extend the buffer.
const MIN_WRITABLE_BYTES: usize = 64;

/// Writes the encoding of one message. The message is committed by [`finish`](Self::finish). A writer that is dropped
/// earlier, after an error or a panic in the user's `Serialize`, leaves the buffer unchanged.
#[derive(Debug)]
pub(crate) struct RecordWriter<'a> {
    buffer: &'a mut SendBuffer,
    /// Where the header of the message begins in the arena.
    start: usize,
    /// Where the next byte goes in the arena.
    at: usize,
    /// How far [`write`](Self::write) may write into the arena. It is 0 for a large message, so that all further bytes
    /// take the slow path.
    end: usize,
    /// How many bytes were written since the message became large. It is 0 for as long as the message is small.
    large_len: u64,
    /// The size limit of the message, in bytes.
    max: u64,
    /// How many bytes of the message count towards no limit.
    exempt_len: u64,
}

/// Why a message could not be encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EncodeFault {
    Encode(EncodeError),
    /// The message has `len` bytes, and may have `max`.
    TooLarge {
        len: u64,
        max: u64,
    },
}

impl<'a> RecordWriter<'a> {
    /// Begins a message behind those in the open frame. It may have at most `max` bytes, and no more than the receiver
    /// accepts.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn begin(buffer: &'a mut SendBuffer, max: u64) -> Self {
        // The first message of a frame leaves space for the frame's header.
        let start = if buffer.open_end == 0 { HEADER } else { buffer.open_end };
        let at = start + RECORD_HEADER;
        if buffer.arena.writable_len() < at + MIN_WRITABLE_BYTES {
            buffer.arena.extend_writable(at + MIN_WRITABLE_BYTES, buffer.open_end);
        }

        // A message that passes the size of a chunk must take the slow path, where it spills.
        let end = buffer.arena.writable_len().min(at + CHUNK);
        Self { buffer, start, at, end, large_len: 0, max, exempt_len: 0 }
    }

    /// How many bytes of the message were written.
    #[inline]
    fn len(&self) -> u64 {
        (self.at - self.start - RECORD_HEADER) as u64 + self.large_len
    }

    /// Appends bytes to the message.
    #[inline]
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        let to = self.at + bytes.len();
        if to > self.end {
            return self.write_slowly(bytes);
        }
        put(&mut self.buffer.arena.writable()[self.at..to], bytes);
        self.at = to;
    }

    /// Exempts this many bytes of the message from its size limit. The receiver does not count them either.
    pub(crate) fn raise_limit(&mut self, bytes: u64) {
        self.exempt_len += bytes;
        self.max = self.max.saturating_add(bytes);
    }

    /// The slow path of [`write`](Self::write), for bytes that do not fit into the writable area.
    #[inline(never)]
    fn write_slowly(&mut self, bytes: &[u8]) {
        // A large message of many small values, such as a list of jobs, gets here for each value. Nearly all fit into its
        // last chunk.
        let added = bytes.len() as u64;
        if self.large_len > 0
            && self.len() + added <= self.max
            && let Some(frame) = self.buffer.spilled.last_mut()
            && frame.bytes + added <= CHUNK as u64
        {
            match bytes {
                // A copy of constant length needs no call.
                [byte] => frame.buf.extend_from_slice(&[*byte]),
                _ => frame.buf.extend_from_slice(bytes),
            }
            frame.bytes += added;
            self.large_len += added;
        } else {
            self.grow(bytes);
        }
    }

    /// Writes bytes that need more space: extends the writable area, or spills the message if the message is large.
    #[inline(never)]
    fn grow(&mut self, bytes: &[u8]) {
        let len = self.len() + bytes.len() as u64;
        let stays_small = self.large_len == 0 && len <= CHUNK as u64;
        if stays_small {
            self.buffer.arena.put(self.at, bytes, RECORD_HEADER + MIN_WRITABLE_BYTES);
            self.at += bytes.len();
            self.end = self.buffer.arena.writable_len().min(self.start + RECORD_HEADER + CHUNK);
            return;
        }

        // Each receiver accepts messages of up to a chunk, so only a large message is compared with the receiver's
        // limit.
        let largest = self.buffer.largest.unwrap_or(u64::MAX);
        self.max = self.max.min(largest.saturating_add(self.exempt_len));

        // Above the limit, bytes are only counted, so that the error can name the size.
        if len <= self.max {
            self.spill(bytes);
        }
        self.large_len += bytes.len() as u64;
        self.end = 0;
    }

    /// Appends bytes to the frames of a large message. The first call moves what is in the arena there.
    fn spill(&mut self, bytes: &[u8]) {
        let SendBuffer { arena, spilled, .. } = self.buffer;
        if self.large_len == 0 {
            let mut first = chunk_frame(arena);
            // The arena has at most a chunk of the message, which fits into the first frame.
            let so_far = &arena.writable()[self.start + RECORD_HEADER..self.at];
            first.buf.extend_from_slice(so_far);
            first.bytes = so_far.len() as u64;
            *spilled = vec![first];
        }
        append_to_chunks(spilled, arena, bytes);
    }

    /// Completes the message, and returns its size in bytes, or an error if it is too large. Does not take the writer
    /// by value, as that would copy it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn finish(&mut self, flags: Flags) -> Result<u64, EncodeFault> {
        let len = self.len();
        if len > self.max {
            return Err(EncodeFault::TooLarge { len, max: self.max });
        }

        if self.large_len == 0 {
            put_record_header(&mut self.buffer.arena.writable()[self.start..], len as usize, flags);
            self.buffer.open_end = self.at;
            self.buffer.open += Volume::new(1, len);

            // The frame is full if it might not hold another message of a chunk.
            if self.at + RECORD_HEADER + CHUNK > Frame::MAX {
                self.buffer.close_frame();
            }
        } else {
            self.finish_large(flags, len);
        }
        Ok(len)
    }

    /// Completes the frames of a large message, and adds them to the send buffer behind the open frame.
    fn finish_large(&mut self, flags: Flags, total: u64) {
        self.buffer.close_frame();

        let frames = std::mem::take(&mut self.buffer.spilled);
        let chunks = frames.len();
        for (index, mut frame) in frames.into_iter().enumerate() {
            let chunk = ChunkHeader { first: index == 0, last: index + 1 == chunks, flags, total };
            chunk.put(&mut frame.buf);
            frame.buf = self.buffer.arena.take_filled(frame.buf);
            frame.chunk = Some(chunk);
            frame.count = u32::from(chunk.last);
            // Only the first chunk finds an announcement here.
            frame.type_frame = self.buffer.take_type_frame();
            self.buffer.frames.push_back(frame);
        }
    }
}

/// Copies `bytes` to `to`, which has the same length. Short slices, such as an encoded number, are copied byte by byte:
/// the encoder has just written them that way, and reading them as one word would stall the CPU until those stores
/// complete.
#[inline]
pub(in crate::lane) fn put(to: &mut [u8], bytes: &[u8]) {
    if let ([t], [a]) = (&mut *to, bytes) {
        *t = *a;
        return;
    }
    match (to, bytes) {
        ([t, u], [a, b]) => (*t, *u) = (*a, *b),
        ([t, u, v], [a, b, c]) => (*t, *u, *v) = (*a, *b, *c),
        ([t, u, v, w], [a, b, c, d]) => (*t, *u, *v, *w) = (*a, *b, *c, *d),
        ([t, u, v, w, x], [a, b, c, d, e]) => (*t, *u, *v, *w, *x) = (*a, *b, *c, *d, *e),
        (to, bytes) => to.copy_from_slice(bytes),
    }
}

/// Appends bytes to the last frame of a large message, and adds frames as needed. `frames` must not be empty.
fn append_to_chunks(frames: &mut Vec<UnsentFrame>, arena: &mut Arena, mut bytes: &[u8]) {
    while !bytes.is_empty()
        && let Some(frame) = frames.last_mut()
    {
        let space = CHUNK - frame.bytes as usize;
        let (fitting, rest) = bytes.split_at(space.min(bytes.len()));
        frame.buf.extend_from_slice(fitting);
        frame.bytes += fitting.len() as u64;

        // A new frame begins only if there are bytes for it, so that the last chunk is never empty.
        if !rest.is_empty() {
            frames.push(chunk_frame(arena));
        }
        bytes = rest;
    }
}

/// An empty frame for a chunk of a large message, with space for both headers.
fn chunk_frame(arena: &mut Arena) -> UnsentFrame {
    let mut buf = arena.largest_buffer();
    buf.extend_from_slice(&[0; HEADER + Chunk::FIELDS]);
    UnsentFrame { buf, shared: None, count: 0, bytes: 0, chunk: None, type_frame: None }
}

impl postcard::ser_flavors::Flavor for &mut RecordWriter<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.write(&[byte]);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.write(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}
