//! The read-mostly list of a namespace's lanes, with a snapshot for each thread.

use std::{
    cell::{RefCell, RefMut},
    slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use thread_local::ThreadLocal;

use crate::router::{LocalLane, Route};

/// The lanes that accept new messages. They are read for each message, and changed when receivers are added or removed.
///
/// The fields are in this order so that those read for each message are next to each other, and to those of the router.
#[repr(C)]
pub(in crate::router) struct Routes {
    /// Whether `first` is the only lane. That is so in most channels, and spares them the search in `snapshots`.
    has_only_first: AtomicBool,
    /// Whether the only lane stays within this process.
    has_only_local: AtomicBool,
    /// The first lane to another process that was ever added.
    first: OnceLock<Route>,
    /// Counts the changes.
    version: AtomicU64,
    /// A copy for each thread, which can be read without a locked instruction.
    snapshots: ThreadLocal<RefCell<Snapshot>>,
    routes: Mutex<Arc<[Route]>>,
}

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
        }
    }

    /// Replaces the lanes. The caller holds the lock of the router's state, so that changes do not overlap.
    pub(in crate::router) fn store(&self, routes: Arc<[Route]>) {
        let has_only_first = match &routes[..] {
            // It stays here after it has ended. A lane within this process would keep its receiver's inbox in memory,
            // so it never gets here.
            [only @ Route::Remote(_)] => self.first.get_or_init(|| only.clone()).is(only),
            _ => false,
        };
        self.has_only_local
            .store(matches!(routes[..], [Route::Local(_)]), Ordering::Relaxed);
        // Dropped after the lock is free, as lanes may be dropped with it.
        let _before = std::mem::replace(&mut *self.routes.lock(), routes);
        self.version.fetch_add(1, Ordering::Release);
        self.has_only_first.store(has_only_first, Ordering::Release);
    }

    /// The lanes as they are now.
    pub(in crate::router) fn load(&self) -> Arc<[Route]> {
        self.routes.lock().clone()
    }

    /// Returns the only lane, if that is known at no cost. It may have ended a moment ago.
    #[inline]
    pub(in crate::router) fn only(&self) -> Option<&Route> {
        if self.has_only_first.load(Ordering::Acquire) {
            self.first.get()
        } else {
            None
        }
    }

    /// Calls `look` with the lanes as they are now or were a moment ago: a new lane may be missing, and one that has
    /// ended may still be there.
    #[inline]
    pub(in crate::router) fn look<R>(&self, look: impl FnOnce(&[Route]) -> R) -> R {
        if let Some(only) = self.only() {
            return look(slice::from_ref(only));
        }
        match self.borrow_snapshot() {
            Some(snapshot) => look(&snapshot.routes),
            // A function further up the stack of this thread is in `look`.
            None => look(&self.load()),
        }
    }

    /// Calls `look` with the only lane if that stays within this process. It may have ended a moment ago.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::router) fn look_at_only_local<R>(
        &self,
        look: impl FnOnce(&LocalLane) -> Option<R>,
    ) -> Option<R> {
        if !self.has_only_local.load(Ordering::Relaxed) {
            return None;
        }
        match &self.borrow_snapshot()?.routes[..] {
            [Route::Local(lane)] => look(lane),
            _ => None,
        }
    }

    /// Returns this thread's copy of the lanes, or `None` if it is in use.
    #[inline]
    fn borrow_snapshot(&self) -> Option<RefMut<'_, Snapshot>> {
        let mut snapshot =
            self.snapshots.get_or(|| RefCell::new(self.snapshot())).try_borrow_mut().ok()?;
        if snapshot.version != self.version.load(Ordering::Acquire) {
            *snapshot = self.snapshot();
        }
        Some(snapshot)
    }

    /// Copies the lanes and their version.
    #[cold]
    fn snapshot(&self) -> Snapshot {
        // Read before the lanes: if these change in between, they are read again the next time. In the other order, an
        // old list could be taken for the new one.
        let version = self.version.load(Ordering::Acquire);
        Snapshot { version, routes: self.load() }
    }
}
