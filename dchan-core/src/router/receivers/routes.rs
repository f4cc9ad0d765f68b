//! The read-mostly list of a namespace's lanes, with a snapshot for each thread. It touches only those lanes.

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeSet,
    slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use thread_local::ThreadLocal;

use crate::{
    ReceiverId,
    lane::Target,
    peers::Shared,
    router::{LocalLane, Route},
};

/// The lanes that accept new messages. They are read for each message, and changed when receivers are added or removed.
/// Only [`load_all`](Self::load_all) has those that take nothing but broadcasts.
///
/// The fields are in this order so that those read for each message are next to each other, and to those of the router.
#[repr(C)]
pub(in crate::router) struct Routes {
    /// Whether `first` is the only lane. That is so in most channels, and spares them the search in `snapshots`.
    has_only_first: AtomicBool,
    /// Whether the only lane stays within this process.
    has_only_local: AtomicBool,
    /// The first lane to another process that was ever the only lane. It can be read without a lock because it is never
    /// replaced: it stays here after it has ended, and a later only lane is found through `snapshots`.
    first: OnceLock<Route>,
    /// Counts the changes.
    version: AtomicU64,
    /// A copy for each thread, which can be read without a locked instruction.
    snapshots: ThreadLocal<RefCell<Snapshot>>,
    routes: Mutex<Arc<[Route]>>,
    all: Mutex<Arc<[Route]>>,
}

/// A thread's copy of the lanes, which is current while its version is that of the [`Routes`].
struct Snapshot {
    version: u64,
    routes: Arc<[Route]>,
}

impl Routes {
    pub(in crate::router) fn new() -> Self {
        Self {
            has_only_first: AtomicBool::new(false),
            has_only_local: AtomicBool::new(false),
            first: OnceLock::new(),
            version: AtomicU64::new(0),
            snapshots: ThreadLocal::new(),
            routes: Mutex::default(),
            all: Mutex::default(),
        }
    }

    /// Replaces the lanes. The caller holds the lock of the router's state, so that changes do not overlap.
    pub(in crate::router) fn store(&self, all: Arc<[Route]>) {
        let routes = if all.iter().any(Route::takes_only_broadcasts) {
            all.iter().filter(|route| !route.takes_only_broadcasts()).cloned().collect()
        } else {
            all.clone()
        };
        let _all_before = std::mem::replace(&mut *self.all.lock(), all);

        let has_only_first = match &routes[..] {
            // A lane within this process never becomes `first`, where it would keep its receiver's inbox in memory.
            [only @ Route::Remote(_)] => self.first.get_or_init(|| only.clone()).is(only),
            _ => false,
        };
        let has_only_local = matches!(routes[..], [Route::Local(_)]);

        self.has_only_local.store(has_only_local, Ordering::Relaxed);
        // The old list is dropped after the lock is released, because it may have the last references to lanes.
        let _before = std::mem::replace(&mut *self.routes.lock(), routes);
        self.version.fetch_add(1, Ordering::Release);
        self.has_only_first.store(has_only_first, Ordering::Release);
    }

    /// The lanes as they are now.
    pub(in crate::router) fn load(&self) -> Arc<[Route]> {
        self.routes.lock().clone()
    }

    /// The lanes as they are now, also those to the receivers of subjects.
    pub(in crate::router) fn load_all(&self) -> Arc<[Route]> {
        self.all.lock().clone()
    }

    /// Returns the lane to a receiver, as it is now.
    pub(in crate::router) fn find(&self, receiver: ReceiverId) -> Option<Route> {
        self.load().iter().find(|route| route.receiver() == receiver).cloned()
    }

    /// Makes the inboxes in this process send the notifications that they have deferred while the router's state was
    /// locked.
    pub(in crate::router) fn run_deferred_effects(&self) {
        for route in self.load_all().iter() {
            route.run_deferred_effects();
        }
    }

    /// Whether these are the lanes, in this order.
    pub(in crate::router) fn are(&self, routes: &[Route]) -> bool {
        let own = self.load_all();
        routes.len() == own.len() && routes.iter().zip(own.iter()).all(|(route, own)| route.is(own))
    }

    /// Returns the present lanes, without locking any of them.
    pub(in crate::router) fn lane_snapshot(&self) -> LaneSnapshot {
        LaneSnapshot(self.load_all())
    }

    /// The receivers to which there are lanes, one on each node. Some may not have answered yet, or lack credit.
    pub(in crate::router) fn targets(&self, shared: &Shared) -> Vec<Target> {
        let mut targets: Vec<_> = self.load().iter().map(|route| route.target(shared)).collect();
        targets.sort_by_key(|target| (target.node, target.receiver));
        targets.dedup_by_key(|target| target.node);
        targets
    }

    // ---- whether the receivers are ready ----

    /// Counts the receivers that have answered, and requests an answer from the others.
    pub(in crate::router) fn count_answered_or_ask(&self) -> usize {
        self.load_all().iter().filter(|route| route.is_answered_or_ask()).count()
    }

    /// Whether a receiver has a lane, and has answered it. Requests a missing answer.
    pub(in crate::router) fn has_answered_or_ask(&self, receiver: ReceiverId) -> bool {
        let routes = self.load_all();
        let route = routes.iter().find(|route| route.receiver() == receiver);
        route.is_some_and(Route::is_answered_or_ask)
    }

    /// Whether there are at least `count` lanes, and each receiver has answered or its node could not be reached.
    /// Requests the missing answers.
    pub(in crate::router) fn are_known_or_ask(&self, count: usize) -> bool {
        let routes = self.load_all();
        // The loop does not end early, so that all receivers are asked at once.
        let mut are_all_known = true;
        for route in routes.iter() {
            are_all_known &= route.is_answered_or_ask() || route.is_unreachable();
        }
        are_all_known && routes.len() >= count
    }

    /// Whether all workers have lent slots, or there are fewer than two. Asks those that have lent none.
    pub(in crate::router) fn have_all_lent_or_ask(&self) -> bool {
        let routes = self.load();
        if routes.len() < 2 {
            return true;
        }

        // The loop does not end early, so that all workers are asked at once.
        let mut have_all_lent = true;
        for route in routes.iter() {
            // A lane has a load only if it has credit.
            have_all_lent &= route.load_or_ask(false).is_some();
        }
        have_all_lent
    }

    // ---- for each message, without a lock ----

    /// Returns the only lane, if that is known at no cost. It may have ended a moment ago.
    #[inline]
    pub(in crate::router) fn only(&self) -> Option<&Route> {
        if self.has_only_first.load(Ordering::Acquire) {
            self.first.get()
        } else {
            None
        }
    }

    /// Calls `read` with the lanes as they are now or were a moment ago: a new lane may be missing, and one that has
    /// ended may still be there.
    #[inline]
    pub(in crate::router) fn with_snapshot<R>(&self, read: impl FnOnce(&[Route]) -> R) -> R {
        if let Some(only) = self.only() {
            return read(slice::from_ref(only));
        }
        match self.borrow_snapshot() {
            Some(snapshot) => read(&snapshot.routes),
            // A function further up the stack of this thread is using the snapshot.
            None => read(&self.load()),
        }
    }

    /// Calls `read` with the only lane if that stays within this process. It may have ended a moment ago.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::router) fn with_only_local<R>(
        &self,
        read: impl FnOnce(&LocalLane) -> Option<R>,
    ) -> Option<R> {
        if !self.has_only_local.load(Ordering::Relaxed) {
            return None;
        }
        match &self.borrow_snapshot()?.routes[..] {
            [Route::Local(lane)] => read(lane),
            _ => None,
        }
    }

    /// Returns this thread's copy of the lanes, or `None` if it is in use.
    #[inline]
    fn borrow_snapshot(&self) -> Option<RefMut<'_, Snapshot>> {
        let cell = self.snapshots.get_or(|| RefCell::new(self.snapshot()));
        let mut snapshot = cell.try_borrow_mut().ok()?;
        if snapshot.version != self.version.load(Ordering::Acquire) {
            *snapshot = self.snapshot();
        }
        Some(snapshot)
    }

    /// Copies the lanes and their version.
    #[cold]
    fn snapshot(&self) -> Snapshot {
        // The version is read before the lanes. If they change in between, they are read again the next time. In the
        // other order, an old list could be taken for the new one.
        let version = self.version.load(Ordering::Acquire);
        Snapshot { version, routes: self.load() }
    }
}

/// The lanes that a router had at some moment. They may have ended since.
pub(crate) struct LaneSnapshot(Arc<[Route]>);

impl LaneSnapshot {
    /// The receivers that have answered by now, and so know of the router's senders.
    pub(crate) fn into_answered(self) -> BTreeSet<ReceiverId> {
        let answered = self.0.iter().filter(|route| route.has_ever_answered());
        answered.map(Route::receiver).collect()
    }
}
