//! One pass: reads a bounded number of rows, pushes them, and deletes those that are confirmed.
//!
//! It runs in a transaction that has the lock. The destinations share it equally, so a backlog of one delays the others by
//! no more than a pass.

use std::{
    collections::{BTreeMap, VecDeque},
    mem::take,
};

use dchan_core::internal::environment;
use dchan_jobs::internal::{Destination, Fate, Item, OrderedPusher};
use futures::join;
use tokio::sync::watch;

use crate::{
    database::{Database, Head, LOCK_TIMEOUT, Quota},
    fault::Fault,
    holds::Holds,
    row::Row,
};

/// The limits of a pass. With the first row of each destination, it can have twice as many bytes, or one larger row.
const MAX_ROWS: i64 = 8000;
const MAX_BYTES: i64 = 4 << 20;

pub(crate) struct Pass<'a, 'b> {
    database: &'a Database<'a>,
    pusher: &'a mut OrderedPusher<'b>,
    holds: &'a mut Holds,
    /// The rows that are yet to be pushed, by their numbers. Those of each destination are consecutive, and in their order.
    pending: VecDeque<(i64, Item)>,
    /// The rows that are yet to be deleted.
    confirmed: Vec<i64>,
    summary: Summary,
}

/// What a pass has done.
#[derive(Default)]
pub(crate) struct Summary {
    /// The number of the first heads that the pass has dealt with.
    pub(crate) heads: usize,
    pub(crate) relayed: u64,
    pub(crate) duplicates: u64,
    /// The rows that have got an error, by their numbers.
    pub(crate) errors: Vec<(i64, String)>,
    /// The destinations that have begun to refuse rows, each with the reason.
    pub(crate) newly_held: Vec<(String, String)>,
    /// Some destination has more rows than were read.
    pub(crate) is_truncated: bool,
    /// Why the pass has ended early. What it has done until then must still be committed.
    pub(crate) fault: Option<Fault>,
}

impl<'a, 'b> Pass<'a, 'b> {
    pub(crate) fn new(
        database: &'a Database<'a>,
        pusher: &'a mut OrderedPusher<'b>,
        holds: &'a mut Holds,
    ) -> Self {
        Self {
            database,
            pusher,
            holds,
            pending: VecDeque::new(),
            confirmed: Vec::new(),
            summary: Summary::default(),
        }
    }

    pub(crate) async fn run(
        mut self,
        heads: &[Head],
        stopping: &watch::Receiver<bool>,
    ) -> Result<Summary, Fault> {
        // Unlike `Instant`, the wall clock also counts the time for which the machine was suspended.
        let began = environment::wall_clock();

        let quotas = self.share_out(heads);
        if !quotas.is_empty() {
            self.read(&quotas).await?;
        }

        while !self.pending.is_empty() && self.summary.fault.is_none() && !*stopping.borrow() {
            // After a long freeze, another relay has pushed these rows, and the queues may have forgotten their ids.
            let elapsed = environment::wall_clock().duration_since(began).unwrap_or_default();
            if elapsed > LOCK_TIMEOUT {
                self.summary.fault = Some(Fault::Overtaken);
            } else {
                self.push_some().await?;
            }
        }

        delete(self.database, &self.confirmed).await?;
        if !self.summary.errors.is_empty() {
            self.database.set_errors(&self.summary.errors).await?;
        }
        Ok(self.summary)
    }

    /// Divides the pass among as many of the first destinations as it can take.
    fn share_out<'h>(&mut self, heads: &'h [Head]) -> Vec<Quota<'h>> {
        let max_size = self.pusher.max_size();
        let mut quotas = Vec::new();
        let mut bytes = 0;
        for head in heads {
            if head.size.unsigned_abs() > max_size {
                // The row is not even read, as it can have hundreds of megabytes.
                let error = format!("the row has {} bytes: expected at most {max_size}", head.size);
                self.summary.errors.push((head.number, error));
                self.summary.is_truncated = true;
            } else if let rows @ 1.. = self.holds.allowance(&head.destination) {
                bytes += head.size;
                if bytes > MAX_BYTES && !quotas.is_empty() {
                    break;
                }
                quotas.push(Quota { destination: &head.destination, rows, bytes: head.size });
            }
            self.summary.heads += 1;
        }

        let shares = quotas.len() as i64;
        for quota in &mut quotas {
            quota.rows = quota.rows.min(MAX_ROWS / shares).max(1);
            quota.bytes = quota.bytes.max(MAX_BYTES / shares);
        }
        quotas
    }

    async fn read(&mut self, quotas: &[Quota<'_>]) -> Result<(), Fault> {
        let mut items = Vec::new();
        let mut exhausted = 0;
        let mut first_busy = BTreeMap::new();
        let reading = self.database.read(quotas, |row| {
            let row = Row::new(row)?;
            exhausted += usize::from(!row.has_next);
            if row.is_busy {
                let first = first_busy.entry(row.position).or_insert(row.number);
                *first = row.number.min(*first);
                return Ok(());
            }

            match row.to_item(self.pusher) {
                Ok(item) => items.push((row.position, row.number, item)),
                Err(error) => self.summary.errors.push((row.number, error)),
            }
            Ok(())
        });
        reading.await?;
        self.summary.is_truncated |= exhausted < quotas.len();

        // No row may overtake a busy one.
        items.retain(|(position, number, _)| {
            first_busy.get(position).is_none_or(|busy| number < busy)
        });
        for (position, quota) in (1..).zip(quotas) {
            if let Some(number) = first_busy.get(&position) {
                let reason =
                    format!("another transaction has locked the row with the number {number}");
                self.hold(quota.destination.into(), reason);
            }
        }

        // SQL promises no order here, and an ORDER BY would keep the database from sending rows while it reads others.
        items.sort_unstable_by_key(|(position, number, _)| (*position, *number));
        self.pending = items.into_iter().map(|(_, number, item)| (number, item)).collect();
        Ok(())
    }

    /// Pushes the next rows, while the database deletes the previous ones.
    async fn push_some(&mut self) -> Result<(), Fault> {
        let confirmed = take(&mut self.confirmed);
        let pushing = self.pusher.push(self.pending.iter().map(|(_, item)| item));
        let (deleted, pushed) = join!(delete(self.database, &confirmed), pushing);

        match pushed {
            Ok(fates) => self.settle(fates),
            Err(error) => self.summary.fault = Some(error.into()),
        }
        deleted
    }

    /// Follows the fates of the first pending rows.
    fn settle(&mut self, fates: Vec<Fate>) {
        let mut untried = Vec::new();
        let mut refusing: Vec<Destination> = Vec::new();
        for fate in fates {
            let Some((number, item)) = self.pending.pop_front() else {
                break;
            };
            match fate {
                Fate::Added | Fate::Known => {
                    self.summary.relayed += u64::from(fate == Fate::Added);
                    self.summary.duplicates += u64::from(fate == Fate::Known);
                    self.holds.on_taken(item.destination());
                    self.confirmed.push(number);
                }
                Fate::Refused(reason) => {
                    self.hold(item.destination().to_string(), reason);
                    refusing.push(item.destination().clone());
                }
                Fate::Invalid(error) => self.summary.errors.push((number, error)),
                Fate::Untried => untried.push((number, item)),
            }
        }

        for row in untried.into_iter().rev() {
            self.pending.push_front(row);
        }

        // No row may overtake one that was refused.
        if !refusing.is_empty() {
            self.pending.retain(|(_, item)| !refusing.contains(item.destination()));
        }
    }

    fn hold(&mut self, destination: String, reason: String) {
        let is_new = self.holds.on_refused(destination.clone(), reason.clone());
        if is_new {
            self.summary.newly_held.push((destination, reason));
        }
    }
}

impl Summary {
    /// Returns whether another pass should follow at once.
    pub(crate) fn has_backlog(&self) -> bool {
        let has_progressed = self.relayed + self.duplicates > 0 || !self.errors.is_empty();
        self.is_truncated && has_progressed
    }
}

async fn delete(database: &Database<'_>, numbers: &[i64]) -> Result<(), Fault> {
    if numbers.is_empty() {
        return Ok(());
    }
    database.delete(numbers).await
}
