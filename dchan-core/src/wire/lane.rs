//! The frames of data lanes, and their encoding.
//!
//! A *data lane* carries the messages of one channel from the *sending node* to one receiver, in order, and numbers
//! them from 0. It outlives its connection. The receiving node answers in the control lane.
//!
//! - A data frame holds whole messages, each as a *record*. A large message is split into *chunks*, one for each frame.
//! - A message is *settled* when its outcome is final, usually because the application has taken it.
//! - *Credit* is the number of messages and bytes that the receiver allows the lane to send.
//! - A `Reference` replaces the body of a frame with broadcasts whose bytes the receiving node already has.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{FilterState, Flags, Records, Reference, WireError, encode};
use crate::{Frame, Namespace, ReceiverId, Version, codec::schema::MAX_SCHEMA_BYTES};

/// The length of a data frame's header, in bytes. Records follow it.
pub(crate) const HEADER: usize = 1 + DATA_FIELDS;
/// The length of the fields of a [`DataHeader`], which follow the kind of the frame.
const DATA_FIELDS: usize = 8 + 8 + 4 + 8;
/// The length of the additional header of a chunk: first or last, flags, and the length of the whole message.
const CHUNK_FIELDS: usize = 1 + 1 + 8;

// The bits in the first byte of a chunk's own header.
const FIRST_CHUNK: u8 = 1;
const LAST_CHUNK: u8 = 2;
const HAS_HEADERS: u8 = 4;

// The kinds of frames. Each frame begins with its kind.
const ATTACH: u8 = 1;
const DATA: u8 = 2;
const CHUNK_KIND: u8 = 3;
const WANT: u8 = 4;
const FIN: u8 = 5;
const CLOSED_ACK: u8 = 6;
const UNKNOWN_TYPE: u8 = 7;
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
    /// A chunk of a large message.
    Chunk(DataHeader, Chunk),
    /// Requests and returns credit.
    Want(Want),
    /// The sending node sends no more messages.
    Fin,
    /// Confirms [`Closed`](super::Closed).
    ClosedAck,
    /// The messages that follow were rerouted, and the sending node does not know their type.
    UnknownType,
    /// The type of the messages that follow, with its schema.
    TypeSchema(TypeSchema),
    /// A notification that is ordered with the messages of the lane.
    Notice(Notice),
}

/// A notification that is ordered with the messages of a lane. It has no frame number, and uses no credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The sending node had opened a receiver, or had been told of one, before it sent the messages that follow. The
    /// membership view has that receiver from this version on. The peer's broadcasts wait briefly for this version, so
    /// that they reach that receiver (rule `broadcast-view-version`).
    View(Version),
    /// The next broadcast of `stream` that the lane can have is `next`. The receiver has missed those since its
    /// last one or, if it has had none, since the first such notice (rule `broadcast-gaps`).
    Missed { stream: u64, next: NextBroadcast },
    /// The lane ends because the receiver has left the sending node's view, and not because its senders have finished.
    Unlisted,
    /// A message waits for credit, and permits hold all that is left of this limit in messages
    /// (rule `credit-overdraft`).
    BlockedByPermits { limit: u64 },
    /// What has become of the node's senders of a private channel. It follows all messages that they have sent so far
    /// (rule `private-channel`).
    Senders(SenderFates),
    /// Asks a server to report its [load](super::Load) for as long as the lane is in this connection (rule `call-load`).
    FollowLoad,
    /// Tells a receiver of subjects that the lane can use a summary, and which updates it has (rule `summary-reconnect`).
    Filter(FilterState),
}

/// What has become of one node's senders of a private channel. It counts from the start of the lane, so each connection
/// can repeat it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct SenderFates {
    /// How often a sender was lost.
    pub(crate) losses: u32,
    /// The node stops, so no message and no loss follows. The receiver lacks nothing if the lane is given up now.
    pub(crate) is_final: bool,
}

/// A place in a stream of broadcasts: just in front of one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NextBroadcast {
    pub(crate) number: u64,
    /// How many broadcasts in a row before this one were retained. Each replaced the one before it, so a receiver that
    /// has missed only those lacks nothing.
    pub(crate) retained_before: u64,
}

impl NextBroadcast {
    /// The beginning of a stream. Its number is 1, because 0 stands for no broadcast.
    pub(crate) const FIRST: Self = Self { number: 1, retained_before: 0 };
}

/// The type of the messages that follow in this lane, until the next frame of this kind or [`LaneFrame::UnknownType`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TypeSchema {
    /// The number of the type in this lane, from 1 on. 0 means that each message begins with its schema.
    pub(crate) number: u8,
    /// The schema entries of this type that were not announced before (see `codec::schema`), concatenated.
    pub(crate) update: Bytes,
}

impl TypeSchema {
    /// The maximum number of types that are announced in one lane.
    pub(crate) const MAX_TYPES: u8 = 8;

    /// Parses the announcement from a frame without its kind.
    fn take(payload: &Bytes) -> Result<Self, WireError> {
        let Some(&number) = payload.first() else {
            // The error counts the kind, as a part of the frame.
            return Err(WireError::Short { expected: 2, found: 1 });
        };

        let update = payload.slice(1..);
        if update.len() > MAX_SCHEMA_BYTES {
            return Err(WireError::TooLarge {
                expected: MAX_SCHEMA_BYTES as u64,
                found: update.len() as u64,
            });
        }
        Ok(Self { number, update })
    }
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
    /// A sentinel for `settled`: the sending node has abandoned the lane, and messages may have been lost.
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
    /// The limit in bytes that the next large message needs, counted from the lane's first message. 0 if no large
    /// message is next.
    pub(crate) need_bytes: u64,
    /// The sending node waits until all messages below this number are settled, so the receiver acknowledges them at
    /// once instead of in a later batch.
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
    /// The length of the whole message, in bytes.
    pub(crate) total: u64,
    pub(crate) body: Bytes,
}

impl DataHeader {
    /// Writes the header into the first [`HEADER`] bytes of a frame, which holds either a chunk or records.
    pub(crate) fn put(&self, mut out: &mut [u8], is_chunk: bool) {
        out.put_u8(if is_chunk { CHUNK_KIND } else { DATA });
        out.put_u64_le(self.frame_no);
        out.put_u64_le(self.first_seq);
        out.put_u32_le(self.count);
        out.put_u64_le(self.settled);
    }

    /// Removes the header from a data frame. The first byte, which has the kind of the frame, must have been removed
    /// before.
    fn take(from: &mut Bytes) -> Result<Self, WireError> {
        if from.len() < DATA_FIELDS {
            // The error counts the kind, as a part of the frame.
            return Err(WireError::Short { expected: HEADER, found: from.len() + 1 });
        }

        let frame_no = from.get_u64_le();
        let first_seq = from.get_u64_le();
        let count = from.get_u32_le();
        let settled = from.get_u64_le();
        Ok(Self { frame_no, first_seq, count, settled })
    }
}

impl Chunk {
    /// The length of the chunk's own header, which follows the frame's.
    pub(crate) const FIELDS: usize = CHUNK_FIELDS;

    /// Writes the chunk's own header to the start of `out`. `total` is the length of the whole message, in bytes.
    pub(crate) fn put(mut out: &mut [u8], first: bool, last: bool, flags: Flags, total: u64) {
        let mut bits = 0;
        if first {
            bits |= FIRST_CHUNK;
        }
        if last {
            bits |= LAST_CHUNK;
        }
        // A message has nine flags, so this one does not fit into the byte with the others.
        if flags.has(Flags::HEADERS) {
            bits |= HAS_HEADERS;
        }

        out.put_u8(bits);
        out.put_u8(flags.byte());
        out.put_u64_le(total);
    }

    /// Parses the chunk that follows the [`DataHeader`] of its frame.
    fn take(mut from: Bytes) -> Result<Self, WireError> {
        if from.len() < CHUNK_FIELDS {
            return Err(WireError::Short {
                expected: HEADER + CHUNK_FIELDS,
                found: HEADER + from.len(),
            });
        }

        let bits = from.get_u8();
        let mut flags = Flags::of_byte(from.get_u8());
        if bits & HAS_HEADERS != 0 {
            flags = flags.with(Flags::HEADERS);
        }
        let total = from.get_u64_le();

        Ok(Self {
            first: bits & FIRST_CHUNK != 0,
            last: bits & LAST_CHUNK != 0,
            flags,
            total,
            body: from,
        })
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
        let Ok((reference, headers)) = postcard::take_from_bytes::<Self>(rest) else {
            return Err(damaged);
        };

        // The headers of a data frame or a chunk must follow, and no body. With its body, that frame must be one that
        // could have been sent directly.
        let has_only_headers = match headers.first() {
            Some(&DATA) => headers.len() == HEADER,
            Some(&CHUNK_KIND) => headers.len() == HEADER + CHUNK_FIELDS,
            _ => false,
        };
        if !has_only_headers || headers.len() + reference.len as usize > Frame::MAX {
            return Err(damaged);
        }

        Ok((Some(reference), payload.slice_ref(headers)))
    }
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
            | Self::UnknownType
            | Self::TypeSchema(_)
            | Self::Notice(_) => 0,
        }
    }

    /// Gives its body to the data frame or chunk that came with a [`Reference`].
    pub(crate) fn fill(&mut self, body: Bytes) {
        match self {
            Self::Data(_, records) => *records = Records(body),
            Self::Chunk(_, chunk) => chunk.body = body,
            _ => {}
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
            Self::UnknownType => vec![UNKNOWN_TYPE],
            Self::TypeSchema(TypeSchema { number, update }) => {
                [&[TYPE_SCHEMA, *number][..], update].concat()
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
        payload.advance(1);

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
            UNKNOWN_TYPE => Ok(Self::UnknownType),
            TYPE_SCHEMA => Ok(Self::TypeSchema(TypeSchema::take(&payload)?)),
            kind => Err(WireError::UnknownKind { kind }),
        }
    }
}

/// Decodes a value. Fails if bytes are left after it. `what` names the value in the error.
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
    fn notices_are_read_as_they_were_written() {
        for notice in [
            Notice::View(Version(7)),
            Notice::Missed { stream: 5, next: NextBroadcast { number: 300, retained_before: 2 } },
            Notice::Unlisted,
            Notice::BlockedByPermits { limit: 4 },
            Notice::Senders(SenderFates { losses: 2, is_final: true }),
            Notice::FollowLoad,
            Notice::Filter(FilterState { sequence: 9, ..FilterState::default() }),
        ] {
            let encoded = LaneFrame::Notice(notice).encode_plain().unwrap();
            assert!(
                matches!(LaneFrame::decode(encoded), Ok(LaneFrame::Notice(found)) if found == notice)
            );
        }
    }
}
