//! Holds the oldest jobs of a store while they move to another queue.
//!
//! A held job begins no attempt, and cannot be retried or discarded, because the other queue may have it already. An
//! attempt that is running ends as usual. The hold lasts until the store is closed.

use tokio::time::Instant;

use super::{JobInfo, State, Store, StoreError, log::Log};

/// The states of jobs that no worker has.
const IDLE: [State; 3] = [State::Waiting, State::Delayed, State::Failed];

impl Store {
    /// Holds the jobs whose numbers are below `end`, and no others.
    pub fn hold(&self, end: u64) {
        self.shared.log.lock().held_below = end;
        self.shared.ready.notify_one();
    }

    /// Lists the oldest held jobs that are not running and whose numbers are `wanted`. Also returns whether any held
    /// job is running at the same moment.
    pub(crate) fn held(&self, most: usize, wanted: impl Fn(u64) -> bool) -> (Vec<JobInfo>, bool) {
        let (now, mut log) = (Instant::now(), self.shared.log.lock());
        self.promote_due(&mut log, now);
        let held = |state: State| {
            log.index.after(state.into(), None).take_while(|job| job.number < log.held_below)
        };
        let mut jobs = Vec::new();
        for state in IDLE {
            let page = held(state).filter(|job| wanted(job.number)).take(most);
            jobs.extend(page.map(|job| JobInfo::new(state, job, log.index.details(job.id()), now)));
        }
        jobs.sort_unstable_by_key(|job| job.number);
        jobs.truncate(most);
        let is_running = held(State::Running).next().is_some();
        (jobs, is_running)
    }

    pub(crate) fn is_held(&self, id: u128) -> bool {
        self.shared.log.lock().is_held(id)
    }

    /// Removes those of these jobs that are held. A later job may have the id of one that has ended meanwhile.
    pub(crate) fn finish_held(&self, ids: &[u128]) -> Vec<u128> {
        let mut log = self.shared.log.lock();
        let held: Vec<_> = ids.iter().copied().filter(|id| log.is_held(*id)).collect();
        log.finish(&held);
        drop(log);
        self.shared.sync_soon();
        held
    }

    /// Returns the unfinished job that has this id or, failing that, this unique key.
    pub(crate) fn find(&self, id: u128, unique: Option<&str>) -> Option<u128> {
        let log = self.shared.log.lock();
        log.index.get(id).map(|_| id).or_else(|| log.index.holder(unique?))
    }

    /// Waits until all earlier changes are fsynced.
    pub(crate) async fn sync(&self) -> Result<(), StoreError> {
        self.shared.request_sync()?.await.unwrap_or_else(|_| Err(self.shared.closed()))
    }
}

impl Log {
    pub(super) fn is_held(&self, id: u128) -> bool {
        self.index.get(id).is_some_and(|job| job.number < self.held_below)
    }

    /// Returns the highest number that is held.
    pub(super) fn last_held(&self) -> Option<u64> {
        self.held_below.checked_sub(1)
    }
}
