//! The frames of a lane whose bodies are [shared](crate::lane::shared) with other lanes.
//!
//! A broadcast is encoded once, into a *piece* of memory that may hold several, and each lane's frame has only a
//! `Slice` of that piece. The pieces may also travel to the receiving nodes through relays, as the channel's *stream*.
//! The `Carrier` knows what a node has got that way, and decides whether a frame has the bytes, only a reference to
//! them, or must wait.

use bytes::{Bytes, BytesMut};

use super::{ChunkHeader, EncodeFault, RecordWriter, SendBuffer, SentFrame, UnsentFrame};
use crate::{
    codec::EncodeError,
    lane::{Carriage, Carrier, Meta, SharedMessage, Slice, Volume},
    wire::{CHUNK, Chunk, DataHeader, Flags, HEADER, RECORD_HEADER},
};

/// A broadcast below this size is copied into a piece with others. A larger one keeps the buffer that it was encoded in.
const MAX_BATCHED_BYTES: u64 = 4096;

/// Encodes broadcasts outside any lane.
#[derive(Debug, Default)]
pub(crate) struct SharedEncoder {
    /// For small messages only, so that it stays small.
    scratch: SendBuffer,
}

/// A broadcast that a [`SharedEncoder`] has encoded.
#[derive(Debug)]
pub(crate) enum EncodedOnce {
    /// A record that must be copied, because its buffer is reused.
    Small(Bytes),
    /// A record in a buffer of its own.
    Medium(Bytes),
    /// The chunks of a large message.
    Large(Vec<(ChunkHeader, Bytes)>),
}

impl SharedEncoder {
    /// Encodes a copy of a broadcast, which is expected to have about `size` bytes, and may have at most `max`.
    pub(crate) fn encode(
        &mut self,
        meta: Option<&Meta>,
        (size, max): (u64, u64),
        encode: impl FnOnce(&mut RecordWriter<'_>) -> Result<(), EncodeError>,
    ) -> Result<EncodedOnce, EncodeFault> {
        let is_small = size < MAX_BATCHED_BYTES;
        let mut own_buffer = SendBuffer::default();
        let buffer = if is_small { &mut self.scratch } else { &mut own_buffer };
        buffer.reclaim_buffers();

        let block = meta.filter(|meta| meta.has_block());
        let mut flags = Flags::COPY;
        if block.is_some() {
            flags = flags.with(Flags::HEADERS);
        }
        buffer.append(flags, max, |writer| {
            if let Some(meta) = block {
                meta.put_block(writer);
            }
            encode(writer)
        })?;

        // The buffer has only this message: one frame with its record, or a frame for each chunk. Each lane writes the
        // headers of its frames itself, so only the bodies are kept.
        let mut chunks = Vec::new();
        while let Some(UnsentFrame { buf, chunk, .. }) = buffer.pop_front() {
            let body = buf.freeze().split_off(header_len(chunk));
            match chunk {
                Some(header) => chunks.push((header, body)),
                None if is_small => return Ok(EncodedOnce::Small(body)),
                None => return Ok(EncodedOnce::Medium(body)),
            }
        }
        Ok(EncodedOnce::Large(chunks))
    }
}

impl SendBuffer {
    /// Adds a broadcast behind all other messages.
    pub(in crate::lane) fn append_shared(&mut self, message: &SharedMessage) {
        self.close_frame();

        match message {
            SharedMessage::Record(slice) => {
                // The record joins the last frame if it directly follows that frame's records in their piece, and no
                // announcement of a type must come between them.
                if self.type_frame.is_none()
                    && let Some(last) = self.frames.back_mut()
                    && let Some(last_slice) = &mut last.shared
                    && last_slice.is_followed_by(slice)
                {
                    last_slice.extend_over(slice);
                    last.count += 1;
                    last.bytes += message.size();
                } else {
                    self.push_shared(slice, None, Volume::new(1, message.size()));
                }
            }
            SharedMessage::Chunks(chunks) => {
                for (header, slice) in chunks {
                    let volume = Volume::new(header.last.into(), slice.len() as u64);
                    self.push_shared(slice, Some(*header), volume);
                }
            }
        }
    }

    /// Adds a closed frame whose body is `slice`.
    fn push_shared(&mut self, slice: &Slice, chunk: Option<ChunkHeader>, volume: Volume) {
        let type_frame = self.take_type_frame();
        self.frames.push_back(UnsentFrame {
            buf: BytesMut::new(),
            shared: Some(slice.clone()),
            count: volume.messages as u32,
            bytes: volume.bytes,
            chunk,
            type_frame,
        });
    }

    /// The lowest offset in the channel's stream that waits to be sent.
    pub(in crate::lane) fn first_in_stream(&self) -> Option<u64> {
        self.frames
            .iter()
            .find_map(|frame| Some(frame.shared.as_ref()?.in_stream()?.start))
    }

    /// Removes the shared frame at the front, and merges as many of the next frames into it as `credit` and the
    /// `carrier` allow. Returns the payload to send and the merged frame, or `None` if the lane must wait for the
    /// carrier. The count in `header` is set here.
    pub(in crate::lane) fn send_shared(
        &mut self,
        credit: Volume,
        mut header: DataHeader,
        carrier: &mut dyn Carrier,
    ) -> Option<(Bytes, SentFrame)> {
        let mergeable = self.frames.iter().take(self.count_mergeable(credit));
        let mut slices = mergeable.filter_map(|frame| frame.shared.as_ref());
        let (frame_count, reference) = match carrier.carry(&mut slices) {
            Carriage::Direct(frame_count) => (frame_count, None),
            Carriage::Referred(frame_count, reference) => (frame_count, Some(reference)),
            Carriage::Wait => return None,
        };

        let mut frames = self.frames.drain(..frame_count);
        let mut merged = frames.next()?;
        let mut further_slices = Vec::new();
        for frame in frames {
            merged.count += frame.count;
            merged.bytes += frame.bytes;
            further_slices.extend(frame.shared);
        }
        header.count = merged.count;
        let mut sent = merged.into_sent(&header);
        sent.shared.append(&mut further_slices);

        // The lane retains only the headers and the slices. The connection gets a reference, or a copy of the body.
        let payload = match reference {
            Some(reference) => reference.frame(&sent.payload),
            None => sent.assemble().freeze(),
        };
        Some((payload, sent))
    }

    /// How many frames at the front can be merged into one. This is at least the first, which the caller has found to
    /// be shared and to have credit.
    fn count_mergeable(&self, credit: Volume) -> usize {
        let mut count: usize = 0;
        let mut sum = Volume::default();
        for frame in &self.frames {
            // A chunk needs a frame of its own, and a type can only be announced in front of a whole frame.
            let announces_type = count > 0 && frame.type_frame.is_some();
            if !frame.is_shared() || frame.chunk.is_some() || announces_type {
                break;
            }

            sum += frame.volume();
            let has_credit = sum.messages <= credit.messages && sum.bytes <= credit.bytes;
            let body_len = sum.bytes + sum.messages * RECORD_HEADER as u64;
            if !has_credit || body_len > CHUNK as u64 {
                break;
            }
            count += 1;
        }

        count.max(1)
    }
}

impl UnsentFrame {
    /// Makes space for the headers of a shared frame, which has no buffer while it waits.
    pub(super) fn make_headers(&mut self) {
        self.buf.resize(header_len(self.chunk), 0);
        if let Some(chunk) = self.chunk {
            chunk.put(&mut self.buf);
        }
    }
}

impl SentFrame {
    /// Copies the headers and the body of a shared frame into one buffer.
    pub(super) fn assemble(&self) -> BytesMut {
        let len: usize = self.shared.iter().map(Slice::len).sum();
        let mut buf = BytesMut::with_capacity(self.payload.len() + len);
        buf.extend_from_slice(&self.payload);
        for slice in &self.shared {
            buf.extend_from_slice(&slice.bytes());
        }
        buf
    }

    /// The records, or the chunk of a large message, that the frame has.
    pub(super) fn body(&self) -> Bytes {
        match &self.shared[..] {
            [] => self.payload.slice(header_len(self.chunk)..),
            [only] => only.bytes(),
            _ => self.assemble().freeze().split_off(header_len(self.chunk)),
        }
    }
}

/// The length of the headers in front of a frame's records or chunk.
fn header_len(chunk: Option<ChunkHeader>) -> usize {
    if chunk.is_some() {
        HEADER + Chunk::FIELDS
    } else {
        HEADER
    }
}
