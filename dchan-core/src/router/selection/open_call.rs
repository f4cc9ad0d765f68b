//! Unanswered calls: counted for each lane, so that clients can choose the less busy server, and withdrawn when their
//! callers stop waiting.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use crate::{
    lane::{ReceiptCell, Target},
    router::{Route, Router, encode::is_encoding, fate::Reason},
};

/// A request that is in a lane. Its call counts as open there until this is dropped.
pub(crate) struct OpenCall {
    pub(crate) target: Target,
    route: Route,
}

impl OpenCall {
    /// Counts one more unanswered call in the lane, until the returned value is dropped.
    pub(super) fn begin(route: &Route, target: Target) -> Self {
        route.calls().fetch_add(1, Ordering::Relaxed);
        Self { target, route: route.clone() }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.route.calls().fetch_sub(1, Ordering::Relaxed);
    }
}

impl Router {
    /// Tries to withdraw the request with that receipt, which works only while no receiver has it. `None`: no receiver
    /// runs it. Otherwise returns the receiver that may run it, which the caller must notify. If that one returns the
    /// request, no other gets it. `first`: the receiver to which the request went at first.
    pub(crate) fn withdraw(&self, receipt: &Arc<ReceiptCell>, first: Target) -> Option<Target> {
        if is_encoding() {
            // This thread may hold the lock of the lane.
            return Some(first);
        }
        self.change(|dispatch| {
            let target = receipt.target().unwrap_or(first);
            receipt.withdraw();
            let has_withdrawn = |route: &Route| match route {
                Route::Remote(lane) if lane.receiver == target.receiver => {
                    lane.update(|state| state.lane.withdraw(receipt))
                }
                Route::Remote(_) | Route::Local(_) => false,
            };
            let removed = dispatch.remove(|it| it.meta.has_receipt(receipt), &Reason::NoReceiver);
            (removed == 0 && !dispatch.state.all().any(has_withdrawn)).then_some(target)
        })
    }
}

impl Route {
    /// How many calls in this lane are not answered.
    pub(super) fn open_calls(&self) -> usize {
        self.calls().load(Ordering::Relaxed)
    }

    fn calls(&self) -> &AtomicUsize {
        match self {
            Self::Remote(lane) => &lane.open_calls,
            Self::Local(lane) => &lane.open_calls,
        }
    }
}
