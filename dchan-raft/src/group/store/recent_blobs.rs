//! The latest blobs, in memory. A job that a worker takes soon after its push is never read from the disk.

use std::collections::VecDeque;

use bytes::Bytes;

/// The memory that a blob takes besides its bytes.
const OVERHEAD: usize = 128;

#[derive(Default)]
pub(crate) struct RecentBlobs {
    /// The memory for these blobs, in bytes.
    max_bytes: usize,
    /// The number of the first blob. The others follow without a gap.
    first: u64,
    /// `None` for a blob that has been released.
    blobs: VecDeque<Option<Bytes>>,
    /// The length of all blobs together.
    len: usize,
}

impl RecentBlobs {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    pub(crate) fn get(&self, blob: u64) -> Option<Bytes> {
        self.blobs.get(self.position(blob)?)?.clone()
    }

    /// Adds a blob whose number exceeds all earlier ones.
    pub(super) fn push(&mut self, blob: u64, bytes: Bytes) {
        if self.position(blob) != Some(self.blobs.len()) {
            *self = Self { first: blob, ..Self::new(self.max_bytes) };
        }
        self.len += bytes.len();
        self.blobs.push_back(Some(bytes));
        while self.len + self.blobs.len() * OVERHEAD > self.max_bytes {
            self.pop();
        }
    }

    pub(super) fn remove(&mut self, blob: u64) {
        let removed = self.position(blob).and_then(|at| self.blobs.get_mut(at)?.take());
        self.len -= removed.map_or(0, |bytes| bytes.len());
        while self.blobs.front().is_some_and(Option::is_none) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        self.len -= self.blobs.pop_front().flatten().map_or(0, |bytes| bytes.len());
        self.first += 1;
    }

    fn position(&self, blob: u64) -> Option<usize> {
        blob.checked_sub(self.first)?.try_into().ok()
    }
}
