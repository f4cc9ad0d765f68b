//! What tells jobs with the same id apart.

use tokio::time::Instant;

use super::{JobInfo, Store};

impl Store {
    /// The number of the next job. All jobs that were ever stored here have lower ones.
    pub(crate) fn next_number(&self) -> u64 {
        self.shared.log.lock().next_number
    }

    /// The number of an unfinished job.
    pub(crate) fn number(&self, id: u128) -> Option<u64> {
        self.shared.log.lock().index.get(id).map(|job| job.number)
    }

    /// What is known of an unfinished job without reading it.
    pub(crate) fn info(&self, id: u128) -> Option<JobInfo> {
        let (state, log) = (self.state(id)?, self.shared.log.lock());
        Some(JobInfo::new(state, log.index.get(id)?, log.index.details(id), Instant::now()))
    }

    /// A number that tells an unfinished job from others with its id, also from those of an earlier store of its queue.
    pub(crate) fn stamp(&self, id: u128) -> Option<u64> {
        let log = self.shared.log.lock();
        log.index.get(id).map(|job| job.number ^ (u64::from(job.pushed_at) << 32))
    }
}
