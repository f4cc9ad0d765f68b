//! Remembers the jobs that have come from the disks of nodes, so that none is added twice.
//!
//! Each such job has a *receipt* under its [`Origin`]. So does a pause that a queue has inherited.
//!
//! A node sends the jobs of its local queue when it finds one in its directory. It may send one again after the job
//! is done and gone here, so the jobs in the queue would not show the repeat.

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::entry::{Millis, Origin};

#[derive(Default)]
pub(super) struct Receipts {
    /// The map is copy-on-write, so a checkpoint can clone it at no cost.
    all: OrdMap<Origin, Receipt>,
    expiries: BTreeSet<(Millis, Origin)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    arrived: Millis,
    until: Millis,
}

impl Receipts {
    /// Returns whether this job has arrived, from whichever disk.
    pub(super) fn has(&self, job: Origin) -> bool {
        self.with_id(job).any(|(known, _)| {
            known.content == job.content
                && may_be_equal(known.number, job.number)
                && may_be_equal(known.pushed_at, job.pushed_at)
        })
    }

    /// Returns whether any job with the id of this one has arrived since the given time.
    pub(super) fn has_id_since(&self, job: Origin, since: Millis) -> bool {
        self.with_id(job).any(|(_, receipt)| receipt.arrived >= since)
    }

    /// Records that a job has arrived now. Its receipt stays for at least the time `keep`, and for ever with
    /// `Millis::MAX`.
    pub(super) fn add(&mut self, job: Origin, now: Millis, keep: Millis) {
        let kept_until = self.all.get(&job).map_or(0, |old| old.until);
        let until = now.saturating_add(keep).max(kept_until);
        self.insert(job, Receipt { arrived: now, until });
    }

    /// Makes the receipt of a job expire after the time `keep`, even if it was to stay longer. A job without a receipt
    /// gets one.
    pub(super) fn release(&mut self, job: Origin, now: Millis, keep: Millis) {
        let arrived = self.all.get(&job).map_or(now, |old| old.arrived);
        self.insert(job, Receipt { arrived, until: now.saturating_add(keep) });
    }

    pub(super) fn insert(&mut self, job: Origin, receipt: Receipt) {
        if let Some(old) = self.all.insert(job, receipt) {
            self.expiries.remove(&(old.until, job));
        }
        self.expiries.insert((receipt.until, job));
    }

    /// Forgets the receipts that have expired, but at most `max_expired` of them.
    pub(super) fn prune(&mut self, now: Millis, max_expired: usize) {
        for _ in 0..max_expired {
            let job = match self.expiries.first() {
                Some(&(until, job)) if until <= now => job,
                _ => return,
            };
            self.expiries.pop_first();
            self.all.remove(&job);
        }
    }

    pub(super) fn first_expiry(&self) -> Option<Millis> {
        self.expiries.first().map(|(until, _)| *until)
    }

    pub(super) fn all(&self) -> &OrdMap<Origin, Receipt> {
        &self.all
    }

    /// Iterates over the receipts with the queue and the id of this job. Origins sort by those fields first.
    fn with_id(&self, job: Origin) -> impl Iterator<Item = (&Origin, &Receipt)> {
        let first = Origin { content: 0, number: None, pushed_at: None, ..job };
        self.all
            .range(first..)
            .take_while(move |(known, _)| known.queue == job.queue && known.id == job.id)
    }
}

/// Compares two fields of origins, where `None` matches every value.
fn may_be_equal<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one == other,
        _ => true,
    }
}
