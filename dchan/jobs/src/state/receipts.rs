//! Remembers the jobs that have come from the disks of nodes, so that none is added twice.

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::entry::{Millis, Origin};

#[derive(Default)]
pub(super) struct Receipts {
    /// A clone costs nothing.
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

    /// Records that a job has arrived now. Its receipt stays for at least the time `keep`.
    pub(super) fn add(&mut self, job: Origin, now: Millis, keep: Millis) {
        let until = now.saturating_add(keep).max(self.all.get(&job).map_or(0, |old| old.until));
        self.insert(job, Receipt { arrived: now, until });
    }

    /// Makes the receipt of a job expire after the time `keep`.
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

    /// Forgets the receipts that have expired, but at most `effort` of them.
    pub(super) fn prune(&mut self, now: Millis, effort: usize) {
        for _ in 0..effort {
            let Some(&(until, job)) = self.expiries.first().filter(|(until, _)| *until <= now)
            else {
                return;
            };
            self.expiries.remove(&(until, job));
            self.all.remove(&job);
        }
    }

    pub(super) fn all(&self) -> &OrdMap<Origin, Receipt> {
        &self.all
    }

    fn with_id(&self, job: Origin) -> impl Iterator<Item = (&Origin, &Receipt)> {
        let first = Origin { content: 0, number: None, pushed_at: None, ..job };
        let has_id = move |known: &Origin| (known.queue, known.id) == (job.queue, job.id);
        self.all.range(first..).take_while(move |(known, _)| has_id(known))
    }
}

fn may_be_equal<T: PartialEq>(a: Option<T>, b: Option<T>) -> bool {
    a.zip(b).is_none_or(|(a, b)| a == b)
}
