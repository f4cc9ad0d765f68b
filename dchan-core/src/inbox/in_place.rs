//! Zero-copy receiving: decides whether messages stay in the transport's read buffer or are copied out of it.
//!
//! A small frame may be a small part of a large buffer. It would keep the whole buffer alive, although the inbox
//! accounts only for the frame, so small frames are copied. They stay in place if the receiver has caught up, because
//! it will usually take them at once. Some receivers are slow anyway, so the number of such frames is limited per node.

use std::sync::Arc;

use bytes::Bytes;

use crate::wire::Records;

/// Frames of at least this many bytes stay in place. Bulk data arrives in frames of 64 KiB, and a transport reads up to
/// six times as much at a time.
const LARGE_FRAME_BYTES: usize = 48 * 1024;
/// Smaller frames are always copied, which takes next to no time.
const TINY_FRAME_BYTES: usize = 1024;
/// The maximum number of medium-sized frames that stay in place. Each may keep a buffer of a few hundred KiB alive,
/// although frames that were read together share one.
const MAX_FRAMES_IN_PLACE: usize = 128;

/// Counts the medium-sized frames of a node that stay in their read buffers. Each such frame holds a clone of the
/// `Arc`, so its reference count is the counter.
#[derive(Debug, Default)]
pub(crate) struct InPlace(Arc<()>);

impl InPlace {
    /// Returns the messages of a frame for storage. A large frame stays in place, and a tiny one is copied. A
    /// medium-sized frame stays in place if the inbox is empty (`caught_up`) and few others already do, because each
    /// keeps its whole read buffer alive.
    pub(super) fn keep_or_copy(&self, Records(bytes): Records, caught_up: bool) -> Records {
        let kept = match bytes.len() {
            LARGE_FRAME_BYTES.. => bytes,
            // Two threads may exceed the limit by one, which does no harm.
            TINY_FRAME_BYTES.. if caught_up && self.count() < MAX_FRAMES_IN_PLACE => {
                Bytes::from_owner(Counted { bytes, _count: self.0.clone() })
            }
            _ => Bytes::copy_from_slice(&bytes),
        };
        Records(kept)
    }

    /// Returns a chunk of a large message for storage. It stays in place if it is large, which usually holds for all
    /// chunks but the last, and is copied otherwise. Copying all chunks would not speed up large messages.
    pub(super) fn keep_or_copy_chunk(piece: Bytes) -> Bytes {
        if piece.len() < LARGE_FRAME_BYTES {
            Bytes::copy_from_slice(&piece)
        } else {
            piece
        }
    }

    /// How many frames stay in place though they are not large. Each may keep a whole read buffer in memory.
    fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Owns the bytes of a frame that stays in place. The frame counts in [`InPlace`] until its last slice is dropped.
struct Counted {
    bytes: Bytes,
    _count: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether messages that lie in so much of a buffer are left there.
    fn is_left(in_place: &InPlace, buffer: &Bytes, len: usize, caught_up: bool) -> Option<Records> {
        let put = in_place.keep_or_copy(Records(buffer.slice(..len)), caught_up);
        assert_eq!(put.0, buffer[..len]);
        (put.0.as_ptr() == buffer.as_ptr()).then_some(put)
    }

    #[test]
    fn a_receiver_that_has_caught_up_takes_messages_from_where_they_are() {
        let (in_place, buffer) = (InPlace::default(), Bytes::from(vec![7; 64 * 1024]));
        assert!(is_left(&in_place, &buffer, 5000, true).is_some());
        assert!(is_left(&in_place, &buffer, 5000, false).is_none(), "it may lie there for long");
        assert!(is_left(&in_place, &buffer, 100, true).is_none(), "it would keep so much alive");
        assert!(is_left(&in_place, &buffer, 60_000, false).is_some(), "it is most of the buffer");
    }

    #[test]
    fn so_many_keep_a_buffer_alive() {
        let (in_place, buffer) = (InPlace::default(), Bytes::from(vec![7; 64 * 1024]));
        let left: Vec<_> = (0..MAX_FRAMES_IN_PLACE)
            .filter_map(|_| is_left(&in_place, &buffer, 5000, true))
            .collect();
        assert_eq!((left.len(), in_place.count()), (MAX_FRAMES_IN_PLACE, MAX_FRAMES_IN_PLACE));
        assert!(is_left(&in_place, &buffer, 5000, true).is_none());
        // Something of a frame keeps all of it alive.
        let rest = left[0].0.slice(10..);
        drop(left);
        assert_eq!(in_place.count(), 1);
        drop(rest);
        assert_eq!(in_place.count(), 0);
        assert!(is_left(&in_place, &buffer, 5000, true).is_some());
    }
}
