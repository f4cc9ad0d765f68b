//! What senders may read about a router's receivers without the lock of its state: [`Receivers`], and the list of
//! lanes in [`Routes`]. Neither touches anything else of the router.

mod routes;

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

pub(crate) use self::routes::LaneSnapshot;
pub(super) use self::routes::Routes;
use crate::{NodeId, ReceiverId};

/// What a router knows about its receivers as a whole.
#[derive(Default)]
pub(super) struct Receivers {
    /// The receiver of a private channel, which is not in the membership view, and its node.
    only: OnceLock<(ReceiverId, NodeId)>,
    /// How many receivers in the membership view the senders choose from.
    listed: AtomicUsize,
    /// A lane has led to a worker, to which unneeded slots must be returned.
    has_workers: AtomicBool,
    /// A lane has ended although its receiver may still exist.
    has_given_up: AtomicBool,
}

impl Receivers {
    /// Sets the receiver of a private channel. Returns `false`, and changes nothing, if it was set before.
    pub(super) fn set_only(&self, receiver: ReceiverId, node: NodeId) -> bool {
        self.only.set((receiver, node)).is_ok()
    }

    pub(super) fn only(&self) -> Option<(ReceiverId, NodeId)> {
        self.only.get().copied()
    }

    pub(super) fn set_listed(&self, count: usize) {
        self.listed.store(count, Ordering::Relaxed);
    }

    pub(super) fn listed(&self) -> usize {
        self.listed.load(Ordering::Relaxed)
    }

    /// Records that a lane leads to a worker.
    pub(super) fn on_worker(&self) {
        self.has_workers.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn has_workers(&self) -> bool {
        self.has_workers.load(Ordering::Relaxed)
    }

    /// Records that a lane is given up.
    pub(super) fn on_given_up(&self) {
        self.has_given_up.store(true, Ordering::Release);
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.has_given_up.load(Ordering::Acquire)
    }
}
