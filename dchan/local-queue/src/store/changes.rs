//! Store operations other than delivery: retrying, discarding and changing delays.

use std::time::Duration;

use dchan_core::internal::suspend;
use dchan_jobs::internal::ReasonChange;
use parking_lot::MutexGuard;

use super::{
    State, Store,
    clock::Now,
    index::Status,
    log::{Log, stored_delay},
    record::Record,
};

/// The number of jobs that a bulk change handles before it releases the lock.
const BULK_BATCH_SIZE: usize = 1000;

impl Store {
    /// Returns the number of started attempts of a job, or `None` if there is no such job.
    pub(crate) fn attempts(&self, id: u128) -> Option<u32> {
        self.shared.catalog.lock().index.get(id).map(|job| job.attempts)
    }

    /// Takes the jobs that were pushed shortly before the store was opened, each with its Unix time
    /// in seconds. They may be done already. Later calls return nothing.
    pub(crate) fn take_last_pushed(&self) -> Vec<(u128, u32)> {
        std::mem::take(&mut self.shared.log.lock().last_pushed)
    }

    /// Returns whether a job is still in its initial delay: it is delayed, and has had no attempt.
    pub(crate) fn is_in_initial_delay(&self, id: u128) -> bool {
        self.shared.catalog.lock().is_in_initial_delay(id)
    }

    /// Replaces the delay of a job that is still in its initial delay.
    pub(crate) fn set_delay(&self, id: u128, delay: Duration) {
        let mut log = self.shared.log.lock();
        if self.is_in_initial_delay(id) {
            log.retry_after(id, delay, "", true, Now::read());
        }
        drop(log);
        self.shared.sync_soon();
        self.shared.ready.notify_one();
    }

    /// Removes a job that is still in its initial delay. Returns `false` if there is no such job.
    pub(crate) fn withdraw(&self, id: u128) -> bool {
        let mut log = self.shared.log.lock();
        let is_in_initial_delay = self.is_in_initial_delay(id);
        if is_in_initial_delay {
            log.finish(&[id]);
        }
        drop(log);
        self.shared.sync_soon();
        is_in_initial_delay
    }

    /// Makes a delayed or failed job ready, and resets its attempt count. Returns `false` if there
    /// is no such job.
    pub(crate) fn restart(&self, id: u128) -> bool {
        let is_there = self.shared.log.lock().restart(&[id], Now::read()) > 0;
        self.shared.sync_soon();
        self.shared.ready.notify_one();
        is_there
    }

    /// Removes a job that is not running. Returns `false` if there is no such job.
    pub(crate) fn discard(&self, id: u128) -> bool {
        let mut log = self.shared.log.lock();
        let is_there = log
            .catalog
            .lock()
            .is_in(id, &[Status::Waiting, Status::Delayed, Status::Failed]);
        if is_there {
            log.finish(&[id]);
        }
        drop(log);
        self.shared.sync_soon();
        is_there
    }

    /// Removes all jobs in a state, and returns their ids. Running jobs and jobs that are pushed
    /// during the call are never removed. Blocks for a time proportional to the number of jobs.
    pub(crate) fn discard_all(&self, state: State) -> Vec<u128> {
        let mut discarded = Vec::new();
        if state != State::Running {
            self.in_batches(state, |log, ids| {
                log.finish(ids);
                discarded.extend_from_slice(ids);
            });
        }
        discarded
    }

    /// [Restarts](Self::restart) all delayed or all failed jobs, and returns their number. A job
    /// that fails again during the call is not restarted twice. Blocks for a time proportional to
    /// the number of jobs.
    pub(crate) fn restart_all(&self, state: State) -> usize {
        let mut restarted = 0;
        self.in_batches(state, |log, ids| {
            restarted += log.restart(ids, Now::read());
            self.shared.ready.notify_one();
        });
        restarted
    }

    /// Restarts or removes the failed jobs that a change covers, and returns their ids. Blocks for a
    /// time proportional to the number of failed jobs.
    pub(crate) fn change_reason(&self, change: &ReasonChange) -> Vec<u128> {
        let mut changed = Vec::new();
        self.in_batches(State::Failed, |log, ids| {
            let covered = ids.iter().copied().filter(|id| self.is_covered(*id, change));
            let ids: Vec<_> = covered.take(change.most - changed.len()).collect();
            if ids.is_empty() {
                return;
            }

            if change.discards {
                log.finish(&ids);
            } else {
                log.restart(&ids, Now::read());
                self.shared.ready.notify_one();
            }
            changed.extend(ids);
        });
        changed
    }

    fn is_covered(&self, id: u128, change: &ReasonChange) -> bool {
        let catalog = self.shared.catalog.lock();
        let Some(details) = catalog.index.details(id) else {
            return false;
        };
        let reason = details.reason.as_deref().unwrap_or_default();
        details.failure.is_some_and(|at| change.covers(at, reason))
    }

    /// Calls `change` for the jobs in a state that were pushed before this call, and releases the lock after each batch.
    fn in_batches(&self, state: State, mut change: impl FnMut(&mut Log, &[u128])) {
        let (end, mut last) = (self.next_number(), None);
        loop {
            let mut log = self.shared.log.lock();
            let mut catalog = self.shared.catalog.lock();
            self.promote_due(&mut catalog, suspend::now());
            let jobs = catalog
                .index
                .after(state.into(), last.max(catalog.last_held()))
                .take_while(|job| job.number < end);
            let jobs = jobs.take(BULK_BATCH_SIZE).inspect(|job| last = Some(job.number));
            let ids: Vec<u128> = jobs.map(|job| job.id()).collect();
            drop(catalog);
            if ids.is_empty() {
                return;
            }
            change(&mut log, &ids);
            MutexGuard::unlock_fair(log);
            self.shared.sync_soon();
        }
    }
}

impl Log {
    /// Restarts the jobs among `ids` that are delayed or failed, and returns their number.
    fn restart(&mut self, ids: &[u128], now: Now) -> usize {
        let (delay, mut records) = (stored_delay(None, now.wall), Vec::new());
        for &id in ids {
            let mut catalog = self.catalog.lock();
            if catalog.is_in(id, &[Status::Delayed, Status::Failed]) {
                records.push(Record::Retry {
                    id: id.to_le_bytes(),
                    attempts: 0,
                    delay,
                    reason: "",
                });
                catalog.index.update(id, |job, details| {
                    (job.status, job.attempts) = (Status::Waiting, 0);
                    job.ready_at = now.wall;
                    (details.reason, details.delay) = (None, None);
                });
            }
        }
        if !records.is_empty() {
            self.append(&records);
        }
        records.len()
    }
}
