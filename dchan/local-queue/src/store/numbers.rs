//! Sequence numbers and stamps, which distinguish jobs that reuse an id.

use tokio::time::Instant;

use super::{JobInfo, Store};

impl Store {
    /// Returns the sequence number of the next job. All jobs that were ever stored here have lower
    /// numbers.
    pub(crate) fn next_number(&self) -> u64 {
        self.shared.log.lock().next_number
    }

    /// Returns the sequence number of an unfinished job.
    pub(crate) fn number(&self, id: u128) -> Option<u64> {
        self.shared.log.lock().index.get(id).map(|job| job.number)
    }

    /// Returns the metadata of an unfinished job, without reading from disk.
    pub(crate) fn info(&self, id: u128) -> Option<JobInfo> {
        let (state, log) = (self.state(id)?, self.shared.log.lock());
        Some(JobInfo::new(state, log.index.get(id)?, log.index.details(id), Instant::now()))
    }

    /// Returns a number that distinguishes an unfinished job from other jobs with the same id,
    /// including jobs in an earlier store of this queue.
    pub(crate) fn stamp(&self, id: u128) -> Option<u64> {
        let log = self.shared.log.lock();
        log.index.get(id).map(|job| job.number ^ (u64::from(job.pushed_at) << 32))
    }
}
