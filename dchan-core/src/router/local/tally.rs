//! Outcome accounting for in-process lanes.
//!
//! The messages of a lane are numbered from 0. A plain receiver settles them in that order, so the tally needs entries
//! only for the few messages that are *tracked*. A worker settles its jobs in any order, so each job has an entry. A
//! message is tracked if it has a receipt to settle, or if it was redelivered, so that its outcome would be unknown if
//! it were dropped here.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use crate::lane::{ByNumber, Key, Ledger, Message, Outcome, ReceiptCell};

/// The ledger of a lane within a process, and the receipts of its messages.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) ledger: Ledger,
    /// How many messages are settled, if the receiver is no worker.
    pub(super) settled: u64,
    /// Messages in flight that have a receipt, or that another receiver may have taken. Oldest first.
    pub(super) tracked: VecDeque<TrackedMessage>,
    /// The number of the next message.
    pub(super) next: u64,
    /// The value of `LocalLane::appended` at the last [catch-up](Self::catch_up). Most messages only raise that
    /// counter, which spares them the lock of this tally.
    appended: u64,
    /// Messages at a worker, by number.
    pub(super) jobs: BTreeMap<u64, OpenJob>,
    /// The keys of messages in flight, if the receiver is no worker.
    pub(super) keys: ByNumber<Key>,
}

/// A job that its worker has not settled.
pub(super) struct OpenJob {
    pub(super) receipt: Option<Arc<ReceiptCell>>,
}

/// A message in flight that has a receipt, or that another receiver may have taken.
pub(in crate::router) struct TrackedMessage {
    number: u64,
    /// The outcome if this receiver does not take it.
    pub(super) outcome: Outcome,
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

impl Tally {
    /// Counts the new plain messages that the lane has accepted without this tally. `appended` is their total.
    pub(super) fn catch_up(&mut self, appended: u64) {
        let new = appended - self.appended;
        self.appended = appended;

        self.ledger.accepted += new;
        self.ledger.in_flight += new;
        self.next += new;
    }

    /// Counts one more message in flight, which gets this `outcome` if the receiver does not take it.
    #[inline]
    pub(super) fn add(
        &mut self,
        to_worker: bool,
        outcome: Outcome,
        receipt: Option<&Arc<ReceiptCell>>,
    ) {
        if to_worker {
            self.jobs.insert(self.next, OpenJob { receipt: receipt.cloned() });
        } else if outcome == Outcome::Unknown || receipt.is_some() {
            let number = self.settled + self.ledger.in_flight;
            self.tracked
                .push_back(TrackedMessage { number, outcome, receipt: receipt.cloned() });
        }

        self.ledger.in_flight += 1;
        self.next += 1;
    }

    /// Keeps the key of the message that was added last, if the receiver is no worker. This spares the message the
    /// allocation of its metadata.
    pub(super) fn hold_key(&mut self, key: Key) {
        self.keys.push(self.next.saturating_sub(1), key);
    }

    /// Gives their keys back to messages that the receiver has returned. These are the newest messages of the lane.
    pub(super) fn restore_keys(&mut self, returned: &mut [Message]) {
        let first = self.next.saturating_sub(returned.len() as u64);
        for (number, message) in (first..).zip(returned) {
            message.meta.key = self.keys.take(number).or(message.meta.key);
        }
    }

    /// Removes a job from those in flight. The caller must count its outcome and settle its receipt, or requeue the
    /// job. Returns `None` if the job was given up before.
    pub(super) fn remove_job(&mut self, number: u64) -> Option<OpenJob> {
        let job = self.jobs.remove(&number)?;
        self.ledger.in_flight -= 1;
        Some(job)
    }

    /// Gives up the jobs that the worker will not settle any more: counts their outcome as unknown, and returns them,
    /// for the caller to settle their receipts.
    pub(super) fn lose_jobs(&mut self) -> impl Iterator<Item = TrackedMessage> + use<> {
        let jobs = std::mem::take(&mut self.jobs);
        self.ledger.unknown += jobs.len() as u64;
        self.ledger.in_flight -= jobs.len() as u64;

        jobs.into_iter().map(|(number, job)| TrackedMessage {
            number,
            outcome: Outcome::Unknown,
            receipt: job.receipt,
        })
    }

    /// Counts messages that a receiver has taken. Returns their receipts that have no outcome yet, for the caller to
    /// settle. `None` if the messages were given up before: the node has stopped, and their receiver still had them.
    pub(super) fn count_taken(&mut self, count: u64) -> Option<Vec<Arc<ReceiptCell>>> {
        if self.ledger.in_flight < count {
            return None;
        }
        self.ledger.taken += count;
        Some(self.remove_oldest(count))
    }

    /// Removes the oldest message in flight, which its receiver could not decode, and gives it its key back.
    pub(super) fn remove_skipped(&mut self, message: &mut Message) {
        message.meta.key = self.keys.take(self.settled).or(message.meta.key);
        self.ledger.rerouted += u64::from(!message.flags.is_copy());

        // The message takes its receipt with it.
        self.remove_oldest(1);
    }

    /// Removes messages from those in flight. Returns their receipts that have no outcome yet.
    #[inline]
    fn remove_oldest(&mut self, count: u64) -> Vec<Arc<ReceiptCell>> {
        self.ledger.in_flight -= count;
        self.settled += count;
        self.keys.forget(0..self.settled);

        let mut receipts = Vec::new();
        while self.tracked.front().is_some_and(|message| message.number < self.settled) {
            let receipt = self.tracked.pop_front().and_then(|message| message.receipt);
            if let Some(receipt) = receipt
                && receipt.outcome().is_none()
            {
                receipts.push(receipt);
            }
        }
        receipts
    }
}
