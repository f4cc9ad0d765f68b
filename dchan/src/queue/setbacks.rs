//! The jobs that have come back to their queue without an outcome.

use std::{collections::HashMap, time::Duration};

use dchan_core::{JobId, LentJob};

/// The first pause before a job is offered again that workers could not read, and the longest. The new version of a worker may
/// be on its way, or only busy.
const UNREADABLE_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// What a queue remembers of jobs whose worker was lost, or could not read them. It has only jobs that are in the queue.
#[derive(Default)]
pub(super) struct Setbacks {
    /// Their workers may still report them as done. Each has its stamp, as a later job may get its id.
    lost: HashMap<JobId, (Option<u64>, LentJob)>,
    /// How often in a row no worker could read them.
    unreadable: HashMap<JobId, u32>,
}

impl Setbacks {
    /// Records that the worker of a job is lost.
    pub(super) fn on_lost(&mut self, id: JobId, stamp: Option<u64>, lent: LentJob) {
        self.unreadable.remove(&id);
        self.lost.insert(id, (stamp, lent));
    }

    /// Removes what was lent to a lost worker, and returns it if it is the job with this stamp.
    pub(super) fn take_lost(&mut self, id: JobId, stamp: Option<u64>) -> Option<LentJob> {
        self.lost.remove(&id).filter(|(lent, _)| *lent == stamp).map(|(_, lent)| lent)
    }

    /// Records that no worker could read a job. Returns how long it waits: exponential backoff with jitter.
    pub(super) fn on_unreadable(&mut self, id: JobId) -> Duration {
        let times = self.unreadable.entry(id).or_default();
        let (first, longest) = UNREADABLE_PAUSES;
        let pause = first.saturating_mul(1 << (*times).min(30)).min(longest);
        *times = times.saturating_add(1);
        pause.mul_f64(1.0 - fastrand::f64() / 4.0)
    }

    /// How many jobs no worker could read at their last attempt.
    pub(super) fn unreadable(&self) -> usize {
        self.unreadable.len()
    }

    /// Forgets jobs that have an outcome, or have left the queue.
    pub(super) fn forget(&mut self, jobs: &[u128]) {
        if self.lost.is_empty() && self.unreadable.is_empty() {
            return;
        }
        for id in jobs.iter().copied().map(JobId) {
            self.lost.remove(&id);
            self.unreadable.remove(&id);
        }
    }
}
