//! What a store can tell without its disk.

use dchan_core::Durations;

use super::{
    StoreError,
    index::{Index, Job, Status},
};

/// The state of a store in memory. Its lock is never held during disk work, so async code may take it.
///
/// Whoever changes a job locks the [`Log`](super::log::Log) first. The holder of that lock can therefore rely on what it
/// has read here, except that a delay or a hold may end at any time.
#[derive(Default)]
pub(super) struct Catalog {
    pub(super) index: Index,
    pub(super) next_number: u64,
    /// The jobs with lower numbers are [held](super::hold).
    pub(super) held_below: u64,
    /// The error that prevents the log from accepting more jobs.
    pub(super) failure: Option<StoreError>,
    /// The first damage that was found after the store was opened.
    pub(super) damage: Option<StoreError>,
    pub(super) statistics: Statistics,
}

/// What has happened since the store was opened.
#[derive(Default)]
pub(super) struct Statistics {
    /// How long the jobs were ready before their attempts began.
    pub(super) waits: Durations,
    /// The number of times that a job failed permanently.
    pub(super) failed: u64,
}

impl Catalog {
    /// Returns the oldest waiting job that is not held.
    pub(super) fn next_waiting(&self) -> Option<Job> {
        self.index.after(Status::Waiting, self.last_held()).next().copied()
    }

    /// Returns whether a job is in one of these states, and not held.
    pub(super) fn is_in(&self, id: u128, states: &[Status]) -> bool {
        self.index.get(id).is_some_and(|job| states.contains(&job.status)) && !self.is_held(id)
    }

    /// Returns whether a job is delayed and has had no attempt.
    pub(super) fn is_in_initial_delay(&self, id: u128) -> bool {
        let job = self.index.get(id);
        job.is_some_and(|job| job.status == Status::Delayed && job.attempts == 0)
    }

    pub(super) fn is_held(&self, id: u128) -> bool {
        self.index.get(id).is_some_and(|job| job.number < self.held_below)
    }

    /// Returns the highest number that is held.
    pub(super) fn last_held(&self) -> Option<u64> {
        self.held_below.checked_sub(1)
    }

    /// Returns the job that has this id or, failing that, this unique key.
    pub(super) fn find(&self, id: u128, unique: Option<&str>) -> Option<u128> {
        self.index.get(id).map(|_| id).or_else(|| self.index.holder(unique?))
    }
}
