//! The frames of data lanes, and their encoding.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Flags, Records, Reference, WireError, encode};
use crate::{
    Frame, Namespace, ReceiverId, Version,
    codec::{schema::MAX_SCHEMA_BYTES, trace},
};

/// The length of a data frame's header, in bytes. Records follow it.
pub(crate) const HEADER: usize = 1 + DATA_FIELDS;
const DATA_FIELDS: usize = 8 + 8 + 4 + 8;
/// The length of the additional header of a chunk: first or last, flags, and the length of the whole message.
const CHUNK_FIELDS: usize = 1 + 1 + 8;

const ATTACH: u8 = 1;
const DATA: u8 = 2;
const CHUNK_KIND: u8 = 3;
const WANT: u8 = 4;
const FIN: u8 = 5;
const CLOSED_ACK: u8 = 6;
const MESSAGE_TYPE: u8 = 7;
const TYPE_SCHEMA: u8 = 8;
const NOTICE: u8 = 9;
const REFERENCE: u8 = 10;

/// A frame that the sending node writes to a data lane.
#[derive(Clone, Debug)]
pub(crate) enum LaneFrame {
    /// Starts the lane, or resumes it in a new connection.
    Attach(Attach),
    /// Complete messages.
    Data(DataHeader, Records),
    /// A part of a large message.
    Chunk(DataHeader, Chunk),
    /// Requests and returns credit.
    Want(Want),
    /// The sending node sends no more messages.
    Fin,
    /// Confirms [`Closed`](super::Closed).
    ClosedAck,
    /// The type of the messages that follow.
    MessageType(MessageType),
    /// The type of the messages that follow, with its schema, for a receiver that supports schema evolution.
    TypeSchema(TypeSchema),
    /// A notification that is ordered with the messages of the lane.
    Notice(Notice),
}

/// A notification that is ordered with the messages of a lane. It has no frame number, and uses no credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The sending node had opened a receiver before it sent the messages that follow. The membership view has that
    /// receiver from this version on (protocol rule 39).
    View(Version),
    /// The receiver has missed the broadcasts of `stream` between its last one and the number `next` (protocol rule 40).
    Missed { stream: u64, next: u64 },
    /// The lane ends because the receiver has left the sending node's view, and not because its senders have finished.
    Unlisted,
}

/// The type of the messages that follow in this lane, until the next frame of this kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageType {
    /// The number of the type in this lane, from 1 on. 0 means that the type is not announced.
    pub(crate) number: u8,
    /// The trace (see `codec::trace`) of the next message. Empty if this type was announced before.
    pub(crate) trace: Bytes,
}

impl MessageType {
    /// The maximum number of types that are announced in one lane.
    pub(crate) const MAX_TYPES: u8 = 8;
}

/// The type of the messages that follow in this lane, until the next frame of this kind or a [`MessageType`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypeSchema {
    /// The number of the type in this lane, from 1 on. 0 means that each message begins with its schema.
    pub(crate) number: u8,
    /// The schema entries of this type that were not announced before (see `codec::schema`), concatenated.
    pub(crate) news: Bytes,
}

/// Starts a lane, or resumes it in a new connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attach {
    pub(crate) namespace: Namespace,
    pub(crate) receiver: ReceiverId,
    /// No message was ever sent on this lane, so the receiving node may not know it.
    pub(crate) fresh: bool,
    /// All messages below this number are settled, as far as the sending node knows.
    pub(crate) settled: u64,
    /// Whether the sending node needs credit now.
    pub(crate) wanting: bool,
}

impl Attach {
    /// A sentinel for `settled`: the sending node has abandoned the lane, and messages may have been lost. Nodes that
    /// do not know the sentinel read it as a number, and the `Fin` that follows ends the lane.
    pub(crate) const GIVEN_UP: u64 = u64::MAX;
}

/// The credit that the sending node requests and returns. Numbers count from the start of the connection unless stated
/// otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Want {
    /// The number of messages of credit returned so far.
    pub(crate) returned_messages: u64,
    /// The number of bytes of credit returned so far.
    pub(crate) returned_bytes: u64,
    /// Whether the sending node needs credit.
    pub(crate) wanting: bool,
    /// The limit in bytes that the next large message needs, counted from the lane's first message.
    pub(crate) need_bytes: u64,
    /// The sending node waits until all messages below this number are settled.
    pub(crate) flush_below: u64,
}

/// The header of a data frame. It is written when the frame is given to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataHeader {
    /// The number of the frame among the data frames and chunks of the lane, from 0 on.
    pub(crate) frame_no: u64,
    /// The number of messages that end in earlier frames of the lane.
    pub(crate) first_seq: u64,
    /// The number of messages that end in this frame.
    pub(crate) count: u32,
    /// All messages below this number are settled, as far as the sending node knows.
    pub(crate) settled: u64,
}

/// A part of a message that is larger than [`CHUNK`](super::CHUNK).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) first: bool,
    pub(crate) last: bool,
    pub(crate) flags: Flags,
    pub(crate) total: u64,
    pub(crate) body: Bytes,
}

impl DataHeader {
    /// Writes the header into the first [`HEADER`] bytes of a frame. `chunk`: the frame holds a chunk instead of
    /// records.
    pub(crate) fn put(&self, at: &mut [u8], chunk: bool) {
        at[0] = if chunk { CHUNK_KIND } else { DATA };
        at[1..9].copy_from_slice(&self.frame_no.to_le_bytes());
        at[9..17].copy_from_slice(&self.first_seq.to_le_bytes());
        at[17..21].copy_from_slice(&self.count.to_le_bytes());
        at[21..29].copy_from_slice(&self.settled.to_le_bytes());
    }

    /// Removes the header from a data frame. The first byte, which has the kind of the frame, must have been removed
    /// before.
    fn take(from: &mut Bytes) -> Result<Self, WireError> {
        let short = WireError::Short { expected: HEADER, found: from.len() + 1 };
        let (Some(frame_no), Some(first_seq), Some(count), Some(settled)) =
            (u64_at(from, 0), u64_at(from, 8), u32_at(from, 16), u64_at(from, 20))
        else {
            return Err(short);
        };
        let _ = from.split_to(DATA_FIELDS);
        Ok(Self { frame_no, first_seq, count, settled })
    }
}

impl Chunk {
    /// The length of the chunk's own header, which follows the frame's.
    pub(crate) const FIELDS: usize = CHUNK_FIELDS;

    /// Writes the chunk's own header to the start of `at`. `total`: the length of the whole message, in bytes.
    pub(crate) fn put(at: &mut [u8], first: bool, last: bool, flags: Flags, total: u64) {
        at[0] =
            u8::from(first) | (u8::from(last) << 1) | (u8::from(flags.has(Flags::HEADERS)) << 2);
        at[1] = flags.byte();
        at[2..10].copy_from_slice(&total.to_le_bytes());
    }

    /// Parses the part of a large message that follows the [`DataHeader`].
    fn take(mut from: Bytes) -> Result<Self, WireError> {
        let (Some(&part), Some(&flags), Some(total)) =
            (from.first(), from.get(1), u64_at(&from, 2))
        else {
            return Err(WireError::Short {
                expected: HEADER + CHUNK_FIELDS,
                found: HEADER + from.len(),
            });
        };
        let body = from.split_off(CHUNK_FIELDS);
        let (first, last) = (part & 1 != 0, part & 2 != 0);
        let headers = if part & 4 != 0 {
            Flags::HEADERS
        } else {
            Flags::default()
        };
        Ok(Self { first, last, flags: Flags::of_byte(flags).with(headers), total, body })
    }
}

impl Reference {
    /// Encodes the frame that stands for a data frame or a chunk with these headers.
    pub(crate) fn frame(&self, headers: &[u8]) -> Bytes {
        let mut frame = encode(self, vec![REFERENCE]);
        frame.extend_from_slice(headers);
        frame.into()
    }

    /// Removes the reference from a frame of a data lane, if it has one. The rest is then a frame without its body.
    #[inline]
    pub(crate) fn split(payload: Bytes) -> Result<(Option<Self>, Bytes), WireError> {
        let Some((&REFERENCE, rest)) = payload.split_first() else {
            return Ok((None, payload));
        };
        let damaged = WireError::Undecodable { what: "reference", len: payload.len() };
        let (reference, rest) = postcard::take_from_bytes::<Self>(rest).or(Err(damaged.clone()))?;
        let is_bare = match rest.first() {
            Some(&DATA) => rest.len() == HEADER,
            Some(&CHUNK_KIND) => rest.len() == HEADER + CHUNK_FIELDS,
            _ => false,
        };
        if !is_bare || rest.len() + reference.len as usize > Frame::MAX {
            return Err(damaged);
        }
        Ok((Some(reference), payload.slice_ref(rest)))
    }
}

/// Reads a little-endian number at position `at`. `None` if the bytes end before.
fn u64_at(from: &[u8], at: usize) -> Option<u64> {
    from.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// Reads a little-endian number at position `at`. `None` if the bytes end before.
fn u32_at(from: &[u8], at: usize) -> Option<u32> {
    from.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes)
}

impl LaneFrame {
    /// The number of messages that end in this frame.
    pub(crate) fn messages(&self) -> u64 {
        match self {
            Self::Data(header, _) | Self::Chunk(header, _) => header.count.into(),
            Self::Attach(_)
            | Self::Want(_)
            | Self::Fin
            | Self::ClosedAck
            | Self::MessageType(_)
            | Self::TypeSchema(_)
            | Self::Notice(_) => 0,
        }
    }

    /// Gives its body to the data frame or chunk that came with a [`Reference`].
    pub(crate) fn fill(&mut self, body: Bytes) {
        if let Self::Data(_, Records(empty)) | Self::Chunk(_, Chunk { body: empty, .. }) = self {
            *empty = body;
        }
    }

    /// Encodes a frame without messages. `None` for data and chunk frames, whose headers are written in place.
    pub(crate) fn encode_plain(&self) -> Option<Bytes> {
        let encoded = match self {
            Self::Attach(attach) => encode(attach, vec![ATTACH]),
            Self::Want(want) => encode(want, vec![WANT]),
            Self::Notice(notice) => encode(notice, vec![NOTICE]),
            Self::Fin => vec![FIN],
            Self::ClosedAck => vec![CLOSED_ACK],
            Self::MessageType(message_type) => {
                [&[MESSAGE_TYPE, message_type.number][..], &message_type.trace].concat()
            }
            Self::TypeSchema(TypeSchema { number, news }) => {
                [&[TYPE_SCHEMA, *number][..], news].concat()
            }
            Self::Data(..) | Self::Chunk(..) => return None,
        };
        Some(encoded.into())
    }

    /// Decodes a frame, except the records of a data frame: call [`Records::check`] before you read them.
    pub(crate) fn decode(mut payload: Bytes) -> Result<Self, WireError> {
        let Some(&kind) = payload.first() else {
            return Err(WireError::Short { expected: 1, found: 0 });
        };
        let _ = payload.split_to(1);
        match kind {
            ATTACH => Ok(Self::Attach(decode_all("attach", &payload)?)),
            DATA => {
                let header = DataHeader::take(&mut payload)?;
                Ok(Self::Data(header, Records(payload)))
            }
            CHUNK_KIND => {
                let header = DataHeader::take(&mut payload)?;
                Ok(Self::Chunk(header, Chunk::take(payload)?))
            }
            WANT => Ok(Self::Want(decode_all("want", &payload)?)),
            NOTICE => Ok(Self::Notice(decode_all("notice", &payload)?)),
            FIN => Ok(Self::Fin),
            CLOSED_ACK => Ok(Self::ClosedAck),
            MESSAGE_TYPE => {
                let (number, trace) = take_type(&payload, trace::MAX_TRACE_BYTES)?;
                Ok(Self::MessageType(MessageType { number, trace }))
            }
            TYPE_SCHEMA => {
                let (number, news) = take_type(&payload, MAX_SCHEMA_BYTES)?;
                Ok(Self::TypeSchema(TypeSchema { number, news }))
            }
            kind => Err(WireError::UnknownKind { kind }),
        }
    }
}

/// Splits the number of a type from its description, which may have `most` bytes.
fn take_type(payload: &Bytes, most: usize) -> Result<(u8, Bytes), WireError> {
    let short = WireError::Short { expected: 2, found: 1 };
    let number = *payload.first().ok_or(short)?;
    let description = payload.slice(1..);
    let (expected, found) = (most as u64, description.len() as u64);
    if found > expected {
        return Err(WireError::TooLarge { expected, found });
    }
    Ok((number, description))
}

/// Decodes a value. Fails if bytes are left after it. `what`: the name of the value, for the error.
fn decode_all<'a, T: Deserialize<'a>>(what: &'static str, from: &'a [u8]) -> Result<T, WireError> {
    match postcard::take_from_bytes(from) {
        Ok((value, [])) => Ok(value),
        _ => Err(WireError::Undecodable { what, len: from.len() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_have_the_documented_bytes() {
        let missed = Notice::Missed { stream: 5, next: 300 };
        for (notice, bytes) in
            [(Notice::View(Version(7)), &[9, 0, 7][..]), (missed, &[9, 1, 5, 0xac, 2])]
        {
            let encoded = LaneFrame::Notice(notice).encode_plain().unwrap();
            assert_eq!(encoded, bytes);
            assert!(
                matches!(LaneFrame::decode(encoded), Ok(LaneFrame::Notice(found)) if found == notice)
            );
        }
    }
}
