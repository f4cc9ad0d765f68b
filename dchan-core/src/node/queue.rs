//! The services of a node for durable queues. Other crates reach them through [`internal::queue`](crate::internal::queue).

mod find;
mod forwards;
#[cfg(test)]
mod recorded_tests;
mod sender;

use std::collections::BTreeMap;

use parking_lot::Mutex;

pub use self::{
    find::JobState,
    sender::{LentJob, QueueSender, QueuedJob},
};
use super::Node;
use crate::{JobCounts, Namespace, channel::OpenError, router::Choice};

/// A node, as a durable queue uses it: to send jobs, to find them again after a restart, and to publish metrics.
#[derive(Clone, Copy, Debug)]
pub struct QueueHost<'a>(pub &'a Node);

/// The sources of the metrics for a node's queues.
#[derive(Default)]
pub(super) struct JobCounters {
    /// One callback per queue, which counts its jobs on demand.
    counters: Mutex<BTreeMap<Namespace, JobCounter>>,
    faults: Mutex<BTreeMap<Namespace, String>>,
}

/// Counts the jobs of a queue. Returns `None` if the queue is closed.
type JobCounter = Box<dyn Fn() -> Option<JobCounts> + Send + Sync>;

impl QueueHost<'_> {
    /// Opens the sender that dispatches the jobs of a queue to the workers of the channel `name`. Open only one per name.
    ///
    /// The queue takes back every job that no worker holds. A job that a worker returns or loses is not redelivered until
    /// the queue [lends](QueueSender::lend) it again.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the sender cannot be opened.
    pub fn lender(self, name: &str) -> Result<QueueSender, OpenError> {
        QueueSender::open(self.0, name, Choice::for_lender())
    }

    /// Returns the maximum size of a job that this node can send, in bytes.
    pub fn max_message(self) -> u64 {
        self.0.inner().shared.config.limits.message
    }

    /// Adds the job counts of a queue to the node's [metrics](Node::metrics).
    ///
    /// `count` is called each time the metrics are collected, and must return `None` once the queue is closed.
    pub fn count_jobs(
        self,
        queue: Namespace,
        count: impl Fn() -> Option<JobCounts> + Send + Sync + 'static,
    ) {
        self.0.inner().job_counts.counters.lock().insert(queue, Box::new(count));
    }

    /// Sets or clears the [fault](crate::Metrics::queue_faults) of a queue. Returns whether the fault changed.
    pub fn set_fault(self, queue: &Namespace, fault: Option<String>) -> bool {
        let mut faults = self.0.inner().job_counts.faults.lock();
        match fault {
            Some(fault) => faults.insert(queue.clone(), fault.clone()) != Some(fault),
            None => faults.remove(queue).is_some(),
        }
    }
}

impl JobCounters {
    pub(super) fn read(&self) -> BTreeMap<Namespace, JobCounts> {
        let counters = self.counters.lock();
        counters.iter().filter_map(|(queue, count)| Some((queue.clone(), count()?))).collect()
    }

    pub(super) fn faults(&self) -> BTreeMap<Namespace, String> {
        self.faults.lock().clone()
    }
}
