use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use dchan_core::{NodeId, Version};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of watchers that one node serves.
const MAX_WATCHERS: usize = 1 << 16;

/// The watchers that have subscribed to this node for view changes.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    all: Mutex<BTreeMap<NodeId, Watcher>>,
    /// The number of notifications so far.
    notifications: AtomicU64,
    /// Notified when the voters have changed.
    pub(crate) voters_changed: Notify,
}

#[derive(Clone, Debug)]
struct Watcher {
    known: Known,
    /// The number of the notification to this watcher that is in flight.
    told: Option<u64>,
}

/// A notification that a watcher needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notification {
    pub(crate) watcher: NodeId,
    /// The version that the watcher has.
    pub(crate) since: Version,
    number: u64,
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
            all.insert(id, Watcher { known, told: None });
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.all.lock().len()
    }

    /// Returns the watchers that are behind `now` and have no notification in flight. Marks them as having one until
    /// [`on_told`](Self::on_told) is called.
    pub(crate) fn take_late(&self, now: Known) -> Vec<Notification> {
        let mut all = self.all.lock();
        let late = all
            .iter_mut()
            .filter(|(_, watcher)| watcher.told.is_none() && watcher.lacks(now));
        late.map(|(id, watcher)| {
            let number = *watcher.told.insert(self.notifications.fetch_add(1, Relaxed));
            Notification { watcher: *id, since: watcher.known.version, number }
        })
        .collect()
    }

    /// Records a watcher's state after a notification, or removes the watcher if that has failed. A watcher that has
    /// subscribed again in the meantime is left as it is.
    pub(crate) fn on_told(&self, told: Notification, known: Option<Known>) {
        let mut all = self.all.lock();
        if all.get(&told.watcher).is_some_and(|watcher| watcher.told == Some(told.number)) {
            match known {
                Some(known) => all.insert(told.watcher, Watcher { known, told: None }),
                None => all.remove(&told.watcher),
            };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_notification_does_not_end_a_later_subscription() {
        let (watchers, id) = (Watchers::default(), NodeId(1));
        let at = |version| Known { version: Version(version), leadership: 0 };
        watchers.add(id, at(1));
        let first = watchers.take_late(at(2))[0];
        watchers.add(id, at(2));
        let second = watchers.take_late(at(3))[0];
        watchers.on_told(first, None);
        assert_eq!(watchers.count(), 1);
        watchers.on_told(second, None);
        assert_eq!(watchers.count(), 0);
    }
}
