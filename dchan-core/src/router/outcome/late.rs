//! Settles jobs that a worker finished after its lane was lost (protocol rule 26).

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use crate::{
    lane::{Outcome, ReceiptCell, Requeued},
    router::Router,
};

impl Router {
    /// Settles the jobs with these receipts, which a worker finished after its lane had ended. Jobs that are still
    /// waiting for a worker are not redelivered, unless they have a key. A job that another worker already has stays in
    /// flight until it is settled there too. Returns for each job whether this was its first outcome.
    pub(in crate::router) fn settle_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool> {
        let wanted: BTreeSet<_> = receipts.iter().map(Arc::as_ptr).collect();
        let is_done = |message: &Requeued| {
            message.receipt.as_ref().is_some_and(|receipt| wanted.contains(&Arc::as_ptr(receipt)))
        };
        // Under this lock, messages leave one lane and get into another.
        let mut state = self.lock_requeued();
        let mut done = state.requeued.take(is_done);
        done.extend(state.delayed.take_messages(is_done));
        state.retired.taken += done.len() as u64;
        let counts = receipts.iter().map(|receipt| receipt.try_settle(Outcome::Taken)).collect();
        drop(state);
        // Not with the state locked: the `Drop` of a user's value may send others.
        drop(done);
        if self.has_workers.load(Ordering::Relaxed) {
            // Slots may have been kept for these jobs.
            self.release_places();
        }
        self.on_settled();
        counts
    }
}
