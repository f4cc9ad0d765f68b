//! The metrics of a queue's throughput and latency.

use dchan_core::{Durations, QueueActivity};

use super::home::Home;

/// The counters of a queue that neither its store nor its report for the overview has.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) pushes_failed: u64,
    pub(super) attempts_failed: u64,
    pub(super) runs: Durations,
}

impl Home {
    /// Returns the queue's part of the node's metrics.
    pub(super) fn activity(&self) -> QueueActivity {
        let (mut activity, seen) = (self.store.activity(), self.see(false));
        (activity.pushed, activity.done) = (seen.pushed, seen.done);
        activity.paused = self.is_paused();
        let counters = self.counters.lock();
        activity.pushes_failed = counters.pushes_failed;
        activity.attempts_failed = counters.attempts_failed;
        activity.runs = counters.runs.clone();
        activity
    }
}
