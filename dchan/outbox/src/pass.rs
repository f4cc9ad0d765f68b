//! One pass: reads a bounded number of rows, pushes them, and deletes those that are confirmed.
//!
//! It has two transactions, each under the lock. The first selects the rows and gives them ids, and its commit makes them
//! durable. The second locks those that have not changed since, and makes sure that they can be deleted before it pushes any.
//!
//! The destinations share a pass equally, so a backlog of one delays the others by no more than a pass.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem::take,
    time::Duration,
};

use dchan_core::{JobId, internal::environment};
use dchan_jobs::internal::{Destination, Fate, OrderedPusher};
use futures::join;
use tokio::{
    sync::watch,
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

use crate::{
    database::{BLANK_QUEUE, Database, Head, Quota, Selection, Turn},
    fault::Fault,
    holds::Holds,
    numbers::Precision,
    row::{Prepared, Row},
};

/// The limits of a pass. With the first row of each destination, it can have twice as many bytes, or one larger row.
const MAX_ROWS: i64 = 8000;
const MAX_BYTES: i64 = 4 << 20;
/// A rehearsal runs the triggers of all rows in one statement, which must end within its timeout.
const MAX_REHEARSED_ROWS: i64 = 1000;
/// A pass begins no push after this time. It exceeds the 40 s that one push may take.
const MAX_PASS_TIME: Duration = Duration::from_secs(50);
/// How often a pass that pushes asks whether another transaction waits for it. That also keeps its own from timing out.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Pass<'a, 'b> {
    database: &'a Database<'a>,
    pusher: &'a mut OrderedPusher<'b>,
    holds: &'a mut Holds,
    /// The rows that are yet to be pushed. Those of each destination are consecutive, and in their order.
    pending: VecDeque<Prepared>,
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
    /// The ids of the rows without a unique key that have added nothing.
    pub(crate) taken_ids: Vec<JobId>,
    /// The same for rows with a key, where either may be taken.
    pub(crate) taken_keys: Vec<JobId>,
    /// The ids of the relayed rows in which a number was rounded.
    pub(crate) rounded: Vec<JobId>,
    /// The rows that have got an error, by their numbers.
    pub(crate) errors: Vec<(i64, String)>,
    /// The reason of a destination that is held from now on, as its row cannot be deleted.
    pub(crate) newly_undeletable: Option<String>,
    /// Some destination has more rows than were read.
    pub(crate) is_truncated: bool,
    /// Another relay had the lock, so the rows were left to it.
    pub(crate) lacked_lock: bool,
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
        turn: Turn,
        heads: &[Head],
        stopping: &watch::Receiver<bool>,
    ) -> Result<Summary, Fault> {
        // Unlike `Instant`, the wall clock also counts the time for which the machine was suspended.
        let began = environment::wall_clock();

        let quotas = self.share_out(turn, heads);
        let selections = self.select(turn, &quotas).await?;
        let turn = self.flush(&selections).await?;
        if let Some(turn) = turn {
            self.read(turn, selections).await?;
        }

        // All that can fail comes before the first push, because a rollback brings pushed rows back.
        let early_errors = self.summary.errors.len();
        if early_errors > 0 {
            self.database.set_errors(&self.summary.errors).await?;
        }
        if turn.is_some_and(|turn| turn.may_keep_rows) {
            self.hold_undeletable().await?;
        }

        let mut checks = interval_at(Instant::now() + CHECK_PERIOD, CHECK_PERIOD);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.pending.is_empty() && self.summary.fault.is_none() && !*stopping.borrow() {
            // After a long freeze, another relay has pushed these rows, and the queues may have forgotten their ids.
            let elapsed = environment::wall_clock().duration_since(began).unwrap_or_default();
            if elapsed > MAX_PASS_TIME {
                self.summary.fault = Some(Fault::Overtaken);
            } else {
                self.push_some(&mut checks).await?;
            }
        }

        delete(self.database, &self.confirmed).await?;

        // The deletions must last even if the errors that the leader has found cannot be set.
        let late_errors = &self.summary.errors[early_errors..];
        if !late_errors.is_empty() {
            self.database.commit().await?;
            self.database.begin().await?;
            self.database.set_errors(late_errors).await?;
        }
        Ok(self.summary)
    }

    /// Divides the pass among as many of the first destinations as it can take.
    fn share_out<'h>(&mut self, turn: Turn, heads: &'h [Head]) -> Vec<Quota<'h>> {
        let max_size = self.pusher.max_size();
        let mut quotas = Vec::new();
        let mut bytes = 0;
        for head in heads {
            if head.size.unsigned_abs() > max_size {
                // The row is not even read, as it can have hundreds of megabytes.
                let error = format!("the row has {} bytes: expected at most {max_size}", head.size);
                self.summary.errors.push((head.number, error));
                self.summary.is_truncated = true;
            } else if head.destination != BLANK_QUEUE
                && let rows @ 1.. = self.holds.allowance(&head.destination)
            {
                bytes += head.size;
                if bytes > MAX_BYTES && !quotas.is_empty() {
                    break;
                }
                quotas.push(Quota { destination: &head.destination, rows, bytes: head.size });
            }
            self.summary.heads += 1;
        }

        let max_rows = if turn.may_keep_rows {
            MAX_REHEARSED_ROWS
        } else {
            MAX_ROWS
        };
        let shares = quotas.len() as i64;
        for quota in &mut quotas {
            quota.rows = quota.rows.min(max_rows / shares).max(1);
            quota.bytes = quota.bytes.max(MAX_BYTES / shares);
        }
        quotas
    }

    /// Selects rows, all of which then have ids. An id must be in the table, as a repeated push needs the same one.
    async fn select(&mut self, turn: Turn, quotas: &[Quota<'_>]) -> Result<Vec<Selection>, Fault> {
        if quotas.is_empty() {
            return Ok(Vec::new());
        }

        let selections = self.database.select(turn, quotas).await?;
        let without_id: Vec<i64> =
            selections.iter().flat_map(|selection| &selection.without_id).copied().collect();
        if without_id.is_empty() {
            return Ok(selections);
        }

        // The rows get new versions with their ids. Those that arrive without one meanwhile are left to the next pass.
        self.database.assign_ids(&without_id).await?;
        let mut selections = self.database.select(turn, quotas).await?;
        for selection in &mut selections {
            let Some(&first) = selection.without_id.iter().min() else {
                continue;
            };
            selection.versions.retain(|number, _| *number < first);
            if without_id.contains(&first) {
                let reason = format!(
                    "a lock or a trigger keeps the row with the number {first} from getting an id"
                );
                self.holds.on_refused(selection.destination.clone(), reason);
            }
        }
        Ok(selections)
    }

    /// Makes the selected rows durable. Returns the second transaction, if that may go on with them.
    async fn flush(&mut self, selections: &[Selection]) -> Result<Option<Turn>, Fault> {
        let firsts: Vec<i64> = selections.iter().filter_map(first_number).collect();
        if firsts.is_empty() {
            return Ok(None);
        }

        if let Some(turn) = self.database.flush(&firsts).await? {
            // Another relay can take the lock between the two transactions.
            self.summary.lacked_lock = !turn.has_lock;
            return Ok(turn.has_lock.then_some(turn));
        }

        for selection in selections {
            if let Some(number) = first_number(selection) {
                self.hold_busy(&selection.destination, number);
            }
        }
        Ok(None)
    }

    async fn read(&mut self, turn: Turn, selections: Vec<Selection>) -> Result<(), Fault> {
        let numbers: Vec<i64> = selections
            .iter()
            .flat_map(|selection| selection.versions.keys())
            .copied()
            .collect();

        let mut rows = BTreeMap::new();
        let mut shared_number = None;
        let reading = self.database.read(turn, &numbers, |row| {
            let row = Row::new(row)?;
            let prepared = row.prepare(self.pusher);
            if rows.insert(row.number, (row.version.to_owned(), prepared)).is_some() {
                shared_number = Some(row.number);
            }
            Ok(())
        });
        reading.await?;

        // In a table without its primary key, deleting one such row would delete them all.
        if let Some(number) = shared_number {
            return Err(Fault::SharedNumber(number));
        }

        for selection in selections {
            self.summary.is_truncated |= selection.is_truncated;
            for (number, flushed) in selection.versions {
                // A later version may not be durable yet, and no row may overtake a busy one.
                let unchanged = rows.remove(&number).filter(|(version, _)| *version == flushed);
                let Some((_, prepared)) = unchanged else {
                    self.hold_busy(&selection.destination, number);
                    break;
                };

                match prepared {
                    Ok(row) => self.pending.push_back(row),
                    Err(error) => self.summary.errors.push((number, error)),
                }
            }
        }
        Ok(())
    }

    /// Holds each destination at its first row that cannot be deleted, which is found by bisection. The job of such a row
    /// would run again whenever its id is forgotten.
    async fn hold_undeletable(&mut self) -> Result<(), Fault> {
        let mut held = BTreeSet::new();
        let mut parts = vec![take(&mut self.pending)];
        while let Some(mut part) = parts.pop() {
            part.retain(|row| !held.contains(&row.item.destination().to_string()));
            if part.is_empty() {
                continue;
            }

            // The rows that have passed take part again, as a trigger may refuse a row only together with another.
            let numbers: Vec<i64> =
                self.pending.iter().chain(&part).map(|row| row.number).collect();
            let Some(cause) = self.database.rehearse_deletion(&numbers).await? else {
                self.pending.append(&mut part);
                continue;
            };

            if part.len() > 1 {
                let second_half = part.split_off(part.len() / 2);
                parts.extend([second_half, part]);
                continue;
            }

            let destination = part[0].item.destination().to_string();
            let reason =
                format!("the row with the number {} cannot be deleted: {cause}", part[0].number);
            if !self.holds.has_reason(&reason) {
                self.summary.newly_undeletable = Some(reason.clone());
            }
            self.holds.on_refused(destination.clone(), reason);
            held.insert(destination);
        }
        Ok(())
    }

    /// Pushes the next rows, while the database deletes the previous ones.
    ///
    /// A migration that waits for this transaction holds up all inserts. So the push is then given up, as after a timeout.
    async fn push_some(&mut self, checks: &mut Interval) -> Result<(), Fault> {
        let confirmed = take(&mut self.confirmed);
        let pushing = self.pusher.push(self.pending.iter().map(|row| &row.item));
        let pushing = async {
            tokio::select! {
                biased;
                pushed = pushing => Ok(pushed.map_err(Fault::from)),
                awaited = until_awaited(self.database, checks) => awaited.map(|()| Err(Fault::GaveWay)),
            }
        };

        let (deleted, pushed) = join!(delete(self.database, &confirmed), pushing);
        deleted?;
        match pushed? {
            Ok(fates) => self.settle(fates),
            Err(fault) => self.summary.fault = Some(fault),
        }
        Ok(())
    }

    /// Follows the fates of the first pending rows.
    fn settle(&mut self, fates: Vec<Fate>) {
        let mut untried = Vec::new();
        let mut refusing: Vec<Destination> = Vec::new();
        for fate in fates {
            let Some(row) = self.pending.pop_front() else {
                break;
            };
            match fate {
                Fate::Added | Fate::Known => {
                    self.summary.count(&row, &fate);
                    self.holds.on_taken(row.item.destination());
                    self.confirmed.push(row.number);
                }
                Fate::Refused(reason) => {
                    self.holds.on_refused(row.item.destination().to_string(), reason);
                    refusing.push(row.item.destination().clone());
                }
                Fate::Invalid(error) => self.summary.errors.push((row.number, error)),
                Fate::Untried => untried.push(row),
            }
        }

        for row in untried.into_iter().rev() {
            self.pending.push_front(row);
        }

        // No row may overtake one that was refused.
        if !refusing.is_empty() {
            self.pending.retain(|row| !refusing.contains(row.item.destination()));
        }
    }

    fn hold_busy(&mut self, destination: &str, number: i64) {
        let reason =
            format!("another transaction has locked or changed the row with the number {number}");
        self.holds.on_refused(destination.into(), reason);
    }
}

impl Summary {
    /// Returns whether another pass should follow at once.
    pub(crate) fn has_backlog(&self) -> bool {
        self.is_truncated && self.has_progressed()
    }

    pub(crate) fn has_progressed(&self) -> bool {
        self.has_deleted() || !self.errors.is_empty()
    }

    pub(crate) fn has_deleted(&self) -> bool {
        self.relayed + self.duplicates() > 0
    }

    pub(crate) fn duplicates(&self) -> u64 {
        (self.taken_ids.len() + self.taken_keys.len()) as u64
    }

    /// Counts a row that the founders have confirmed.
    fn count(&mut self, row: &Prepared, fate: &Fate) {
        if *fate == Fate::Added {
            self.relayed += 1;
            if row.precision == Precision::Rounded {
                self.rounded.push(row.id);
            }
        } else if row.has_unique_key {
            self.taken_keys.push(row.id);
        } else {
            self.taken_ids.push(row.id);
        }
    }
}

fn first_number(selection: &Selection) -> Option<i64> {
    selection.versions.keys().next().copied()
}

/// Returns when another transaction waits for a lock of this one.
async fn until_awaited(database: &Database<'_>, checks: &mut Interval) -> Result<(), Fault> {
    loop {
        checks.tick().await;
        if database.is_awaited().await? {
            return Ok(());
        }
    }
}

async fn delete(database: &Database<'_>, numbers: &[i64]) -> Result<(), Fault> {
    if numbers.is_empty() {
        return Ok(());
    }
    database.delete(numbers).await
}
