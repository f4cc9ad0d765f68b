//! In-process lanes to workers, which settle jobs individually.

use std::sync::atomic::Ordering;

use super::{LocalLane, into_messages};
use crate::{
    inbox::Body,
    lane::{Outcome, Returned},
    wire::{NackReason, ReceiverKind},
};

impl LocalLane {
    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(in crate::router) fn leads_to_worker(&self) -> bool {
        self.kind == ReceiverKind::Worker
    }

    /// Returns unused slots to the worker if other lanes are waiting for some, and cancels this lane's request for
    /// more. The caller has checked that no waiting message of this node may go to this worker. The result is whether
    /// other lanes are waiting.
    pub(in crate::router) fn return_unneeded_places(&self) -> bool {
        let reserved = self.reserved.load(Ordering::Acquire);
        self.leads_to_worker()
            && self.inbox.with(|core| core.return_local_places(self.slot, reserved))
    }

    /// Records the final outcome of a job, which no other worker gets, and settles its receipt.
    pub(super) fn finish_job(&self, number: u64, outcome: Outcome) {
        let mut account = self.account();
        let Some(receipt) = account.settle_job(number) else { return };
        match outcome {
            Outcome::Taken => account.ledger.taken += 1,
            Outcome::Undecodable => account.ledger.dropped.decode += 1,
            Outcome::Failed | Outcome::Unknown | Outcome::NoReceiver => {
                account.ledger.dropped.failed += 1;
            }
        }
        drop(account);
        receipt.inspect(|receipt| receipt.settle(outcome));
    }

    /// Removes the job `number`, which its worker has returned unfinished, and returns it for another receiver. `why`:
    /// the reason that the worker gave. `value`: the content of the job. Empty if the job was given up before.
    pub(in crate::router) fn take_back_job(
        &self,
        number: u64,
        why: NackReason,
        value: Body,
    ) -> Vec<Returned> {
        let mut account = self.account();
        if account.settle_job(number).is_none() {
            return Vec::new();
        }
        account.ledger.rerouted += 1;
        drop(account);
        let mut jobs = into_messages(value);
        for job in jobs.iter_mut().filter(|_| !self.inbox.namespace.is_service()) {
            // The worker has seen this id, so later attempts must have the same.
            job.meta.job.get_or_insert(self.job_origin.job(number));
        }
        jobs.into_iter().map(|job| Returned::nacked(job, why.clone())).collect()
    }
}
