//! Keeps elections from outrunning a slow disk.
//!
//! openraft does nothing else while it waits for a vote to be fsynced, and its election timer runs on. On a slow disk,
//! the timer has expired by then, and the next election would begin before the last one is decided. So a voter neither
//! asks for pre-votes nor grants any during such a wait, and for a moment after it. That is the *hold*. It suffices,
//! because no election begins without pre-votes.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Vote;

/// How long another voter may take to fsync a vote or entries. After that, its disk counts as hanging.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(60);

/// Remembers openraft's latest wait for the disk. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ElectionHold(Arc<Mutex<Wait>>);

#[derive(Clone, Copy, Debug, Default)]
enum Wait {
    /// openraft has not waited yet.
    #[default]
    None,
    /// openraft is waiting for a write.
    Pending,
    /// The latest write has ended.
    Over { ended: Instant, took: Duration },
}

impl ElectionHold {
    /// Runs a write that openraft waits for.
    pub(crate) async fn during<T>(&self, write: impl Future<Output = T>) -> T {
        let began = Instant::now();
        *self.0.lock() = Wait::Pending;
        let written = write.await;
        *self.0.lock() = Wait::Over { ended: Instant::now(), took: began.elapsed() };
        written
    }

    /// Returns whether pre-votes must wait. After a write, they do for as long as it took, and at most `election_min`.
    pub(crate) fn is_active(&self, election_min: Duration) -> bool {
        match *self.0.lock() {
            Wait::None => false,
            Wait::Pending => true,
            Wait::Over { ended, took } => ended.elapsed() < took.min(election_min),
        }
    }
}

/// Returns whether `new` only adds that the candidate of the stored vote has won.
///
/// Such a vote needs no fsync of its own. A voter that forgets it has still voted for the same candidate in that term.
pub(crate) fn only_confirms(new: &Vote, stored: Option<Vote>) -> bool {
    new.committed && stored.is_some_and(|stored| stored.leader_id == new.leader_id)
}
