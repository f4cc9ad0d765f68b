//! The callbacks from an inbox to the in-process lanes that lead to it.
//!
//! The inbox calls them after it has released its lock. A *permit* holds one message of a lane's credit for a later
//! send.

use std::sync::{Arc, Weak, atomic::Ordering};

use super::{LocalLane, into_messages};
use crate::{
    inbox::{Batch, Body, LocalSender},
    lane::{Outcome, Returned},
    router::Route,
    wire::NackReason,
};

/// The reference to a [`LocalLane`] that its inbox holds.
pub(super) struct Handle(pub(super) Weak<LocalLane>);

impl LocalSender for Handle {
    fn granted(&self) {
        if let Some(lane) = self.0.upgrade() {
            report_change(lane);
        }
    }

    fn reserved(&self) -> u64 {
        self.0.upgrade().map_or(0, |lane| lane.reserved.load(Ordering::Acquire))
    }

    fn is_waiting(&self) -> bool {
        let Some(lane) = self.0.upgrade() else {
            return false;
        };
        let Some(router) = lane.router.upgrade() else {
            return false;
        };
        router.credit_needed_at(lane.receiver()) > 0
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
        let Some(lane) = self.0.upgrade() else {
            return;
        };

        let mut messages: Vec<_> =
            batches.into_iter().flat_map(|batch| into_messages(batch.body)).collect();
        lane.tally().restore_keys(&mut messages);

        if let Some(router) = lane.router.upgrade() {
            let returned = messages.into_iter().map(|message| Returned::new(message, None));
            router.remove_local(&lane, returned.collect());
        }
    }

    /// Settles the receipts of these messages. Removes the lane if it was stopped and these were its last messages.
    fn taken(&self, count: u64) {
        let Some(lane) = self.0.upgrade() else {
            return;
        };
        let Some(receipts) = lane.tally().count_taken(count) else {
            return;
        };
        for receipt in &receipts {
            receipt.settle(Outcome::Taken);
        }

        lane.forget_if_settled();
        report_change(lane);
    }

    /// Offers the message to other receivers. Removes the lane if it was stopped and this was its last message.
    fn skipped(&self, message: Body) {
        let Some(lane) = self.0.upgrade() else {
            return;
        };
        if let Some(router) = lane.router.upgrade() {
            router.take_back_local(&lane, || lane.take_back_skipped(message));
        }

        lane.forget_if_settled();
        report_change(lane);
    }

    /// Settles a job that is done or has failed for good. A job that its worker has returned may get another lane.
    /// `nack` is why the worker has not finished the job, or `None` if it is done. `value` is the job itself, if the
    /// worker can still give it back.
    fn job_settled(&self, number: u64, nack: Option<NackReason>, value: Option<Body>) {
        let Some(lane) = self.0.upgrade() else {
            return;
        };

        match (nack, value) {
            (None, _) => lane.finish_job(number, Outcome::Taken, None),
            (Some(NackReason::Undecodable), None) => {
                lane.finish_job(number, Outcome::Undecodable, None);
            }
            // Without its value, the job cannot go to another worker. That is so once the handler of a call has begun,
            // and for a job of a queue that a shutdown has given up.
            (Some(why), None) => lane.finish_job(number, Outcome::Failed, why.into_failure()),
            (Some(why), Some(value)) => {
                if let Some(router) = lane.router.upgrade() {
                    router.take_back_local(&lane, || lane.take_back_job(number, why, value));
                }
            }
        }

        lane.forget_if_settled();
        report_change(lane);
    }
}

/// Tells the router that the lane may have settled messages or gained credit.
fn report_change(lane: Arc<LocalLane>) {
    if let Some(router) = lane.router.upgrade() {
        router.on_lane_changed(&Route::Local(lane));
    }
}
