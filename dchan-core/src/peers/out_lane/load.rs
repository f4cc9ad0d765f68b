//! The load of a lane, for least-loaded load balancing.
//!
//! The *load* is the number of the lane's messages whose outcome is still open. A *slot* is a worker's capacity for one
//! job, which it lends to a lane as credit. The router compares workers by their load per slot.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Missing, OutLane};

/// A cache of a lane's load, which saves each send from locking every lane.
#[derive(Debug, Default)]
pub(super) struct KnownLoad {
    /// The number of unsettled messages plus one, or 0 if the lane has changed and must be read again.
    load_plus_one: AtomicU64,
    /// The unsettled messages and the credit together, when the lane was last read.
    slots: AtomicU64,
    /// The most credit that the lane was seen to have. A worker lends no further slots while half are unused.
    most_credit: AtomicU64,
}

impl KnownLoad {
    pub(super) fn forget(&self) {
        self.load_plus_one.store(0, Relaxed);
    }
}

impl OutLane {
    /// How many messages are not settled. `None` if the lane has no credit for another one.
    #[inline]
    pub(crate) fn load(&self) -> Option<u64> {
        match self.known_load.load_plus_one.load(Relaxed) {
            0 => self.count_load(),
            known => Some(known - 1),
        }
    }

    /// How many messages the receiver has granted this lane at a time, as of the last [`load`](Self::load).
    pub(crate) fn slots(&self) -> u64 {
        let slots = self.known_load.slots.load(Relaxed);
        slots.max(self.known_load.most_credit.load(Relaxed))
    }

    /// Reads the [`load`](Self::load) under the lock of the lane, and caches it.
    #[cold]
    fn count_load(&self) -> Option<u64> {
        self.read(|out| {
            if out.admission() == Err(Missing::Credit) {
                return None;
            }

            // The cache is written under the lock, so that it cannot miss a change of the lane.
            let load = out.lane.unsettled();
            let credit = out.lane.credit();
            self.known_load.slots.store(load + credit, Relaxed);
            self.known_load.most_credit.fetch_max(credit, Relaxed);
            self.known_load.load_plus_one.store(load + 1, Relaxed);
            Some(load)
        })
    }

    /// Updates the [`load`](Self::load) after the lane was offered a message. The caller holds the lock of the lane.
    #[inline]
    pub(crate) fn on_offered(&self, has_accepted: bool) {
        let known = self.known_load.load_plus_one.load(Relaxed);
        if known > 0 {
            // A lane that has refused the message may have run out of credit, and must be read again.
            self.known_load
                .load_plus_one
                .store(if has_accepted { known + 1 } else { 0 }, Relaxed);
        }
    }
}
