//! The pieces of a channel's broadcasts that are neither in its stream nor sent directly yet.
//!
//! A *piece* is a buffer that all lanes share, with several small broadcasts, one medium one, or a chunk of a large
//! one. Pieces are numbered in order. An *open* piece can still grow, and a *sealed* one cannot. Each lane holds
//! *slices* of them, which keep them alive.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use crate::lane::{EncodedOnce, Piece, SharedMessage, Slice};

/// A queue of pieces, oldest first. It does not keep a piece alive that no lane needs any more.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Each piece with its length.
    pieces: VecDeque<(Weak<Piece>, usize)>,
    /// The number of the first piece.
    first: u64,
    /// The length of all pieces together.
    bytes: u64,
}

impl Pending {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a piece of this channel is still in the queue.
    pub(super) fn has(&self, piece: &Piece) -> bool {
        piece.number >= self.first
    }

    /// Adds a broadcast. A small one joins the last piece if nobody has read that.
    pub(super) fn push(&mut self, encoded: EncodedOnce) -> SharedMessage {
        // Pieces that all lanes have dropped must not count as waiting.
        while self.pieces.front().is_some_and(|(piece, _)| piece.strong_count() == 0) {
            self.remove_first();
        }

        match encoded {
            EncodedOnce::Small(record) => SharedMessage::Record(self.push_small(&record)),
            EncodedOnce::Medium(record) => SharedMessage::Record(self.push_sealed(record)),
            EncodedOnce::Large(chunks) => {
                let slices =
                    chunks.into_iter().map(|(header, body)| (header, self.push_sealed(body)));
                SharedMessage::Chunks(slices.collect())
            }
        }
    }

    fn push_small(&mut self, record: &[u8]) -> Slice {
        if let Some((last, len)) = self.pieces.back_mut()
            && let Some(slice) = last.upgrade().and_then(|last| last.append(record))
        {
            *len += record.len();
            self.bytes += record.len() as u64;
            return slice;
        }

        self.push_piece(Piece::open(self.next_number(), record), record.len())
    }

    fn push_sealed(&mut self, bytes: Bytes) -> Slice {
        let len = bytes.len();
        self.push_piece(Piece::sealed(self.next_number(), bytes), len)
    }

    fn push_piece(&mut self, piece: Arc<Piece>, len: usize) -> Slice {
        self.pieces.push_back((Arc::downgrade(&piece), len));
        self.bytes += len as u64;
        Slice::new(piece, 0..len)
    }

    fn next_number(&self) -> u64 {
        self.first + self.pieces.len() as u64
    }

    /// Removes and returns the oldest piece that a lane still has. The pieces before it are removed too.
    pub(super) fn pop(&mut self) -> Option<Arc<Piece>> {
        loop {
            let first = self.remove_first()?;
            if let Some(piece) = first.upgrade() {
                return Some(piece);
            }
        }
    }

    /// Removes a piece that a lane sends directly, and all before it. A stream that begins later leaves them out.
    pub(super) fn skip_through(&mut self, piece: &Piece) {
        while self.has(piece) && !self.pieces.is_empty() {
            self.remove_first();
        }
    }

    fn remove_first(&mut self) -> Option<Weak<Piece>> {
        let (piece, len) = self.pieces.pop_front()?;
        self.first += 1;
        self.bytes -= len as u64;
        Some(piece)
    }
}
