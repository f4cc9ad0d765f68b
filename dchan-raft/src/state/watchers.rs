use std::collections::BTreeMap;

use dchan_core::{NodeId, Version};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of watchers that one node serves.
const MAX_WATCHERS: usize = 1 << 16;

/// The watchers that have subscribed to this node for view changes.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    all: Mutex<BTreeMap<NodeId, Watcher>>,
    /// Notified when the voters have changed.
    pub(crate) voters_changed: Notify,
}

#[derive(Clone, Debug)]
struct Watcher {
    known: Known,
    /// Whether a notification to this watcher is in flight.
    is_told: bool,
}

/// The state that a watcher has: the version of its view, and a fingerprint of the leader and the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) version: Version,
    pub(crate) leadership: u64,
}

impl Watchers {
    /// Adds a watcher, or replaces its state. Beyond the limit, the watcher is ignored, and later subscribes again.
    pub(crate) fn add(&self, id: NodeId, known: Known) {
        let mut all = self.all.lock();
        if all.len() < MAX_WATCHERS || all.contains_key(&id) {
            all.insert(id, Watcher { known, is_told: false });
        }
    }

    pub(crate) fn remove(&self, id: NodeId) {
        self.all.lock().remove(&id);
    }

    pub(crate) fn count(&self) -> usize {
        self.all.lock().len()
    }

    /// Returns the watchers that are behind `now` and have no notification in flight. Marks them as having one until
    /// [`on_told`](Self::on_told) is called.
    pub(crate) fn take_late(&self, now: Known) -> Vec<(NodeId, Version)> {
        let mut all = self.all.lock();
        let late = all.iter_mut().filter(|(_, watcher)| !watcher.is_told && watcher.lacks(now));
        late.map(|(id, watcher)| {
            watcher.is_told = true;
            (*id, watcher.known.version)
        })
        .collect()
    }

    /// Records a watcher's state after a notification. A watcher that has subscribed again in the meantime keeps its
    /// state.
    pub(crate) fn on_told(&self, id: NodeId, known: Known) {
        if let Some(watcher) = self.all.lock().get_mut(&id).filter(|watcher| watcher.is_told) {
            (watcher.known, watcher.is_told) = (known, false);
        }
    }

    /// Returns whether all watchers have this version.
    pub(crate) fn all_know(&self, version: Version) -> bool {
        self.all.lock().values().all(|watcher| watcher.known.version >= version)
    }
}

impl Watcher {
    fn lacks(&self, now: Known) -> bool {
        self.known.version < now.version || self.known.leadership != now.leadership
    }
}
