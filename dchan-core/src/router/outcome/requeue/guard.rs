//! A lock guard that publishes each change of the requeued messages to senders and lanes.

use std::{
    ops::{Deref, DerefMut},
    sync::atomic::Ordering,
};

use parking_lot::MutexGuard;

use crate::router::{Router, State};

/// The locked state of a router, to change its requeued messages. What has changed is [published](Self::publish) when
/// this is dropped.
pub(in crate::router) struct RequeueGuard<'a> {
    router: &'a Router,
    state: MutexGuard<'a, State>,
}

impl Router {
    /// Locks the state to change the requeued messages.
    pub(in crate::router) fn lock_requeued(&self) -> RequeueGuard<'_> {
        RequeueGuard { router: self, state: self.state.lock() }
    }
}

impl RequeueGuard<'_> {
    /// Tells senders and lanes how many messages are requeued, and which receivers may not have them. Releases the memory
    /// of those that are not requeued any more.
    pub(in crate::router) fn publish(&mut self) {
        let Self { router, state } = self;
        state.requeued.shrink_loan();
        if router.has_workers.load(Ordering::Relaxed) {
            state.requeued.hold_as_jobs(&router.peers.shared.job_budget);
        }
        router.update_gate(state);
        router.publish_keyed(state);
        let (excluded, left) = (state.requeued.excluded(), state.requeued.without_key());
        // In this order: a message must be counted as long as it is excluded anywhere, or a waiting sender would seem
        // to need no credit.
        if left >= router.requeued.load(Ordering::Acquire) {
            router.requeued.store(left, Ordering::Release);
            router.restricted.set_excluded(excluded);
        } else {
            router.restricted.set_excluded(excluded);
            router.requeued.store(left, Ordering::Release);
        }
    }
}

impl Deref for RequeueGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for RequeueGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for RequeueGuard<'_> {
    fn drop(&mut self) {
        self.publish();
    }
}
