//! The latest blobs, in memory. A job that a worker takes soon after its push is never read from the disk.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::group::types::Payloads;

/// The memory that a payload takes besides its bytes.
const OVERHEAD: usize = 128;

/// The payloads of the last entries that have kept blobs. The default has no memory, and keeps nothing.
#[derive(Default)]
pub(crate) struct RecentBlobs {
    /// The limit for `bytes`.
    max_bytes: usize,
    /// In the order of their blobs.
    entries: VecDeque<Kept>,
    /// The memory of all entries together.
    bytes: usize,
}

/// The blobs that stem from one entry.
pub(super) struct Kept {
    /// The number of the first blob. The others follow without a gap.
    pub(super) first: u64,
    pub(super) payloads: Payloads,
    /// For each blob, the index of its payload.
    pub(super) indexes: Vec<usize>,
}

impl RecentBlobs {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    /// Returns a blob, even if it has been released.
    pub(crate) fn get(&self, blob: u64) -> Option<Bytes> {
        // The blob can only stem from the last entry whose first blob is not after it.
        let first_later = self.entries.partition_point(|kept| kept.first <= blob);
        let kept = &self.entries[first_later.checked_sub(1)?];

        let position = usize::try_from(blob - kept.first).ok()?;
        let payload = *kept.indexes.get(position)?;
        Some(kept.payloads[payload].clone())
    }

    /// Adds blobs whose numbers exceed all earlier ones.
    pub(super) fn push(&mut self, kept: Kept) {
        if kept.indexes.is_empty() {
            return;
        }

        self.bytes += kept.memory();
        self.entries.push_back(kept);

        while self.bytes > self.max_bytes
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.memory();
        }
    }
}

impl Kept {
    /// Counts all payloads of the entry, as those that have not become blobs are held too.
    fn memory(&self) -> usize {
        let payloads: usize = self.payloads.iter().map(|payload| OVERHEAD + payload.len()).sum();

        // The overhead includes one index for each payload, but a payload can become many blobs.
        let further_indexes = self.indexes.capacity().saturating_sub(self.payloads.len());
        payloads + further_indexes * size_of::<usize>()
    }
}
