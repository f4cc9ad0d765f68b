//! The free space that a store leaves on its disk, which it shares with Raft and with other stores.
//!
//! | free space | what happens |
//! |---|---|
//! | less than the reserve | pushes are refused |
//! | less than half of it | the cleaning reclaims all it can, whatever that costs |
//! | less than an eighth | segments do not grow: outcomes wait in memory, and the rest is left to Raft |

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::disk::Disk;

/// With so many bytes beyond the reserve, the file system is not asked again for [`PLENTY_LASTS`]: on a network file system
/// each question is a round trip.
const PLENTY: u64 = 1 << 30;
const PLENTY_LASTS: Duration = Duration::from_millis(100);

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

    /// The size of the reserve on a disk of `total` bytes.
    pub(super) fn on_disk_of(total: u64) -> u64 {
        (total / 4).min(128 << 20)
    }

    /// The part of a reserve that no segment may take.
    pub(super) fn floor(reserve: u64) -> u64 {
        reserve / 8
    }

    /// Whether the reserve stays free if jobs of so many bytes are added.
    pub(super) fn admits(&self, bytes: usize) -> bool {
        self.has_free(self.bytes + bytes as u64)
    }

    /// Whether half of the reserve is used up.
    pub(super) fn is_low(&self) -> bool {
        !self.has_free(self.bytes / 2)
    }

    /// `true` if the free space is unknown.
    fn has_free(&self, bytes: u64) -> bool {
        let (now, mut plenty_until) = (Instant::now(), self.plenty_until.lock());
        if self.bytes == 0 || plenty_until.is_some_and(|until| now < until) {
            return true;
        }
        let Some(free) = self.disk.free() else { return true };
        *plenty_until = (free >= bytes + PLENTY).then(|| now + PLENTY_LASTS);
        free >= bytes
    }
}
