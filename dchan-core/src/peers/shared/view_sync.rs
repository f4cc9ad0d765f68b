//! Causal consistency between opening a receiver and broadcasts (protocol rule 39).
//!
//! The membership view reaches nodes at different times, so a message can arrive before the local view contains a
//! receiver that the message's sender had already opened. The sending node therefore announces the version that
//! contains its newest receiver, and broadcasts wait until the routers have lanes for that version.
//!
//! For example, A opens a receiver, which the view has from version 7 on, and then sends B a message. B answers with a
//! broadcast, which A's receiver must get. On A, 7 is the *opened* version. On B, it is *required* once A has announced
//! it, and *applied* once B's routers have lanes for it.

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
    /// A copy of `applied`, for tasks that wait for a version.
    changes: watch::Sender<Version>,
    /// The highest version that a peer has named. While the routers have it, a broadcast takes no lock here.
    highest_required: AtomicU64,
    /// The versions that the routers may still lack, by the peer that has named them.
    required: Mutex<BTreeMap<NodeId, Required>>,
}

/// The versions that one peer has named and the routers lack.
#[derive(Clone, Copy, Debug)]
struct Required {
    /// Once the deadline of this version has passed, broadcasts wait for no version from this peer until the routers
    /// have this one. A peer therefore cannot hold them up by naming ever newer versions.
    oldest: AwaitedView,
    /// The version that broadcasts wait for.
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
        let awaited = AwaitedView::new(version);

        // Otherwise only broadcasts remove entries, and this node may never send one.
        let mut required = self.required.lock();
        if required.len() >= PURGE_AT {
            required.retain(|_, known| {
                let is_pending = known.advance(applied);
                is_pending && !known.is_overdue()
            });
        }

        let known = required.entry(peer).or_insert(Required { oldest: awaited, newest: awaited });
        if version > known.newest.version {
            known.newest = awaited;
        }
        self.highest_required.fetch_max(version.0, SeqCst);
    }

    /// Records that all routers have lanes to the receivers of this version.
    pub(crate) fn on_applied(&self, version: Version) {
        self.applied.store(version.0, SeqCst);
        self.changes.send_replace(version);
    }

    /// The version that a broadcast which begins now must wait for. `None` if the routers have it. `current`: the
    /// version of this node's view.
    pub(crate) fn awaited(&self, current: Version) -> Option<AwaitedView> {
        let applied = self.applied();
        if current.0.max(self.highest_required.load(SeqCst)) <= applied.0 {
            return None;
        }

        let mut required = self.required.lock();
        required.retain(|_, known| known.advance(applied));
        let in_time = required.values().filter(|known| !known.is_overdue());
        let named_by_peers = in_time.map(|known| known.newest).max();

        // The routers may also lag behind this node's own view.
        if current > applied {
            return named_by_peers.max(Some(AwaitedView::new(current)));
        }
        named_by_peers
    }

    /// Waits until the routers have this version. Returns `false` if its deadline passes before.
    pub(crate) async fn wait_for(&self, awaited: AwaitedView) -> bool {
        let mut changes = self.changes.subscribe();
        let applied = changes.wait_for(|version| *version >= awaited.version);
        timeout_at(awaited.deadline, applied).await.is_ok()
    }

    fn applied(&self) -> Version {
        Version(self.applied.load(SeqCst))
    }
}
