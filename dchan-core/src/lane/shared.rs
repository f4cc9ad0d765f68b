//! Broadcasts that are encoded once, and that all lanes of a channel share.
//!
//! A lane holds [slices](Slice) of [pieces](Piece) in place of the bytes. When it sends them, its [`Carrier`] decides
//! whether the frame has the bytes or only a reference to them. A reference points into the channel's *stream*, through
//! which the pieces reach the nodes that *follow* it (rule `tree-streams`). The stream is the concatenation of the
//! pieces. Followers pass it on to each other, so that the sending node need not send the same bytes to each of them.

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::send_buffer::ChunkHeader;
use crate::wire::{Part, RECORD_HEADER, Reference};

/// The records of consecutive small broadcasts, the record of a medium one, or one chunk of a large one.
#[derive(Debug)]
pub(crate) struct Piece {
    /// The number of the piece among those of its channel.
    pub(crate) number: u64,
    /// The position in the stream, once the piece is on its way to the followers.
    pub(crate) offset: OnceLock<u64>,
    content: Mutex<PieceContent>,
}

#[derive(Debug)]
enum PieceContent {
    /// Nobody has read the piece, so further records can be appended.
    Open(Vec<u8>),
    /// The bytes never change, so lanes can share them.
    Sealed(Bytes),
}

impl Piece {
    /// Creates a piece to which records can be appended.
    pub(crate) fn open(number: u64, record: &[u8]) -> Arc<Self> {
        Self::new(number, PieceContent::Open(record.to_vec()))
    }

    /// Creates a piece that is complete.
    pub(crate) fn sealed(number: u64, bytes: Bytes) -> Arc<Self> {
        Self::new(number, PieceContent::Sealed(bytes))
    }

    fn new(number: u64, content: PieceContent) -> Arc<Self> {
        Arc::new(Self { number, offset: OnceLock::new(), content: Mutex::new(content) })
    }

    /// Appends a record. `None` if the piece is sealed, or would no longer fit into one [`Part`].
    pub(crate) fn append(self: Arc<Self>, record: &[u8]) -> Option<Slice> {
        let range = match &mut *self.content.lock() {
            PieceContent::Open(records) if records.len() + record.len() <= Part::MAX => {
                let start = records.len();
                records.extend_from_slice(record);
                start..records.len()
            }
            _ => return None,
        };
        Some(Slice::new(self, range))
    }

    /// Seals the piece, and returns its content.
    pub(crate) fn bytes(&self) -> Bytes {
        let mut content = self.content.lock();
        let bytes = match &mut *content {
            PieceContent::Sealed(bytes) => return bytes.clone(),
            PieceContent::Open(records) => Bytes::from(std::mem::take(records)),
        };
        *content = PieceContent::Sealed(bytes.clone());
        bytes
    }
}

/// Whole records of a piece, or a whole chunk.
#[derive(Clone, Debug)]
pub(crate) struct Slice {
    pub(crate) piece: Arc<Piece>,
    start: u32,
    end: u32,
}

impl Slice {
    pub(crate) fn new(piece: Arc<Piece>, range: Range<usize>) -> Self {
        Self { piece, start: range.start as u32, end: range.end as u32 }
    }

    pub(crate) fn len(&self) -> usize {
        (self.end - self.start) as usize
    }

    /// The position in the stream. `None` unless the piece is on its way to the followers.
    pub(crate) fn in_stream(&self) -> Option<Range<u64>> {
        let offset = self.piece.offset.get()?;
        Some(offset + u64::from(self.start)..offset + u64::from(self.end))
    }

    /// Returns the bytes of the slice, and seals its piece.
    pub(super) fn bytes(&self) -> Bytes {
        self.piece.bytes().slice(self.start as usize..self.end as usize)
    }

    /// Whether `next` directly follows this slice in the same piece.
    pub(super) fn is_followed_by(&self, next: &Self) -> bool {
        Arc::ptr_eq(&self.piece, &next.piece) && self.end == next.start
    }

    /// Extends this slice to the end of `next`, which must [follow](Self::is_followed_by) it.
    pub(super) fn extend_over(&mut self, next: &Self) {
        self.end = next.end;
    }

    /// Removes and returns the first `len` bytes.
    pub(super) fn split_to(&mut self, len: usize) -> Self {
        let start = self.start;
        self.start += len as u32;
        Self { piece: self.piece.clone(), start, end: self.start }
    }
}

/// For tests that search through states.
#[cfg(test)]
impl std::hash::Hash for Slice {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.piece.number, self.start, self.end).hash(state);
    }
}

/// An encoded broadcast, which any lane can accept.
#[derive(Debug)]
pub(crate) enum SharedMessage {
    /// A message of at most a chunk, with its record header.
    Record(Slice),
    /// A large message.
    Chunks(Vec<(ChunkHeader, Slice)>),
}

impl SharedMessage {
    /// The size for which a lane needs credit, in bytes.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::Record(slice) => (slice.len() - RECORD_HEADER) as u64,
            Self::Chunks(chunks) => chunks.first().map_or(0, |(header, _)| header.total),
        }
    }
}

/// Decides how the shared broadcasts of a lane reach the receiving node.
pub(crate) trait Carrier {
    /// Decides how the next frame is sent. `slices` are those that the frame could have, oldest first, and there is at
    /// least one. The lane must send the frame as decided.
    fn carry(&mut self, slices: &mut dyn Iterator<Item = &Slice>) -> Carriage;
}

/// The decision of a [`Carrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carriage {
    /// The frame has the bytes of this many slices.
    Direct(usize),
    /// The frame refers to this many slices, which the receiving node has.
    Referred(usize, Reference),
    /// The first slice is on its way to the receiving node. The carrier wakes the lane.
    Wait,
}

/// Without a carrier, frames have the bytes.
impl<C: Carrier> Carrier for Option<C> {
    fn carry(&mut self, slices: &mut dyn Iterator<Item = &Slice>) -> Carriage {
        match self {
            Some(carrier) => carrier.carry(slices),
            None => Carriage::Direct(slices.count()),
        }
    }
}

/// Always sends the bytes.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) struct Direct;

#[cfg(any(test, feature = "fuzzing"))]
impl Carrier for Direct {
    fn carry(&mut self, slices: &mut dyn Iterator<Item = &Slice>) -> Carriage {
        Carriage::Direct(slices.count())
    }
}
