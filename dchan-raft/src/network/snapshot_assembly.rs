//! Puts a snapshot together from the chunks in which the leader sends it.

use bytes::Bytes;
use dchan_core::NodeId;
use tokio::time::Instant;

use super::SnapshotChunk;
use crate::types::{Snapshot, SnapshotMeta, Vote};

/// A partly received snapshot. A node holds at most one.
#[derive(Debug)]
pub(crate) struct SnapshotAssembly {
    from: NodeId,
    vote: Vote,
    meta: SnapshotMeta,
    /// The size of the whole snapshot according to its first chunk, in bytes.
    total: u64,
    data: Vec<u8>,
    /// When the last chunk came.
    pub(crate) updated: Instant,
}

/// The result of adding a chunk.
#[derive(Debug)]
pub(crate) enum Assembled {
    Incomplete,
    Complete(Vote, Snapshot),
    /// The chunk is inconsistent, for the given reason, and the sender must restart the transfer.
    Invalid(&'static str),
}

impl SnapshotAssembly {
    /// Adds a chunk to the snapshot in `slot`, if it follows the last one. A first chunk begins a new snapshot, and
    /// discards the one that was there. A complete snapshot leaves the slot empty.
    pub(crate) fn add_chunk(
        slot: &mut Option<Self>,
        from: NodeId,
        chunk: SnapshotChunk,
        max_size: usize,
        now: Instant,
    ) -> Assembled {
        if chunk.total > max_size as u64 {
            return Assembled::Invalid("a snapshot that is larger than the limit");
        }

        if chunk.offset == 0 {
            let SnapshotChunk { vote, meta, total, .. } = chunk.clone();
            *slot = Some(Self { from, vote, meta, total, data: Vec::new(), updated: now });
        }
        let Some(assembly) = slot else {
            return Assembled::Invalid("a chunk of a snapshot whose first chunk is missing");
        };

        // A chunk of another transfer leaves the present one as it is.
        let is_same_transfer = assembly.from == from
            && assembly.vote == chunk.vote
            && assembly.meta == chunk.meta
            && assembly.total == chunk.total;
        if !is_same_transfer || assembly.data.len() as u64 != chunk.offset {
            return Assembled::Invalid("a chunk that does not follow the last one");
        }
        if chunk.offset + chunk.data.len() as u64 > chunk.total {
            *slot = None;
            return Assembled::Invalid("a snapshot that is longer than its first chunk said");
        }

        assembly.data.extend_from_slice(&chunk.data);
        assembly.updated = now;
        if (assembly.data.len() as u64) < assembly.total {
            return Assembled::Incomplete;
        }

        let data = Bytes::from(std::mem::take(&mut assembly.data));
        *slot = None;
        Assembled::Complete(chunk.vote, Snapshot { meta: chunk.meta, snapshot: data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(total: u64, offset: u64, data: &'static [u8]) -> SnapshotChunk {
        let (vote, meta) = (Vote::new(1, 1), SnapshotMeta::default());
        SnapshotChunk { vote, meta, total, offset, data: Bytes::from_static(data) }
    }

    fn add(slot: &mut Option<SnapshotAssembly>, from: u64, chunk: SnapshotChunk) -> Assembled {
        SnapshotAssembly::add_chunk(slot, NodeId(from), chunk, 100, Instant::now())
    }

    #[test]
    fn chunks_in_order_become_a_snapshot() {
        let mut slot = None;
        assert!(matches!(add(&mut slot, 1, chunk(5, 0, b"abc")), Assembled::Incomplete));
        let Assembled::Complete(_, complete) = add(&mut slot, 1, chunk(5, 3, b"de")) else {
            panic!()
        };
        assert_eq!(&complete.snapshot[..], b"abcde");
        assert!(slot.is_none());
    }

    #[test]
    fn other_chunks_are_invalid() {
        let mut slot = None;
        let mut is_invalid =
            |from, chunk| matches!(add(&mut slot, from, chunk), Assembled::Invalid(_));
        assert!(is_invalid(1, chunk(5, 3, b"de")), "no first one");
        assert!(is_invalid(1, chunk(101, 0, b"a")), "too large");
        assert!(!is_invalid(1, chunk(5, 0, b"abc")));
        assert!(is_invalid(2, chunk(5, 3, b"de")), "another node");
        assert!(is_invalid(1, chunk(5, 4, b"e")), "a gap");
        assert!(is_invalid(1, chunk(5, 3, b"def")), "too much");
        assert!(slot.is_none());
    }
}
