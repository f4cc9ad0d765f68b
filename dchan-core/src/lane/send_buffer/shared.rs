//! The frames of a lane whose bodies are [shared](crate::lane::shared) with other lanes.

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
    Medium(Bytes),
    Large(Vec<(ChunkHeader, Bytes)>),
}

impl SharedEncoder {
    /// Encodes a copy of a broadcast, which has about `size` bytes and may have `max`.
    pub(crate) fn encode(
        &mut self,
        meta: Option<&Meta>,
        (size, max): (u64, u64),
        encode: impl FnOnce(&mut RecordWriter<'_>) -> Result<(), EncodeError>,
    ) -> Result<EncodedOnce, EncodeFault> {
        let mut own = SendBuffer::default();
        let buffer = if size < MAX_BATCHED_BYTES {
            &mut self.scratch
        } else {
            &mut own
        };
        buffer.reclaim_buffers();
        let block = meta.filter(|meta| meta.has_block());
        let flags = if block.is_some() {
            Flags::COPY.with(Flags::HEADERS)
        } else {
            Flags::COPY
        };
        buffer.append(flags, max, |writer| {
            block.inspect(|meta| meta.put_block(writer));
            encode(writer)
        })?;
        let mut chunks = Vec::new();
        while let Some(UnsentFrame { buf, chunk, .. }) = buffer.pop_front() {
            let body = buf.freeze().split_off(header_len(chunk));
            match chunk {
                Some(header) => chunks.push((header, body)),
                None if size < MAX_BATCHED_BYTES => return Ok(EncodedOnce::Small(body)),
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
                if self.type_frame.is_none()
                    && let Some(last) = self.frames.back_mut()
                    && last.shared.as_mut().is_some_and(|last| last.extend(slice))
                {
                    (last.count, last.bytes) = (last.count + 1, last.bytes + message.size());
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

    fn push_shared(&mut self, slice: &Slice, chunk: Option<ChunkHeader>, volume: Volume) {
        self.frames.push_back(UnsentFrame {
            buf: BytesMut::new(),
            shared: Some(slice.clone()),
            count: volume.messages as u32,
            bytes: volume.bytes,
            chunk,
            type_frame: self.type_frame.take().map(|type_frame| *type_frame),
        });
    }

    /// The lowest offset in the channel's stream that waits to be sent.
    pub(in crate::lane) fn first_in_stream(&self) -> Option<u64> {
        self.frames
            .iter()
            .find_map(|frame| Some(frame.shared.as_ref()?.in_stream()?.start))
    }

    /// Removes the shared frame at the front, and as many after it as fit into `room` and go the same way. Returns the
    /// payload to send, and them as one frame. `None` if they must wait for the carrier. The count in `header` is set
    /// here.
    pub(in crate::lane) fn send_shared(
        &mut self,
        room: Volume,
        mut header: DataHeader,
        carrier: &mut dyn Carrier,
    ) -> Option<(Bytes, SentFrame)> {
        let mergeable = self.frames.iter().take(self.mergeable(room));
        let (frames, reference) =
            match carrier.carry(&mut mergeable.filter_map(|frame| frame.shared.as_ref())) {
                Carriage::Direct(frames) => (frames, None),
                Carriage::Referred(frames, reference) => (frames, Some(reference)),
                Carriage::Wait => return None,
            };
        let mut frames = self.frames.drain(..frames);
        let mut first = frames.next()?;
        let mut more = Vec::new();
        for frame in frames {
            (first.count, first.bytes) = (first.count + frame.count, first.bytes + frame.bytes);
            more.extend(frame.shared);
        }
        header.count = first.count;
        let mut sent = first.into_sent(&header);
        sent.shared.append(&mut more);
        let payload = match reference {
            Some(reference) => reference.frame(&sent.payload),
            None => sent.assemble().freeze(),
        };
        Some((payload, sent))
    }

    /// How many frames at the front can become one: at least the first, which is shared and has credit.
    fn mergeable(&self, room: Volume) -> usize {
        let mut sum = Volume::default();
        let fits = |(at, frame): &(usize, &UnsentFrame)| {
            sum += frame.volume();
            let len = sum.bytes + sum.messages * RECORD_HEADER as u64;
            let has_room = sum.min(room) == sum && len <= CHUNK as u64;
            let continues = *at == 0 || frame.type_frame.is_none();
            frame.shared.is_some() && frame.chunk.is_none() && continues && has_room
        };
        self.frames.iter().enumerate().take_while(fits).count().max(1)
    }
}

impl UnsentFrame {
    /// Makes space for the headers of a shared frame, which has no buffer while it waits.
    pub(super) fn make_headers(&mut self) {
        self.buf.resize(header_len(self.chunk), 0);
        if let Some(ChunkHeader { first, last, flags, total }) = self.chunk {
            Chunk::put(&mut self.buf[HEADER..], first, last, flags, total);
        }
    }
}

impl SentFrame {
    /// Copies the headers and the body of a shared frame into one buffer.
    pub(super) fn assemble(&self) -> BytesMut {
        let len: usize = self.shared.iter().map(Slice::len).sum();
        let mut buf = BytesMut::with_capacity(self.payload.len() + len);
        buf.extend_from_slice(&self.payload);
        self.shared.iter().for_each(|slice| buf.extend_from_slice(&slice.bytes()));
        buf
    }

    /// The records, or the part of a large message, that the frame has.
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
