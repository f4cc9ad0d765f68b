//! The load of a lane, for least-loaded load balancing.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Missing, OutLane};

/// A cache of the lane's number of unsettled messages, plus one. 0 means that the lane has changed and must be read
/// again. It saves each send from locking every lane.
#[derive(Debug, Default)]
pub(super) struct KnownLoad {
    load: AtomicU64,
    /// The unsettled messages and the credit together, when the lane was last read.
    slots: AtomicU64,
    /// The most credit that the lane was seen to have. A worker lends no further slots while half are unused.
    most_credit: AtomicU64,
}

impl KnownLoad {
    pub(super) fn forget(&self) {
        self.load.store(0, Relaxed);
    }
}

impl OutLane {
    /// How many messages are not settled. `None` if the lane has no credit for another one.
    #[inline]
    pub(crate) fn load(&self) -> Option<u64> {
        self.known_load.load.load(Relaxed).checked_sub(1).or_else(|| self.count_load())
    }

    /// How many messages the receiver has granted this lane at a time, as of the last [`load`](Self::load).
    pub(crate) fn slots(&self) -> u64 {
        self.known_load
            .slots
            .load(Relaxed)
            .max(self.known_load.most_credit.load(Relaxed))
    }

    #[cold]
    fn count_load(&self) -> Option<u64> {
        self.read(|out| {
            let has_credit = out.admission() != Err(Missing::Credit);
            let load = has_credit.then(|| out.lane.unsettled())?;
            self.known_load.slots.store(load + out.lane.credit(), Relaxed);
            self.known_load.most_credit.fetch_max(out.lane.credit(), Relaxed);
            // Under the lock, so that no change comes in between.
            self.known_load.load.store(load + 1, Relaxed);
            Some(load)
        })
    }

    /// Updates the [`load`](Self::load) after the lane was offered a message. The caller holds the lock of the lane.
    #[inline]
    pub(crate) fn on_offered(&self, has_accepted: bool) {
        let known = self.known_load.load.load(Relaxed);
        if known > 0 {
            self.known_load.load.store(if has_accepted { known + 1 } else { 0 }, Relaxed);
        }
    }
}
