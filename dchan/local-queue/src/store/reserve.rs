//! The disk space that a store leaves free, because it shares the disk with Raft and with other
//! stores.
//!
//! | free space | behaviour |
//! |---|---|
//! | less than the reserve | pushes are refused |
//! | less than half of it | compaction reclaims as much as possible, at any cost |
//! | less than an eighth | segments do not grow: outcomes stay in memory, and Raft gets the rest |

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::disk::Disk;

/// With this many free bytes beyond the reserve, the result is cached for [`PLENTY_CACHE_DURATION`]. On a
/// network file system, each query costs a round trip.
const PLENTY_BYTES: u64 = 1 << 30;
const PLENTY_CACHE_DURATION: Duration = Duration::from_millis(100);

/// Compares the free space of a disk with the reserve.
pub(super) struct Reserve {
    disk: Arc<dyn Disk>,
    bytes: u64,
    plenty_until: Mutex<Option<Instant>>,
}

impl Reserve {
    pub(super) fn new(disk: Arc<dyn Disk>, bytes: u64) -> Self {
        Self { disk, bytes, plenty_until: Mutex::new(None) }
    }

    /// Returns the size of the reserve on a disk of `total` bytes.
    pub(super) fn on_disk_of(total: u64) -> u64 {
        (total / 4).min(128 << 20)
    }

    /// Returns the part of a reserve that segments may never use.
    pub(super) fn floor(reserve: u64) -> u64 {
        reserve / 8
    }

    /// Returns whether the reserve stays free after `bytes` of jobs are added.
    pub(super) fn admits(&self, bytes: usize) -> bool {
        self.has_free(self.bytes + bytes as u64)
    }

    /// Like [`admits`](Self::admits), but returns `false` if the free space is unknown.
    pub(super) fn is_known_to_admit(&self, bytes: usize) -> bool {
        self.disk.free().is_some_and(|free| free >= self.bytes + bytes as u64)
    }

    /// Returns whether half of the reserve is used up.
    pub(super) fn is_low(&self) -> bool {
        !self.has_free(self.bytes / 2)
    }

    /// Returns whether at least `bytes` are free. Returns `true` if the free space is unknown.
    fn has_free(&self, bytes: u64) -> bool {
        let (now, mut plenty_until) = (Instant::now(), self.plenty_until.lock());
        if self.bytes == 0 || plenty_until.is_some_and(|until| now < until) {
            return true;
        }
        let Some(free) = self.disk.free() else {
            return true;
        };
        *plenty_until = (free >= bytes + PLENTY_BYTES).then(|| now + PLENTY_CACHE_DURATION);
        free >= bytes
    }
}
