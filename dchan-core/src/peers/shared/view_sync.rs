//! Causal consistency between opening a receiver and broadcasts (protocol rule 39).
//!
//! The membership view reaches nodes at different times, so a message can arrive before the local view contains a
//! receiver that the message's sender had already opened. The sending node therefore announces the version that
//! contains its newest receiver, and broadcasts wait until the routers have lanes for that version.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{NodeId, Version};

/// How long broadcasts wait for a version. This node may be cut off from the founders, and a peer may name a version
/// that does not exist.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// At this number of peers, the entries that no broadcast waits for are purged.
const PURGE_AT: usize = 1024;

/// Tracks the view versions that broadcasts must wait for, and the version that the routers have applied.
#[derive(Debug, Default)]
pub(crate) struct ViewSync {
    /// The version with the newest receiver of this node.
    opened: AtomicU64,
    /// The version that all routers have.
    applied: AtomicU64,
    /// The same version, for tasks that wait for it.
    changes: watch::Sender<Version>,
    /// The highest version that a peer has named. While the routers have it, a broadcast takes no lock here.
    highest_required: AtomicU64,
    required: Mutex<BTreeMap<NodeId, Required>>,
}

/// The versions that one peer has named and the routers lack.
#[derive(Clone, Copy, Debug)]
struct Required {
    /// Once its deadline has passed, no broadcast waits for any version of this peer until this one is there.
    oldest: AwaitedView,
    newest: AwaitedView,
}

/// A version of the membership view that a broadcast waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AwaitedView {
    pub(crate) version: Version,
    deadline: Instant,
}

impl AwaitedView {
    fn new(version: Version) -> Self {
        Self { version, deadline: Instant::now() + VIEW_TIMEOUT }
    }
}

impl Required {
    /// Forgets the versions up to `applied`. Returns whether others are left.
    fn advance(&mut self, applied: Version) -> bool {
        if self.oldest.version <= applied {
            self.oldest = self.newest;
        }
        self.newest.version > applied
    }

    fn is_overdue(&self) -> bool {
        self.oldest.deadline <= Instant::now()
    }
}

impl ViewSync {
    /// Records that this node has opened a receiver, which the view has from `version` on.
    pub(crate) fn on_opened(&self, version: Version) {
        self.opened.fetch_max(version.0, SeqCst);
    }

    /// The version that peers need in order to know all receivers of this node.
    pub(crate) fn opened(&self) -> Version {
        Version(self.opened.load(SeqCst))
    }

    /// Records that a peer has opened a receiver, which the view has from `version` on.
    pub(crate) fn on_required(&self, peer: NodeId, version: Version) {
        let applied = self.applied();
        if version <= applied {
            return;
        }
        let (new, mut required) = (AwaitedView::new(version), self.required.lock());
        if required.len() >= PURGE_AT {
            required.retain(|_, known| known.advance(applied) && !known.is_overdue());
        }
        let known = required.entry(peer).or_insert(Required { oldest: new, newest: new });
        if version > known.newest.version {
            known.newest = new;
        }
        self.highest_required.fetch_max(version.0, SeqCst);
    }

    /// Records that all routers have lanes to the receivers of this version.
    pub(crate) fn on_applied(&self, version: Version) {
        self.applied.store(version.0, SeqCst);
        self.changes.send_replace(version);
    }

    /// The version that a broadcast which begins now must wait for. `None` if the routers have it. `current`: the version
    /// of this node's view.
    pub(crate) fn awaited(&self, current: Version) -> Option<AwaitedView> {
        let applied = self.applied();
        if current.0.max(self.highest_required.load(SeqCst)) <= applied.0 {
            return None;
        }
        let mut required = self.required.lock();
        required.retain(|_, known| known.advance(applied));
        let named = required.values().filter(|known| !known.is_overdue()).map(|known| known.newest);
        named.chain((current > applied).then(|| AwaitedView::new(current))).max()
    }

    /// Waits until the routers have this version. Returns `false` if its deadline passes before.
    pub(crate) async fn wait_for(&self, awaited: AwaitedView) -> bool {
        let mut applied = self.changes.subscribe();
        let applied = applied.wait_for(|version| *version >= awaited.version);
        timeout_at(awaited.deadline, applied).await.is_ok()
    }

    fn applied(&self) -> Version {
        Version(self.applied.load(SeqCst))
    }
}
