//! A zero-copy codec for gRPC messages: a five-byte prefix, followed by the protobuf message `Frames` of
//! `proto/dchan.proto`.
//!
//! prost would copy the payloads. Here, an outgoing message references the buffers that lanes retain until the peer
//! acknowledges them, and the payloads of an incoming message are slices of HTTP/2's receive buffers.
//!
//! In this file, a *message* is a gRPC message, and a *frame* is one of dchan's [frames](Frame) inside it. A *piece* is
//! a buffer that HTTP/2 has received. Pieces and messages can begin and end anywhere within each other.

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

/// The number of the protobuf field `Frames.frames`.
const FIELD_FRAMES: u32 = 1;
/// The number of the protobuf field `Frame.lane`.
const FIELD_LANE: u32 = 1;
/// The number of the protobuf field `Frame.payload`.
const FIELD_PAYLOAD: u32 = 2;
/// The number of the protobuf field `Frame.last`.
const FIELD_LAST: u32 = 3;
/// The length of the key that precedes each of these fields, and holds its number and wire type.
const KEY_LEN: usize = 1;
/// The compression flag of a message that is not compressed.
const UNCOMPRESSED: u8 = 0;

/// The peer sent bytes that are not a message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(String);

/// Takes frames off the front of the batch and encodes them as one message: at least one frame, unless the batch is
/// empty.
#[inline]
pub(crate) fn encode(batch: &mut FrameBatch) -> Rope {
    let size = MessageSize::of_next(batch);
    let mut message = Rope::default();

    // Everything except the large payloads is written into this one allocation.
    let mut copied = BytesMut::with_capacity(size.copied_bytes);
    copied.put_u8(UNCOMPRESSED);
    copied.put_u32(u32::try_from(size.len).expect("frames are of limited size"));

    for frame in (0..size.frames).map_while(|_| batch.pop()) {
        encode_header(&frame, &mut copied);
        if frame.payload.len() < COPY_BELOW {
            copied.put_slice(&frame.payload);
        } else {
            // The bytes so far go before the payload. `split` leaves the rest of the allocation for those after it.
            message.push(copied.split().freeze());
            message.push(frame.payload);
        }
    }

    message.push(copied.freeze());
    message
}

/// The size of a message. It is computed before the message is written, because the prefix holds the length.
struct MessageSize {
    /// The number of frames.
    frames: usize,
    /// The length without the prefix, in bytes.
    len: usize,
    /// The number of bytes that are written instead of referenced: the prefix, the headers and the small payloads.
    copied_bytes: usize,
}

impl MessageSize {
    /// Measures the message that holds as many frames from the front of the batch as fit.
    fn of_next(batch: &FrameBatch) -> Self {
        let mut size = Self { frames: 0, len: 0, copied_bytes: PREFIX_LEN };
        for frame in batch.iter().take(MAX_FRAMES) {
            let field_len = delimited_field_len(encoded_len(frame));
            if size.frames > 0 && size.len + field_len > TARGET_MESSAGE_BYTES {
                break;
            }

            size.frames += 1;
            size.len += field_len;

            let payload_len = frame.payload.len();
            size.copied_bytes += if payload_len < COPY_BELOW {
                field_len
            } else {
                field_len - payload_len
            };
        }
        size
    }
}

/// Returns the length of the fields of a `Frame` in protobuf, which omits those that are zero, empty or false.
fn encoded_len(frame: &Frame) -> usize {
    let mut len = 0;
    if frame.lane.0 != 0 {
        len += KEY_LEN + encoded_len_varint(frame.lane.0);
    }
    if frame.last {
        len += KEY_LEN + 1;
    }
    if !frame.payload.is_empty() {
        len += delimited_field_len(frame.payload.len());
    }
    len
}

/// Returns the length of a length-delimited field: its key, its length and its content.
fn delimited_field_len(content_len: usize) -> usize {
    KEY_LEN + encoded_len_varint(content_len as u64) + content_len
}

/// Writes one element of `Frames.frames`, except for the bytes of its payload, which must follow.
fn encode_header(frame: &Frame, out: &mut impl BufMut) {
    encode_key(FIELD_FRAMES, WireType::LengthDelimited, out);
    encode_varint(encoded_len(frame) as u64, out);

    if frame.lane.0 != 0 {
        encode_key(FIELD_LANE, WireType::Varint, out);
        encode_varint(frame.lane.0, out);
    }
    if frame.last {
        encode_key(FIELD_LAST, WireType::Varint, out);
        encode_varint(1, out);
    }
    // Protobuf allows fields in any order. The payload goes last, so that no other field follows its bytes.
    if !frame.payload.is_empty() {
        encode_key(FIELD_PAYLOAD, WireType::LengthDelimited, out);
        encode_varint(frame.payload.len() as u64, out);
    }
}

/// Decodes messages from the pieces that HTTP/2 receives.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// The pieces that are not decoded yet, oldest first.
    arrived: Rope,
    /// Small pieces that came after `arrived`, copied together.
    merged: BytesMut,
    /// The length of the next message, once its prefix has arrived.
    expected: Option<usize>,
}

impl Decoder {
    /// Adds a piece that was received.
    #[inline]
    pub(crate) fn push(&mut self, piece: Bytes) {
        // A piece that arrives in an empty decoder is never copied, because it usually holds whole messages.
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

    /// Returns the number of received bytes that are not decoded yet.
    fn buffered(&self) -> usize {
        self.arrived.remaining() + self.merged.len()
    }

    /// Returns whether all received bytes have been decoded, so that the stream may end here.
    pub(crate) fn is_empty(&self) -> bool {
        // `merged` is empty whenever `arrived` is.
        self.expected.is_none() && !self.arrived.has_remaining()
    }

    /// Adds the frames of the next message to `frames`. Returns `false`, and adds nothing, if that message has not
    /// arrived completely.
    pub(crate) fn next(&mut self, frames: &mut FrameBatch) -> Result<bool, Malformed> {
        if self.expected.is_none() && self.buffered() >= PREFIX_LEN {
            self.flush_merged();
            self.expected = Some(decode_prefix(&mut self.arrived)?);
        }

        let Some(len) = self.expected else {
            return Ok(false);
        };
        if self.buffered() < len {
            return Ok(false);
        }
        self.flush_merged();
        self.expected = None;

        if self.arrived.chunk().len() >= len {
            // Usually the message is within one piece, which is faster to read than the rope.
            decode_message(&mut self.arrived.copy_to_bytes(len), frames)?;
        } else {
            // Only a payload that spans several pieces is copied.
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

    if compressed != UNCOMPRESSED {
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
            (FIELD_FRAMES, WireType::LengthDelimited) => {
                count += 1;
                if count > MAX_FRAMES {
                    return Err(malformed("too many frames in a message"));
                }

                // The frame may reach to the end of the message, so no bytes need to stay behind it.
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
    // These are the values of the fields that protobuf omits.
    let mut frame = Frame::new(LaneId(0), Bytes::new());

    // `from` also holds what follows the frame. The frame ends when only those bytes remain.
    let bytes_behind = from.remaining() - len;
    while from.remaining() > bytes_behind {
        match decode_key(from).map_err(malformed)? {
            (FIELD_LANE, WireType::Varint) => {
                frame.lane = LaneId(decode_varint(from).map_err(malformed)?);
            }
            (FIELD_PAYLOAD, WireType::LengthDelimited) => {
                let payload_len = decode_len(from, bytes_behind)?;
                frame.payload = from.copy_to_bytes(payload_len);
            }
            (FIELD_LAST, WireType::Varint) => {
                frame.last = decode_varint(from).map_err(malformed)? != 0;
            }
            (tag, wire) => skip_unknown(wire, tag, from)?,
        }
    }

    // A varint or an unknown field may have run past the frame's end.
    if from.remaining() < bytes_behind {
        return Err(malformed("a field is longer than its message"));
    }
    if frame.payload.len() > Frame::MAX {
        return Err(malformed("a frame is too long"));
    }
    Ok(frame)
}

/// Takes the length of a field, and checks that the field leaves at least `bytes_behind` bytes in `from`.
fn decode_len(from: &mut impl Buf, bytes_behind: usize) -> Result<usize, Malformed> {
    let len = decode_varint(from).map_err(malformed)?;
    let max_len = from.remaining().saturating_sub(bytes_behind);
    match usize::try_from(len) {
        Ok(len) if len <= max_len => Ok(len),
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
