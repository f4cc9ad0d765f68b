//! In-process lanes to workers, which settle jobs individually.

use std::sync::atomic::Ordering;

use super::LocalLane;
use crate::{
    inbox::Body,
    lane::{Outcome, Requeued, SentType},
    wire::{Flags, NackReason, ReceiverKind},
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
        let mut account = self.account.lock();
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
    ) -> Vec<Requeued> {
        let mut account = self.account.lock();
        if account.settle_job(number).is_none() {
            return Vec::new();
        }
        account.ledger.rerouted += 1;
        drop(account);
        let mut requeued = into_requeued(value);
        if !self.inbox.namespace.is_service() {
            requeued.iter_mut().for_each(|job| job.receipt().set_job(self.job_origin.job(number)));
        }
        requeued.into_iter().map(|message| message.after_nack(why.clone())).collect()
    }
}

/// Turns stored messages into ones that any lane can accept.
pub(super) fn into_requeued(body: Body) -> Vec<Requeued> {
    match body {
        Body::Values(queue) => queue.into_requeued(),
        Body::Single { flags, pieces, receipt } if flags.has(Flags::DESCRIBED) => {
            let flags = flags.without(Flags::DESCRIBED);
            let sent_type = Some(SentType { of: SentType::of_described(), trace: None });
            let message = Requeued::encoded(flags, pieces, receipt);
            vec![Requeued { sent_type, ..message }.without_schema()]
        }
        Body::Single { flags, pieces, receipt } => vec![Requeued::encoded(flags, pieces, receipt)],
        Body::Records(records) => {
            records.map(|record| Requeued::encoded(record.flags, vec![record.body], None)).collect()
        }
    }
}
