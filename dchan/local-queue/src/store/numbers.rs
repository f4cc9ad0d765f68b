//! Sequence numbers and stamps, which distinguish jobs that reuse an id.

use dchan_core::internal::suspend;

use super::{JobInfo, Store};

impl Store {
    /// Returns the sequence number of the next job. All jobs that were ever stored here have lower
    /// numbers.
    pub(crate) fn next_number(&self) -> u64 {
        self.shared.catalog.lock().next_number
    }

    /// Returns the sequence number of an unfinished job.
    pub(crate) fn number(&self, id: u128) -> Option<u64> {
        self.shared.catalog.lock().index.get(id).map(|job| job.number)
    }

    /// Returns the metadata of an unfinished job, without reading from disk.
    pub(crate) fn info(&self, id: u128) -> Option<JobInfo> {
        let (state, catalog) = (self.state(id)?, self.shared.catalog.lock());
        Some(JobInfo::new(state, catalog.index.get(id)?, catalog.index.details(id), suspend::now()))
    }

    /// Returns a number that distinguishes an unfinished job from other jobs with the same id,
    /// including jobs in an earlier store of this queue.
    pub(crate) fn stamp(&self, id: u128) -> Option<u64> {
        let catalog = self.shared.catalog.lock();
        catalog.index.get(id).map(|job| job.number ^ (u64::from(job.pushed_at) << 32))
    }
}
