//! Holds the oldest jobs of a store while they move to another queue.
//!
//! A held job begins no attempt, and cannot be retried or discarded, because the other queue may have it already. An
//! attempt that is running ends as usual. The hold lasts until the store is closed.

use dchan_core::internal::suspend;

use super::{JobInfo, State, Store, StoreError};

/// The states of jobs that no worker has.
const IDLE: [State; 3] = [State::Waiting, State::Delayed, State::Failed];

impl Store {
    /// Holds the jobs whose numbers are below `end`, and no others. Blocks.
    pub fn hold(&self, end: u64) {
        // A change that has found its job not held must end first.
        let _log = self.shared.log.lock();
        self.shared.catalog.lock().held_below = end;
        self.shared.ready.notify_one();
    }

    pub(crate) fn end_hold(&self) {
        self.shared.catalog.lock().held_below = 0;
        self.shared.ready.notify_one();
    }

    /// Lists the oldest held jobs that are not running and whose numbers are `wanted`. Also returns whether any held
    /// job is running at the same moment.
    pub(crate) fn held(&self, most: usize, wanted: impl Fn(u64) -> bool) -> (Vec<JobInfo>, bool) {
        let (now, mut catalog) = (suspend::now(), self.shared.catalog.lock());
        self.promote_due(&mut catalog, now);
        let held = |state: State| {
            catalog
                .index
                .after(state.into(), None)
                .take_while(|job| job.number < catalog.held_below)
        };
        let mut jobs = Vec::new();
        for state in IDLE {
            let page = held(state).filter(|job| wanted(job.number)).take(most);
            jobs.extend(
                page.map(|job| JobInfo::new(state, job, catalog.index.details(job.id()), now)),
            );
        }
        jobs.sort_unstable_by_key(|job| job.number);
        jobs.truncate(most);
        let is_running = held(State::Running).next().is_some();
        (jobs, is_running)
    }

    pub(crate) fn is_held(&self, id: u128) -> bool {
        self.shared.catalog.lock().is_held(id)
    }

    /// Removes those of these jobs that are held. A later job may have the id of one that has ended meanwhile. Blocks.
    pub(crate) fn finish_held(&self, ids: &[u128]) -> Vec<u128> {
        let mut log = self.shared.log.lock();
        let held: Vec<_> = ids.iter().copied().filter(|id| self.is_held(*id)).collect();
        log.finish(&held);
        drop(log);
        self.shared.sync_soon();
        held
    }

    /// Returns the unfinished job that has this id or, failing that, this unique key. Waits until that job is fsynced,
    /// because its write may fail.
    pub(crate) async fn find(
        &self,
        id: u128,
        unique: Option<&str>,
    ) -> Result<Option<u128>, StoreError> {
        loop {
            let found = self.shared.catalog.lock().find(id, unique);
            if found.is_none_or(|job| self.state(job).is_some()) {
                return Ok(found);
            }
            self.sync().await?;
        }
    }

    /// Waits until all earlier changes are fsynced.
    pub(crate) async fn sync(&self) -> Result<(), StoreError> {
        self.shared.request_sync()?.await.unwrap_or_else(|_| Err(self.shared.closed()))
    }
}
