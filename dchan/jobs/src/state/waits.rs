//! Finds the longest wait of any waiting job, without an entry for each job.
//!
//! The order of the pushes does not tell, because a job becomes ready again after a delay or a failed attempt.

use std::collections::{BTreeMap, btree_map::Entry};

use super::QueueNumber;
use crate::{Priority, entry::Millis};

/// The jobs that have become ready within this time share an entry.
const PERIOD: Millis = 1000;

/// The cohorts by queue, priority and number of their period. They are derived from the jobs, and no part of the format.
#[derive(Default)]
pub(super) struct Waits(BTreeMap<(QueueNumber, Priority, Millis), Cohort>);

/// The waiting jobs that have become ready in one period.
struct Cohort {
    jobs: usize,
    /// When the first of these jobs became ready, even if that job has left since.
    since: Millis,
}

impl Waits {
    pub(super) fn insert(&mut self, queue: QueueNumber, priority: Priority, since: Millis) {
        let key = (queue, priority, since / PERIOD);
        let cohort = self.0.entry(key).or_insert(Cohort { jobs: 0, since });
        cohort.jobs += 1;
        cohort.since = cohort.since.min(since);
    }

    pub(super) fn remove(&mut self, queue: QueueNumber, priority: Priority, since: Millis) {
        if let Entry::Occupied(mut cohort) = self.0.entry((queue, priority, since / PERIOD)) {
            cohort.get_mut().jobs -= 1;
            if cohort.get().jobs == 0 {
                cohort.remove();
            }
        }
    }

    /// Returns since when the oldest cohort waits.
    pub(super) fn first(&self, queue: QueueNumber, priority: Priority) -> Option<Millis> {
        let mut cohorts = self.0.range((queue, priority, 0)..=(queue, priority, Millis::MAX));
        cohorts.next().map(|(_, cohort)| cohort.since)
    }
}
