//! A zero-copy codec for gRPC messages: a five-byte prefix, followed by the protobuf message `Frames` of
//! `proto/dchan.proto`.
//!
//! prost would copy the payloads. Here, an outgoing message references the buffers that lanes retain until the peer
//! acknowledges them, and the payloads of an incoming message are slices of HTTP/2's receive buffers.

use std::mem;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dchan_core::{Frame, FrameBatch, LaneId};
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint,
    encoded_len_varint, skip_field,
};

use crate::{http2::MAX_FRAME_SIZE, rope::Rope};

/// The maximum size of a message without its prefix, in bytes.
const MAX_MESSAGE_BYTES: usize = 512 * 1024;
/// The maximum number of frames in a message. An empty frame takes two bytes on the wire, but many more in memory.
pub(crate) const MAX_FRAMES: usize = 4096;
/// The length of a message's prefix, which holds the compression flag and the message length.
const PREFIX_LEN: usize = 5;
/// The maximum size of a message with several frames, chosen so that it fits into one HTTP/2 DATA frame.
const TARGET_MESSAGE_BYTES: usize = MAX_FRAME_SIZE as usize - PREFIX_LEN;
/// Payloads smaller than this are copied, because a separate buffer would cost more.
const COPY_BELOW: usize = 1024;
/// If a message arrives in several pieces, pieces smaller than this are copied into one buffer. Otherwise each would
/// keep its whole read buffer alive, which can be as large as the largest piece.
const MERGE_BELOW: usize = 64 * 1024;

/// The peer sent bytes that are not a message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(String);

/// Takes frames off the front of the batch and encodes them as one message: at least one frame, unless the batch is
/// empty.
pub(crate) fn encode(batch: &mut FrameBatch) -> Rope {
    let (mut count, mut len, mut copied) = (0, 0, PREFIX_LEN);
    for frame in batch.iter().take(MAX_FRAMES) {
        let inside = encoded_len(frame);
        let field = 1 + encoded_len_varint(inside as u64) + inside;
        if count > 0 && len + field > TARGET_MESSAGE_BYTES {
            break;
        }
        (count, len) = (count + 1, len + field);
        let payload = frame.payload.len();
        copied += if payload < COPY_BELOW { field } else { field - payload };
    }
    let mut message = Rope::default();
    // One buffer for everything that is not a large payload.
    let mut head = BytesMut::with_capacity(copied);
    head.put_u8(0);
    head.put_u32(u32::try_from(len).expect("frames are of limited size"));
    for frame in (0..count).map_while(|_| batch.pop()) {
        encode_header(&frame, &mut head);
        if frame.payload.len() < COPY_BELOW {
            head.put_slice(&frame.payload);
        } else {
            message.push(head.split().freeze());
            message.push(frame.payload);
        }
    }
    message.push(head.freeze());
    message
}

/// The length of a `Frame` in protobuf, without its tag and length.
fn encoded_len(frame: &Frame) -> usize {
    let payload = frame.payload.len();
    let lane = if frame.lane.0 == 0 {
        0
    } else {
        1 + encoded_len_varint(frame.lane.0)
    };
    let bytes = if payload == 0 {
        0
    } else {
        1 + encoded_len_varint(payload as u64) + payload
    };
    lane + bytes + if frame.last { 2 } else { 0 }
}

/// Writes a field `frames` up to its payload, which must follow.
fn encode_header(frame: &Frame, out: &mut impl BufMut) {
    encode_key(1, WireType::LengthDelimited, out);
    encode_varint(encoded_len(frame) as u64, out);
    if frame.lane.0 != 0 {
        encode_key(1, WireType::Varint, out);
        encode_varint(frame.lane.0, out);
    }
    if frame.last {
        encode_key(3, WireType::Varint, out);
        encode_varint(1, out);
    }
    if !frame.payload.is_empty() {
        encode_key(2, WireType::LengthDelimited, out);
        encode_varint(frame.payload.len() as u64, out);
    }
}

/// Decodes messages from the pieces that HTTP/2 receives.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    arrived: Rope,
    /// Small pieces that came after `arrived`, copied together.
    merged: BytesMut,
    /// The length of the next message, once its prefix has arrived.
    expected: Option<usize>,
}

impl Decoder {
    /// Adds a piece that was received.
    pub(crate) fn push(&mut self, piece: Bytes) {
        if self.arrived.has_remaining() && piece.len() < MERGE_BELOW {
            self.merged.extend_from_slice(&piece);
        } else {
            self.flush_merged();
            self.arrived.push(piece);
        }
    }

    /// Moves the copied pieces behind `arrived`.
    fn flush_merged(&mut self) {
        if !self.merged.is_empty() {
            self.arrived.push(mem::take(&mut self.merged).freeze());
        }
    }

    /// Returns whether `count` bytes have arrived. If so, they are in `arrived`.
    fn has_bytes(&mut self, count: usize) -> bool {
        if self.arrived.remaining() + self.merged.len() < count {
            return false;
        }
        self.flush_merged();
        true
    }

    /// Returns whether all received bytes have been decoded, so that the stream may end here.
    pub(crate) fn is_empty(&self) -> bool {
        self.expected.is_none() && !self.arrived.has_remaining()
    }

    /// Adds the frames of the next message to `frames` and returns `true`, if the whole message has arrived.
    pub(crate) fn next(&mut self, frames: &mut FrameBatch) -> Result<bool, Malformed> {
        if self.expected.is_none() && self.has_bytes(PREFIX_LEN) {
            self.expected = Some(decode_prefix(&mut self.arrived)?);
        }
        let Some(len) = self.expected.filter(|len| self.has_bytes(*len)) else {
            return Ok(false);
        };
        self.expected = None;
        if self.arrived.chunk().len() >= len {
            // The usual case: payloads are slices of one piece.
            decode_message(&mut self.arrived.copy_to_bytes(len), frames)?;
        } else {
            decode_message(&mut (&mut self.arrived).take(len), frames)?;
        }
        Ok(true)
    }
}

/// Takes the prefix of a message, which must have arrived completely, and returns the length of what follows.
fn decode_prefix(from: &mut impl Buf) -> Result<usize, Malformed> {
    let mut prefix = [0; PREFIX_LEN];
    from.copy_to_slice(&mut prefix);
    let [compressed, len @ ..] = prefix;
    let len = u32::from_be_bytes(len) as usize;
    if compressed != 0 {
        return Err(malformed("a message is compressed, though none may be"));
    }
    if len > MAX_MESSAGE_BYTES {
        return Err(Malformed(format!(
            "a message of {len} bytes: expected at most {MAX_MESSAGE_BYTES}"
        )));
    }
    Ok(len)
}

/// Takes all of `from`, which is one message without its prefix, and adds its frames to `frames`.
fn decode_message(from: &mut impl Buf, frames: &mut FrameBatch) -> Result<(), Malformed> {
    let mut count = 0;
    while from.has_remaining() {
        match decode_key(from).map_err(malformed)? {
            (1, WireType::LengthDelimited) => {
                count += 1;
                if count > MAX_FRAMES {
                    return Err(malformed("too many frames in a message"));
                }
                let len = decode_len(from, 0)?;
                frames.push(decode_frame(from, len)?);
            }
            (tag, wire) => skip_unknown(wire, tag, from)?,
        }
    }
    Ok(())
}

/// Takes a `Frame` of `len` bytes, which `from` must have.
fn decode_frame(from: &mut impl Buf, len: usize) -> Result<Frame, Malformed> {
    let mut frame = Frame::new(LaneId(0), Bytes::new());
    let after = from.remaining() - len;
    while from.remaining() > after {
        match decode_key(from).map_err(malformed)? {
            (1, WireType::Varint) => {
                frame.lane = LaneId(decode_varint(from).map_err(malformed)?);
            }
            (2, WireType::LengthDelimited) => {
                let len = decode_len(from, after)?;
                frame.payload = from.copy_to_bytes(len);
            }
            (3, WireType::Varint) => frame.last = decode_varint(from).map_err(malformed)? != 0,
            (tag, wire) => skip_unknown(wire, tag, from)?,
        }
    }
    if from.remaining() < after {
        return Err(malformed("a field is longer than its message"));
    }
    if frame.payload.len() > Frame::MAX {
        return Err(malformed("a frame is too long"));
    }
    Ok(frame)
}

/// Takes the length of a field, and checks that the field ends before the last `after` bytes.
fn decode_len(from: &mut impl Buf, after: usize) -> Result<usize, Malformed> {
    let len = decode_varint(from).map_err(malformed)?;
    let most = from.remaining().saturating_sub(after);
    match usize::try_from(len) {
        Ok(len) if len <= most => Ok(len),
        _ => Err(malformed("a field is longer than its message")),
    }
}

/// Skips a field that this version of the protocol does not know.
fn skip_unknown(wire: WireType, tag: u32, from: &mut impl Buf) -> Result<(), Malformed> {
    skip_field(wire, tag, from, DecodeContext::default()).map_err(malformed)
}

fn malformed(why: impl ToString) -> Malformed {
    Malformed(why.to_string())
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
