//! The wire format: the encoding of everything that is sent over a connection, as specified in `docs/internals/wire.md`.
//!
//! Decoders never trust a length that a peer announces. They only decode bytes that have actually arrived.

mod control;
mod heartbeat;
mod lane;
mod record;
#[cfg(test)]
mod recorded_tests;
mod report;
mod skipped;
mod summary;
mod tree;

use crate::Breach;

pub(crate) use control::{
    Busy, Closed, Control, Credit, Hello, Load, ReceiverKind, Refusal, Resumed, shown,
};
pub(crate) use heartbeat::Heartbeat;
pub(crate) use lane::{
    Attach, Chunk, DataHeader, HEADER, LaneFrame, NextBroadcast, Notice, SenderFates, TypeSchema,
    Want,
};
pub(crate) use record::{
    Flags, RECORD_HEADER, Record, RecordCursor, Records, check_headers, put_record_header,
    withdraw_record,
};
pub(crate) use report::{Counted, LateDone, NackReason, Report, ReportAck};
pub(crate) use skipped::Skipped;
pub(crate) use summary::{
    APPLIED_ALL, Began, Entry, FilterNote, FilterRequest, FilterState, Numbers, Update, UpdateKind,
    UpdatePart,
};
pub(crate) use tree::{Digest, Order, Part, Reference, Status, StreamId, Ticket, TreeNote};

/// The protocol version. Nodes with different versions refuse each other.
pub(crate) const VERSION: u16 = 2;

/// Messages above this size, in bytes, are split into chunks of this size. It is slightly more than 64 KiB, because
/// payload sizes are often powers of two, and a 64 KiB payload plus its own header would cost 50% more in two frames.
pub(crate) const CHUNK: usize = 65 * 1024;

/// A violation of the wire format by a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("a {what} that cannot be decoded, {len} bytes long")]
    Undecodable { what: &'static str, len: usize },
    #[error("a frame of unknown kind {kind} on a lane")]
    UnknownKind { kind: u8 },
    #[error("a frame of {found} bytes: expected at least {expected}")]
    Short { expected: usize, found: usize },
    #[error("a frame with {found} records in {bytes} bytes: its header announces {expected}")]
    RecordCount { expected: u32, found: u32, bytes: usize },
    #[error("a message of {found} bytes: expected at most {expected}")]
    TooLarge { expected: u64, found: u64 },
}

impl WireError {
    /// The kind of protocol violation that the error counts as.
    pub(crate) fn breach(&self) -> Breach {
        match self {
            Self::Undecodable { .. }
            | Self::UnknownKind { .. }
            | Self::Short { .. }
            | Self::RecordCount { .. } => Breach::Undecodable,
            Self::TooLarge { .. } => Breach::TooLarge,
        }
    }
}

/// Appends the encoding of a value to `out`, and returns `out`. It may already hold the start of the frame: its kind,
/// or earlier control messages.
fn encode<T: serde::Serialize>(value: &T, mut out: Vec<u8>) -> Vec<u8> {
    // These types cannot fail to encode: they have no sequences of unknown length.
    let encoded = postcard::serialize_with_flavor(value, &mut out);
    debug_assert!(encoded.is_ok());
    out
}
