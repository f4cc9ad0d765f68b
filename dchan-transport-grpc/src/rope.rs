//! A rope: a byte sequence that spans several buffers without copying them.

use std::{collections::VecDeque, io::IoSlice};

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// A sequence of bytes in several buffers, which are not copied.
#[derive(Debug, Default)]
pub(crate) struct Rope {
    /// The first piece, which is empty only if the whole rope is. Most ropes have no other piece, and so never allocate
    /// `rest`.
    front: Bytes,
    /// The further pieces. None of them is empty.
    rest: VecDeque<Bytes>,
    /// The number of bytes in all pieces.
    len: usize,
}

impl Rope {
    /// Appends a piece.
    pub(crate) fn push(&mut self, piece: Bytes) {
        if piece.is_empty() {
            return;
        }

        self.len += piece.len();
        if self.front.is_empty() {
            self.front = piece;
        } else {
            self.rest.push_back(piece);
        }
    }

    #[cfg(any(test, feature = "mount"))]
    pub(crate) fn into_bytes(mut self) -> Bytes {
        self.copy_to_bytes(self.len)
    }

    /// If the first piece is used up, replaces it by the next one.
    fn refill_front(&mut self) {
        if self.front.is_empty() {
            self.front = self.rest.pop_front().unwrap_or_default();
        }
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        &self.front
    }

    fn chunks_vectored<'a>(&'a self, out: &mut [IoSlice<'a>]) -> usize {
        let pieces =
            std::iter::once(&self.front).chain(&self.rest).filter(|piece| !piece.is_empty());

        let mut filled = 0;
        for (slot, piece) in out.iter_mut().zip(pieces) {
            *slot = IoSlice::new(piece);
            filled += 1;
        }
        filled
    }

    #[inline]
    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "{count} bytes of {}", self.len);
        self.len -= count;

        while count > 0 {
            let from_front = count.min(self.front.len());
            self.front.advance(from_front);
            count -= from_front;
            self.refill_front();
        }
    }

    /// Copies only if the bytes are in several pieces.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        if count <= self.front.len() {
            self.len -= count;
            let bytes = self.front.split_to(count);
            self.refill_front();
            return bytes;
        }

        let mut bytes = BytesMut::with_capacity(count);
        bytes.put(self.take(count));
        bytes.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rope_is_its_pieces_in_order() {
        let mut rng = fastrand::Rng::with_seed(3);
        for _ in 0..500 {
            let (mut rope, mut flat) = (Rope::default(), Vec::new());
            for _ in 0..rng.usize(..20) {
                let piece: Vec<u8> = (0..rng.usize(..9)).map(|_| rng.u8(..)).collect();
                flat.extend(&piece);
                rope.push(piece.into());
                let taken = rng.usize(..=flat.len());
                match rng.u8(..3) {
                    0 => rope.advance(taken),
                    1 => assert_eq!(rope.copy_to_bytes(taken), flat[..taken]),
                    _ => continue,
                }
                flat.drain(..taken);
            }
            assert_eq!(rope.remaining(), flat.len());
            let mut slices = [IoSlice::new(&[]); 32];
            let count = rope.chunks_vectored(&mut slices);
            let pieces: Vec<&[u8]> = slices[..count].iter().map(|slice| &**slice).collect();
            assert_eq!(pieces.concat(), flat);
            assert_eq!(rope.copy_to_bytes(flat.len()), flat);
        }
    }

    #[test]
    fn one_piece_is_not_copied() {
        let piece = Bytes::from(vec![1; 100]);
        let mut rope = Rope::default();
        rope.push(Bytes::from_static(b"head"));
        rope.push(piece.clone());
        rope.advance(4);
        assert_eq!(rope.copy_to_bytes(100).as_ptr(), piece.as_ptr());
    }
}
