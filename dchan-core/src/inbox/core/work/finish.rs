//! Tracks whether a worker has finished its jobs, which a graceful shutdown waits for.

use crate::inbox::core::Core;

impl Core {
    /// Records that another job is shutting the node down and waiting for that. The node must not wait for this job in
    /// turn, or both would deadlock.
    pub(crate) fn stop_within_job(&mut self) {
        self.stopping_jobs += 1;
    }

    /// Whether all jobs are settled but those that [wait for the node to stop](Self::stop_within_job).
    pub(crate) fn has_finished_jobs(&self) -> bool {
        self.jobs_in_hand() <= self.stopping_jobs
    }

    /// Whether all jobs are [finished](Self::has_finished_jobs), and no sending node must still confirm an outcome. One
    /// that is lost need not.
    pub(crate) fn is_work_over(&self) -> bool {
        self.has_finished_jobs() && self.lanes.values().all(|lane| lane.work.is_confirmed())
    }
}
