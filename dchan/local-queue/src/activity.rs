//! The metrics of a queue's throughput and latency.

use dchan_core::{Durations, QueueActivity};

use crate::home::Home;

/// The counters of a queue that neither its store nor its report for the overview has.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) pushes_failed: u64,
    pub(crate) attempts_failed: u64,
    pub(crate) runs: Durations,
}

impl Home {
    /// Returns the queue's part of the node's metrics.
    pub(crate) fn activity(&self) -> QueueActivity {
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
