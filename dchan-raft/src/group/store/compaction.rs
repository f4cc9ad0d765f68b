//! Chooses the files whose live blobs the next checkpoint moves, so that the files can be deleted.

use std::{collections::BTreeSet, sync::Arc};

use super::Store;
use crate::group::disk::{DataFile, Kind};

/// The number of small files from which on they are merged, even if all their blobs are alive.
const MAX_SMALL_FILES: usize = 16;

/// A checkpoint moves so many blobs, or an eighth of all if that is more. Each takes 80 bytes of memory meanwhile.
const MAX_MOVED_BLOBS: u64 = 1 << 16;

/// The files that a checkpoint should empty.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    pub(crate) files: BTreeSet<u32>,
    /// The space that this frees, in bytes.
    pub(crate) gain: u64,
}

/// A file, with its size, and the size and number of its live blobs.
struct Candidate {
    number: u32,
    size: u64,
    live: u64,
    blobs: u64,
}

impl Compaction {
    /// Chooses among the files that only the checkpoint keeps, the emptiest first, as far as there is room.
    pub(crate) fn plan(store: &Store) -> Self {
        let (disk, mut plan) = (&store.disk, Self::default());
        let Some(checkpoint) = store.checkpoint() else {
            return plan;
        };
        let first = store.log.segments().first().map_or(0, |file| file.number);
        let is_purged = |file: &&Arc<DataFile>| file.kind != Kind::Segment || file.number < first;
        let mut candidates = measure(store, checkpoint.files.iter().filter(is_purged));
        candidates.sort_by_key(|file| (file.live * 1024 / file.size.max(1), file.number));
        let is_small = |file: &Candidate| file.size < disk.segment / 8;
        let merges = candidates.iter().filter(|file| is_small(file)).count() >= MAX_SMALL_FILES;
        let room = disk.free().saturating_sub(disk.checkpoint_size() + 2 * disk.last_reserve());
        let mut budget = room.min((4 * disk.segment).max(2 * checkpoint.size));
        let lacks_room = disk.lacks_room();
        let most_blobs = MAX_MOVED_BLOBS.max(store.blobs.lock().places().len() as u64 / 8);
        let mut moved_blobs = 0;
        for file in candidates {
            let is_due = file.is_sparse(lacks_room) || (merges && is_small(&file));
            if is_due && file.live <= budget && moved_blobs < most_blobs {
                budget -= file.live;
                moved_blobs += file.blobs;
                plan.gain += file.size.saturating_sub(file.live);
                plan.files.insert(file.number);
            }
        }
        plan
    }

    /// Returns the space that compacting these segments would free once they are purged, in bytes.
    pub(crate) fn gain_of(store: &Store, segments: &[Arc<DataFile>]) -> u64 {
        let lacks_room = store.disk.lacks_room();
        let sparse = measure(store, segments.iter())
            .into_iter()
            .filter(|file| file.is_sparse(lacks_room));
        sparse.map(|file| file.size.saturating_sub(file.live)).sum()
    }
}

impl Candidate {
    /// Returns whether less than half of the file is alive, or less than three quarters if the disk lacks room.
    fn is_sparse(&self, lacks_room: bool) -> bool {
        self.live * 4 < self.size * if lacks_room { 3 } else { 2 }
    }
}

fn measure<'a>(store: &Store, files: impl Iterator<Item = &'a Arc<DataFile>>) -> Vec<Candidate> {
    let blobs = store.blobs.lock();
    let mut candidates = Vec::new();
    for file in files {
        let usage = blobs.usage().get(&file.number).copied().unwrap_or_default();
        candidates.push(Candidate {
            number: file.number,
            size: file.size(),
            live: usage.bytes,
            blobs: usage.blobs,
        });
    }
    candidates
}
