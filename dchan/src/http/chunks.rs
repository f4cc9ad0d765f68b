//! Joins the small pieces of a streamed response, and passes large ones on without copying them.
//!
//! hyper writes at most 16 chunks with one system call, so each small event should not be a chunk of its own.

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream};

/// The most bytes that are copied into one chunk.
const MAX_JOINED: usize = 8 << 10;

/// Returns the same bytes in fewer chunks. It joins only pieces that are ready, so it delays none.
pub(super) fn into_chunks(pieces: impl Stream<Item = Bytes>) -> impl Stream<Item = Bytes> {
    stream::unfold(Box::pin(pieces.peekable()), async |mut pieces| {
        let first = pieces.next().await?;
        if first.len() >= MAX_JOINED {
            return Some((first, pieces));
        }

        let mut chunk = first.to_vec();
        loop {
            let room = MAX_JOINED - chunk.len();
            let next = pieces.as_mut().next_if(|piece| piece.len() <= room).now_or_never();
            let Some(piece) = next.flatten() else {
                return Some((chunk.into(), pieces));
            };
            chunk.extend_from_slice(&piece);
        }
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn small_pieces_are_joined_at_once_and_a_large_one_is_not_copied() {
        let half = Bytes::from(vec![b'h'; MAX_JOINED / 2]);
        let large = Bytes::from(vec![b'l'; MAX_JOINED]);
        let pieces = ["a".into(), "b".into(), large.clone(), half.clone(), half.clone(), half];
        let mut chunks = pin!(into_chunks(stream::iter(pieces).chain(stream::pending())));
        let mut next = || chunks.next().now_or_never().flatten();

        assert_eq!(next().unwrap(), "ab");
        assert_eq!(next().unwrap().as_ptr(), large.as_ptr());
        assert_eq!(next().unwrap().len(), MAX_JOINED);
        assert_eq!(next().unwrap().len(), MAX_JOINED / 2);
        assert_eq!(next(), None);
    }
}
