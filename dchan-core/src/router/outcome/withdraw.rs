//! Cancels requests whose callers have stopped waiting.

use std::sync::Arc;

use crate::{
    lane::{Destination, ReceiptCell, Target},
    router::{Route, Router, encode::is_encoding},
};

impl Router {
    /// Tries to withdraw the request with that receipt, which works only while no receiver has it. `None`: no receiver
    /// runs it. Otherwise returns the receiver that may run it, which the caller must notify. If that one returns the
    /// request, no other gets it. `first`: the receiver to which the request went at first.
    pub(crate) fn withdraw(&self, receipt: &Arc<ReceiptCell>, first: Target) -> Option<Target> {
        if is_encoding() {
            // This thread may hold the lock of the lane.
            return Some(first);
        }
        // Under this lock, requests leave one lane and get into another.
        let mut state = self.lock_requeued();
        let target = receipt.target().unwrap_or(first);
        receipt.set_destination(Destination::Only(target.receiver));
        if let Some(message) = state.requeued.remove(receipt) {
            state.retired.dropped.no_receiver += 1;
            drop(state);
            // Not with the state locked: the `Drop` of a user's value may send others.
            message.settle_receipt(message.outcome_if_dropped());
            drop(message);
            self.on_settled();
            return None;
        }
        let has_withdrawn = |route: &Route| match route {
            Route::Remote(lane) if lane.receiver == target.receiver => {
                lane.update(|state| state.lane.withdraw(receipt))
            }
            Route::Remote(_) | Route::Local(_) => false,
        };
        let is_withdrawn = state.all().any(has_withdrawn);
        (!is_withdrawn).then_some(target)
    }
}
