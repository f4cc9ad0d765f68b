//! A byte buffer that stores a few short headers without an allocation.

/// The number of bytes that fit without an allocation. With it, the buffer has a size of 48 bytes.
const INLINE_BYTES: usize = 46;
/// What a buffer allocates when it moves to the heap, besides the bytes that are being appended. This holds the inline
/// bytes and a few further headers.
const HEAP_RESERVE_BYTES: usize = 3 * INLINE_BYTES;

/// A growable byte buffer, which moves to the heap when it exceeds [`INLINE_BYTES`].
#[derive(Clone)]
pub(super) enum Buffer {
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    Heap(Vec<u8>),
}

impl Buffer {
    pub(super) const EMPTY: Self = Self::Inline { len: 0, bytes: [0; INLINE_BYTES] };

    #[inline]
    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Heap(bytes) => bytes,
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        // A buffer never shrinks, so one on the heap is not empty.
        matches!(self, Self::Inline { len: 0, .. })
    }

    /// Appends bytes. Once this is inlined, the compiler can build constant headers at compile time.
    #[inline(always)]
    pub(super) fn extend(&mut self, more: &[u8]) {
        if let Self::Inline { len, bytes } = self
            && let Some(free) = bytes.get_mut(usize::from(*len)..usize::from(*len) + more.len())
        {
            free.copy_from_slice(more);
            *len += more.len() as u8;
        } else {
            self.extend_on_heap(more);
        }
    }

    /// Appends bytes on the heap, and moves the buffer there first if it is inline.
    fn extend_on_heap(&mut self, more: &[u8]) {
        match self {
            Self::Heap(bytes) => bytes.extend_from_slice(more),
            Self::Inline { .. } => {
                let mut bytes = Vec::with_capacity(HEAP_RESERVE_BYTES + more.len());
                bytes.extend_from_slice(self.as_slice());
                bytes.extend_from_slice(more);
                *self = Self::Heap(bytes);
            }
        }
    }
}

impl Default for Buffer {
    #[inline]
    fn default() -> Self {
        Self::EMPTY
    }
}

impl From<&[u8]> for Buffer {
    fn from(bytes: &[u8]) -> Self {
        let mut buffer = Self::EMPTY;
        buffer.extend(bytes);
        buffer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_stay_the_same_when_the_buffer_moves_to_the_heap() {
        let all: Vec<u8> = (0..=255).collect();
        for step in [1, 7, INLINE_BYTES, INLINE_BYTES + 1] {
            let (mut buffer, mut len) = (Buffer::EMPTY, 0);
            for part in all.chunks(step) {
                buffer.extend(part);
                len += part.len();
                assert_eq!(buffer.as_slice(), &all[..len]);
                assert_eq!(matches!(buffer, Buffer::Heap(_)), len > INLINE_BYTES);
            }
        }
    }
}
