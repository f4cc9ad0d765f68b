//! The callbacks from an inbox to the in-process lanes that lead to it.

use std::sync::{Arc, Weak, atomic::Ordering};

use super::{LocalLane, jobs::into_requeued};
use crate::{
    inbox::{Batch, Body, LocalSender},
    lane::{Ledger, Outcome, Requeued},
    wire::{Flags, NackReason},
};

/// The reference to a [`LocalLane`] that its inbox holds.
pub(super) struct Handle(pub(super) Weak<LocalLane>);

impl LocalSender for Handle {
    /// Gives the credit to messages that need another lane, then to waiting senders.
    fn granted(&self) {
        if let Some(lane) = self.0.upgrade() {
            let Some(router) = lane.router.upgrade() else { return };
            router.place_requeued();
            lane.credit_changed(&router);
            lane.catch_up(&router);
        }
    }

    fn reserved(&self) -> u64 {
        self.0.upgrade().map_or(0, |lane| lane.reserved.load(Ordering::Acquire))
    }

    fn is_waiting(&self) -> bool {
        let waits = |lane: &Arc<LocalLane>| {
            let router = lane.router.upgrade();
            router.is_some_and(|router| router.credit_needed_at(lane.receiver()) > 0)
        };
        self.0.upgrade().as_ref().is_some_and(waits)
    }

    /// Closes the lane to new messages, and removes it once all others are settled.
    fn stop(&self) {
        if let Some(lane) = self.0.upgrade() {
            lane.stopped.store(true, Ordering::Release);
            lane.forget_if_settled();
        }
    }

    /// Removes the lane, and gives its messages other lanes, marked as rerouted.
    fn returned(&self, batches: Vec<Batch>) {
        let Some(lane) = self.0.upgrade() else { return };
        let returned = batches.into_iter().flat_map(|batch| into_requeued(batch.body));
        let mut flagged: Vec<_> = returned
            .map(|message| Requeued { flags: message.flags.with(Flags::REROUTED), ..message })
            .collect();
        lane.account.lock().restore_keys(&mut flagged);
        if let Some(router) = lane.router.upgrade() {
            router.remove_local(&lane, flagged);
        }
    }

    /// Settles the receipts of these messages. Removes the lane if it was stopped and these were its last messages.
    fn settled(&self, settled: Ledger) {
        let Some(lane) = self.0.upgrade() else { return };
        let Some(open) = lane.account.lock().count_settled(settled) else { return };
        let outcome = if settled.taken > 0 { Outcome::Taken } else { Outcome::Undecodable };
        open.iter().for_each(|receipt| receipt.settle(outcome));
        lane.forget_if_settled();
        if let Some(router) = lane.router.upgrade() {
            router.on_settled();
            lane.credit_changed(&router);
            lane.catch_up(&router);
        }
    }

    /// Settles a job that is done or has failed for good. One that its worker has returned may get another lane.
    fn job_settled(&self, number: u64, undone: Option<NackReason>, value: Option<Body>) {
        let Some(lane) = self.0.upgrade() else { return };
        let router = lane.router.upgrade();
        match (undone, value) {
            (None, _) => lane.finish_job(number, Outcome::Taken),
            (Some(NackReason::Undecodable), None) => {
                lane.finish_job(number, Outcome::Undecodable);
            }
            // The handler of a call had begun.
            (Some(_), None) => lane.finish_job(number, Outcome::Failed),
            (Some(why), Some(value)) => {
                if let Some(router) = &router {
                    router.take_back_job(&lane, number, why, value);
                }
            }
        }
        lane.forget_if_settled();
        if let Some(router) = router {
            router.on_settled();
            router.on_jobs_done(lane.receiver(), || lane.ledger().taken);
            lane.credit_changed(&router);
        }
    }
}
