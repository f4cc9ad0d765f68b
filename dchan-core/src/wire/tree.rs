//! The messages with which broadcasts reach each node once, from the sending node or through a tree of relays.
//!
//! The sending node is the *origin* of a stream of broadcasts. A *follower* gets that stream in *parts* from its
//! *parent*, and keeps them. The origin's lanes to the follower then carry *references* to the stream in place of the
//! bytes. The references between two `Trim` orders are a *round*.
//!
//! A follower that passes the parts on to *children* is a *relay*. Each follower *confirms* to the origin how far it
//! has the stream, and the origin refers only to confirmed bytes. Orders travel in the control lane and can overtake
//! references, so `Trim` and `Leave` say how many references must arrive before any part is dropped.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::WireError;
use crate::NodeId;

/// The hash of a stream up to some offset.
pub(crate) type Digest = [u8; 32];

/// Identifies a *stream*: the encoded broadcasts of one channel from one process, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StreamId {
    /// The sending node.
    pub(crate) origin: NodeId,
    pub(crate) number: u64,
}

/// Identifies the time for which a node follows a stream, from its `Join` to its `Leave`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// The [number](StreamId::number) of the stream.
    pub(crate) stream: u64,
    /// Increases with each `Join` of the stream.
    pub(crate) serial: u64,
}

/// A control message about a stream (see `docs/internals/protocol/broadcasts.md#streams-and-trees`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TreeNote {
    /// From the origin to a node that has receivers.
    Order(Ticket, Order),
    /// From that node to the origin.
    Status(Ticket, Status),
    /// From a child to its parent, which then sends the parts from this offset on.
    Subscribe(StreamId, u64),
    Unsubscribe(StreamId),
}

/// What the origin of a stream tells a follower.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Follow the stream from this offset on, where it has this hash.
    Join { from: u64, digest: Digest },
    /// Subscribe to this node, which may be the origin.
    Parent(NodeId),
    /// Confirm at once when `bytes` are unconfirmed, and otherwise at most once in `micros` microseconds.
    Pace { bytes: u32, micros: u32 },
    /// Drop the parts below this offset once this many references of the round that ends here have arrived.
    Trim { below: u64, references: u64 },
    /// Stop following, and drop all parts once this many references have arrived in all rounds together.
    Leave { references: u64 },
}

/// What a follower tells the origin of its stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    /// Answers `Join`, and says whether the node may have children.
    Joined { may_relay: bool },
    /// The node has the stream up to this offset, where it has this hash.
    Have { offset: u64, digest: Digest },
    /// The node has applied the last `Trim`.
    Trimmed,
    /// The node gets no direct connection to this parent.
    Unreachable(NodeId),
    /// The node has no memory for more of the stream, and needs direct copies.
    Full,
}

/// Stands for the body of a data frame: a range of a stream that the receiving node has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) ticket: Ticket,
    /// Whether the origin had sent an odd number of `Trim`s before this reference. That identifies the round, because
    /// references of at most two rounds are on their way.
    pub(crate) is_odd_round: bool,
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

/// Some bytes of a stream, as the payload of a frame. Relays pass it on unchanged.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) stream: StreamId,
    pub(crate) offset: u64,
    payload: Bytes,
}

impl Part {
    /// The maximum size of the body. A relay passes on only whole parts, so each hop adds the time of one.
    pub(crate) const MAX: usize = 16 * 1024;
    /// The length of the header: the origin, the number of the stream and the offset, in 8 bytes each.
    const HEADER: usize = 3 * 8;

    /// Creates a part with a copy of `body`, which has 1 to [`MAX`](Self::MAX) bytes.
    pub(crate) fn new(stream: StreamId, offset: u64, body: &[u8]) -> Self {
        let mut payload = BytesMut::with_capacity(Self::HEADER + body.len());
        payload.put_u64_le(stream.origin.0);
        payload.put_u64_le(stream.number);
        payload.put_u64_le(offset);
        payload.extend_from_slice(body);
        Self { stream, offset, payload: payload.freeze() }
    }

    /// Decodes a frame into a part that does not keep the transport's buffer alive.
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, WireError> {
        // The body has at least one byte.
        if payload.len() <= Self::HEADER {
            return Err(WireError::Short { expected: Self::HEADER + 1, found: payload.len() });
        }
        let (mut header, body) = payload.split_at(Self::HEADER);
        let origin = NodeId(header.get_u64_le());
        let number = header.get_u64_le();
        let offset = header.get_u64_le();

        if body.len() > Self::MAX {
            return Err(WireError::TooLarge {
                expected: Self::MAX as u64,
                found: body.len() as u64,
            });
        }
        // The end of the part must not overflow.
        if offset.checked_add(body.len() as u64).is_none() {
            return Err(WireError::Undecodable { what: "part of a stream", len: payload.len() });
        }

        Ok(Self::new(StreamId { origin, number }, offset, body))
    }

    /// The whole frame.
    pub(crate) fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// The bytes of the stream.
    pub(crate) fn body(&self) -> Bytes {
        self.payload.slice(Self::HEADER..)
    }

    /// The offset that follows the last byte.
    pub(crate) fn end(&self) -> u64 {
        self.offset + (self.payload.len() - Self::HEADER) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{DataHeader, HEADER, LaneFrame};

    const STREAM: StreamId = StreamId { origin: NodeId(1), number: 2 };
    const TICKET: Ticket = Ticket { stream: 2, serial: 3 };

    #[test]
    fn parts_and_references_are_read_as_they_were_written() {
        let part = Part::decode(Part::new(STREAM, 5, b"abc").payload()).unwrap();
        assert_eq!((part.stream, part.offset, part.end()), (STREAM, 5, 8));

        let reference = Reference { ticket: TICKET, is_odd_round: true, offset: 5, len: 3 };
        let mut header = [0; HEADER];
        DataHeader { frame_no: 1, first_seq: 2, count: 3, settled: 4 }.put(&mut header, false);
        let frame = reference.frame(&header);
        let (read, rest) = Reference::split(frame).unwrap();
        assert_eq!(read, Some(reference));
        assert_eq!(LaneFrame::decode(rest).unwrap().messages(), 3);
    }

    #[test]
    fn a_part_that_is_empty_too_large_or_beyond_all_offsets_is_an_error() {
        let frame =
            |offset: u64, len| [&[0; 16][..], &offset.to_le_bytes(), &vec![7; len]].concat();
        assert!(Part::decode(&frame(0, Part::MAX)).is_ok());
        for damaged in [frame(0, 0), frame(0, Part::MAX + 1), frame(u64::MAX, 1), vec![0; 5]] {
            assert!(Part::decode(&damaged).is_err(), "{} bytes", damaged.len());
        }
    }
}
