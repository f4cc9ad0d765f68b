//! Causal consistency between opening a receiver and broadcasts (rule `broadcast-view-version`).
//!
//! The membership view reaches nodes at different times, so a message can arrive before the local view contains a
//! receiver that has caused it. A node therefore *announces* the highest version in which it has opened a receiver, or
//! which a peer has announced, as with a Lamport clock. Broadcasts wait until the routers have lanes for that version.
//!
//! For example, A opens a receiver, which the view has from version 7 on, and then pushes a job. The leader gives the job
//! to B, whose handler broadcasts a reply. A announces 7 to the leader, and the leader to B. There it is *pending* until
//! B's routers have lanes for it, and then *applied*.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::Version;

/// How long a version stays pending. This node may be cut off from the founders, and a peer may name a version that does
/// not exist.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// How long no version becomes pending once two are overdue. A peer could otherwise hold up all broadcasts, by naming
/// ever lower versions that do not exist.
const DISTRUST_TIME: Duration = Duration::from_secs(60);

/// Tracks the view versions that this node announces and that broadcasts wait for, and the one that the routers have.
#[derive(Debug, Default)]
pub(crate) struct ViewSync {
    /// [`Versions::highest`] after the last change, so that messages and broadcasts usually take no lock here.
    highest: AtomicU64,
    /// The version that all routers have.
    applied: AtomicU64,
    /// A copy of `applied`, for tasks that wait for a version.
    changes: watch::Sender<Version>,
    /// No other lock is taken under this one.
    versions: Mutex<Versions>,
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

impl ViewSync {
    /// Records that this node has opened a receiver, which the view has from `version` on.
    pub(crate) fn on_opened(&self, version: Version) {
        self.update(|versions| versions.on_known(version));
    }

    /// Records a version that a peer has announced.
    pub(crate) fn on_required(&self, version: Version) {
        self.update(|versions| {
            if version <= self.applied() {
                versions.on_known(version);
            } else {
                versions.on_lacking(version);
            }
        });
    }

    /// Records that all routers have lanes to the receivers of this version.
    pub(crate) fn on_applied(&self, version: Version) {
        self.applied.store(version.0, SeqCst);
        self.changes.send_replace(version);
    }

    /// The version to announce to a peer that was last told `told`. `None` if it is still that one.
    #[inline]
    pub(crate) fn announcement(&self, told: Version) -> Option<Version> {
        if self.highest.load(SeqCst) == told.0 {
            return None;
        }

        // A pending version may have become overdue since the last change.
        let highest = self.update(|versions| versions.highest());
        (highest != told).then_some(highest)
    }

    /// The version that a broadcast which begins now must wait for. `None` if the routers have it. `current`: the
    /// version of this node's view.
    pub(crate) fn awaited(&self, current: Version) -> Option<AwaitedView> {
        let applied = self.applied();
        if current.0.max(self.highest.load(SeqCst)) <= applied.0 {
            return None;
        }

        let pending = self.update(|versions| versions.pending);
        let named_by_peers = pending.map(|pending| pending.newest);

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

    /// Brings the versions up to date, and lets `change` read or change them.
    fn update<R>(&self, change: impl FnOnce(&mut Versions) -> R) -> R {
        let mut versions = self.versions.lock();
        versions.advance(self.applied());
        let result = change(&mut versions);
        self.highest.store(versions.highest().0, SeqCst);
        result
    }

    fn applied(&self) -> Version {
        Version(self.applied.load(SeqCst))
    }
}

/// The versions that have new receivers of this node, or that peers have announced.
#[derive(Debug, Default)]
struct Versions {
    /// The highest of them that is known to exist.
    known: Version,
    pending: Option<Pending>,
    /// The lowest version that has not come in time, and that the routers still lack. No higher one can come sooner, so
    /// these are ignored. A version that does not exist therefore delays each node once, and cannot circulate.
    overdue: Option<Version>,
    /// Until then, all versions that the routers lack are ignored.
    distrusts_until: Option<Instant>,
}

/// The versions that peers have announced and the routers lack.
#[derive(Clone, Copy, Debug)]
struct Pending {
    /// Its deadline ends all of them, so that ever newer versions cannot hold up broadcasts.
    oldest: AwaitedView,
    /// The version that broadcasts wait for, and that is passed on.
    newest: AwaitedView,
}

impl Versions {
    /// The version that this node announces.
    fn highest(&self) -> Version {
        match self.pending {
            Some(pending) => self.known.max(pending.newest.version),
            None => self.known,
        }
    }

    fn on_known(&mut self, version: Version) {
        self.known = self.known.max(version);
    }

    /// Records an announced version that the routers lack.
    fn on_lacking(&mut self, version: Version) {
        let is_out_of_reach = self.overdue.is_some_and(|overdue| version >= overdue);
        let is_distrusted = self.distrusts_until.is_some_and(|end| Instant::now() < end);
        if is_out_of_reach || is_distrusted {
            return;
        }

        let awaited = AwaitedView::new(version);
        let pending = self.pending.get_or_insert(Pending { oldest: awaited, newest: awaited });
        if version > pending.newest.version {
            pending.newest = awaited;
        }
    }

    /// Ends the pending versions if the routers have them, or if their time is over.
    fn advance(&mut self, applied: Version) {
        self.overdue = self.overdue.filter(|overdue| *overdue > applied);
        let Some(Pending { oldest, newest }) = self.pending.take() else {
            return;
        };

        // Versions between the oldest and the newest are not remembered. The applied one covers those that have come.
        self.on_known(newest.version.min(applied));
        if newest.version <= applied {
            return;
        }

        let oldest = if oldest.version <= applied { newest } else { oldest };
        let now = Instant::now();
        if now < oldest.deadline {
            self.pending = Some(Pending { oldest, newest });
            return;
        }

        if self.overdue.is_some() {
            self.distrusts_until = Some(now + DISTRUST_TIME);
        }
        self.overdue = Some(oldest.version);
    }
}
