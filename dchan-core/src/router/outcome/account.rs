//! Outcome accounting for in-process lanes.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use crate::lane::{Key, Ledger, MessageKeys, Outcome, ReceiptCell, Requeued};

/// The ledger of a lane within a process, and the receipts of its messages.
#[derive(Default)]
pub(in crate::router) struct Account {
    pub(in crate::router) ledger: Ledger,
    /// How many messages are settled, if the receiver is no worker.
    pub(in crate::router) settled: u64,
    /// Messages in flight that have a receipt, or that another receiver may have taken. Oldest first.
    pub(in crate::router) tracked: VecDeque<TrackedMessage>,
    /// The number of the next message.
    pub(in crate::router) next: u64,
    /// Messages at a worker, by number.
    pub(in crate::router) jobs: BTreeMap<u64, Option<Arc<ReceiptCell>>>,
    /// The keys of messages in flight, if the receiver is no worker.
    pub(in crate::router) keys: MessageKeys,
}

/// A message in flight that has a receipt, or that another receiver may have taken.
pub(in crate::router) struct TrackedMessage {
    number: u64,
    /// The outcome if this receiver does not take it.
    pub(in crate::router) outcome: Outcome,
    receipt: Option<Arc<ReceiptCell>>,
}

impl TrackedMessage {
    /// Settles the receipt of a message that its receiver will not settle any more.
    pub(in crate::router) fn settle_receipt(&self) {
        if let Some(receipt) = &self.receipt {
            receipt.settle(self.outcome);
        }
    }
}

impl Account {
    /// Counts one more message in flight. `outcome`: the one that it gets if the receiver does not take it.
    #[inline]
    pub(in crate::router) fn add(
        &mut self,
        to_worker: bool,
        outcome: Outcome,
        receipt: Option<&Arc<ReceiptCell>>,
    ) {
        if to_worker {
            self.jobs.insert(self.next, receipt.cloned());
        } else if outcome == Outcome::Unknown || receipt.is_some() {
            let number = self.settled + self.ledger.in_flight;
            self.tracked.push_back(TrackedMessage { number, outcome, receipt: receipt.cloned() });
        }
        self.ledger.in_flight += 1;
        self.next += 1;
    }

    /// Keeps the key of the message that was added last. Jobs keep theirs in their receipts.
    pub(in crate::router) fn hold_key(&mut self, to_worker: bool, key: Key) {
        if !to_worker {
            self.keys.push(self.next.saturating_sub(1), key);
        }
    }

    /// Gives the newest messages their keys, which their receiver has returned.
    pub(in crate::router) fn restore_keys(&self, returned: &mut [Requeued]) {
        let first = self.next.saturating_sub(returned.len() as u64);
        for (number, message) in (first..).zip(returned) {
            message.key = self.keys.get(number).or(message.key);
        }
    }

    /// Removes a job from those in flight, and returns its receipt, if it has one. The caller must count the outcome
    /// and settle the receipt, or requeue the job. `None`: the job was given up before.
    pub(in crate::router) fn settle_job(
        &mut self,
        number: u64,
    ) -> Option<Option<Arc<ReceiptCell>>> {
        let receipt = self.jobs.remove(&number)?;
        self.ledger.in_flight -= 1;
        Some(receipt)
    }

    /// Gives up the jobs that the worker will not settle any more: counts their outcome as unknown, and returns them,
    /// for the caller to settle their receipts.
    pub(in crate::router) fn lose_jobs(&mut self) -> impl Iterator<Item = TrackedMessage> + use<> {
        let jobs = std::mem::take(&mut self.jobs);
        self.ledger.unknown += jobs.len() as u64;
        self.ledger.in_flight -= jobs.len() as u64;
        let lost =
            |(number, receipt)| TrackedMessage { number, outcome: Outcome::Unknown, receipt };
        jobs.into_iter().map(lost)
    }

    /// Counts messages that a receiver has settled. Returns their receipts that have no outcome yet, for the caller to
    /// settle. `None` if the messages were given up before: the node has stopped, and their receiver still had them.
    pub(in crate::router) fn count_settled(
        &mut self,
        settled: Ledger,
    ) -> Option<Vec<Arc<ReceiptCell>>> {
        let count = settled.taken + settled.dropped.total();
        self.ledger.in_flight = self.ledger.in_flight.checked_sub(count)?;
        self.ledger += settled;
        self.settled += count;
        self.keys.forget_below(self.settled);
        let mut open = Vec::new();
        while self.tracked.front().is_some_and(|message| message.number < self.settled) {
            let receipt = self.tracked.pop_front().and_then(|message| message.receipt);
            open.extend(receipt.filter(|receipt| receipt.outcome().is_none()));
        }
        Some(open)
    }
}
