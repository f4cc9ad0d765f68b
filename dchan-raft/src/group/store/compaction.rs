//! Chooses the files whose live blobs the next checkpoint moves, so that the files can be deleted.
//!
//! A *blob* is a payload in one of the replica's files. It is *alive* until the state releases it, for example because its
//! job is done. A single live blob keeps its whole file from being deleted. A file is chosen if it is *sparse*, which
//! means that much of it is not alive, or if it is one of many small files.

use std::{collections::BTreeSet, sync::Arc};

use super::Store;
use crate::group::disk::{DataFile, Kind};

/// Once there are so many small files, they are merged, even if all their blobs are alive.
const MAX_SMALL_FILES: usize = 16;

/// A checkpoint moves so many blobs, or an eighth of all if that is more. Each takes 80 bytes of memory meanwhile.
const MAX_MOVED_BLOBS: u64 = 1 << 16;

/// The files that a checkpoint should empty.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    /// The numbers of the files.
    pub(crate) files: BTreeSet<u32>,
    /// The space that this frees, in bytes.
    pub(crate) gain: u64,
}

/// A file, with its size, and the size and number of its live blobs.
struct Candidate {
    number: u32,
    size: u64,
    live_bytes: u64,
    live_blobs: u64,
}

impl Compaction {
    /// Chooses among the files that only the checkpoint keeps, the emptiest first, as far as there is space.
    pub(crate) fn plan(store: &Store) -> Self {
        let disk = &store.disk;
        let Some(checkpoint) = store.checkpoint() else {
            return Self::default();
        };

        // A segment that is still part of the log would stay, even without any blob.
        let first_segment = store.log.segments().first().map_or(0, |file| file.number);
        let outside_log = checkpoint
            .files
            .iter()
            .filter(|file| file.kind != Kind::Segment || file.number < first_segment);
        let mut candidates = measure(store, outside_log);
        candidates.sort_by_key(|file| (file.live_share(), file.number));

        let small_files = candidates.iter().filter(|file| file.is_small(disk.segment_size)).count();
        let merges_small_files = small_files >= MAX_SMALL_FILES;

        // The old files are only deleted afterwards, so the moved blobs need space beside them and the new checkpoint.
        // Twice the `last_reserve`, which only the log may use, stays free too.
        let space = disk
            .free()
            .saturating_sub(disk.next_checkpoint_size() + 2 * disk.last_reserve());
        let max_moved_bytes = (4 * disk.segment_size).max(2 * checkpoint.size);
        let mut bytes_left = space.min(max_moved_bytes);
        let lacks_space = disk.lacks_space();
        let all_blobs = store.blobs.lock().places().len() as u64;
        let max_moved_blobs = MAX_MOVED_BLOBS.max(all_blobs / 8);

        let mut plan = Self::default();
        let mut moved_blobs = 0;
        for file in candidates {
            let is_due = file.is_sparse(lacks_space)
                || (merges_small_files && file.is_small(disk.segment_size));
            if is_due && file.live_bytes <= bytes_left && moved_blobs < max_moved_blobs {
                bytes_left -= file.live_bytes;
                moved_blobs += file.live_blobs;
                plan.gain += file.gain();
                plan.files.insert(file.number);
            }
        }
        plan
    }

    /// Returns the space that compacting these segments would free once they are purged, in bytes.
    pub(crate) fn gain_of(store: &Store, segments: &[Arc<DataFile>]) -> u64 {
        let lacks_space = store.disk.lacks_space();
        let candidates = measure(store, segments.iter());
        candidates
            .iter()
            .filter(|file| file.is_sparse(lacks_space))
            .map(Candidate::gain)
            .sum()
    }
}

impl Candidate {
    /// Returns whether less than half of the file is alive, or less than three quarters if the disk lacks space.
    fn is_sparse(&self, lacks_space: bool) -> bool {
        let quarters = if lacks_space { 3 } else { 2 };
        self.live_bytes * 4 < self.size * quarters
    }

    /// Returns whether the file has less than an eighth of the size of a full segment.
    fn is_small(&self, segment_size: u64) -> bool {
        self.size < segment_size / 8
    }

    /// Returns how much of the file is alive, in 1024ths.
    fn live_share(&self) -> u64 {
        self.live_bytes * 1024 / self.size.max(1)
    }

    /// Returns the space that compacting the file frees, in bytes.
    fn gain(&self) -> u64 {
        self.size.saturating_sub(self.live_bytes)
    }
}

/// Looks up what is alive in each of these files.
fn measure<'a>(store: &Store, files: impl Iterator<Item = &'a Arc<DataFile>>) -> Vec<Candidate> {
    let blobs = store.blobs.lock();
    let mut candidates = Vec::new();
    for file in files {
        let usage = blobs.usage().get(&file.number).copied().unwrap_or_default();
        candidates.push(Candidate {
            number: file.number,
            size: file.size(),
            live_bytes: usage.bytes,
            live_blobs: usage.blobs,
        });
    }
    candidates
}
