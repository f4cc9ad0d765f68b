//! The services of a node for durable queues. Other crates reach them through [`internal`](crate::internal).

mod fence;
mod find;
mod forwards;
#[cfg(test)]
mod recorded_tests;
mod sender;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;

pub use self::{
    fence::{BegunJob, FencedOutcome},
    find::JobState,
    sender::{EncodedJob, LentJob, Loan, QueueSender, QueuedJob},
};
use super::Node;
use crate::{
    Addr, Held, JobCounts, Namespace, NodeId, OutboxMetrics, QueueActivity, ReplicaMetrics,
    channel::OpenError, router::Choice,
};

/// A node, as a durable queue uses it: to send jobs, to find them again after a restart, and to publish metrics.
#[derive(Clone, Copy, Debug)]
pub struct QueueHost<'a>(pub &'a Node);

/// The sources of the metrics for a node's queues.
#[derive(Default)]
pub(super) struct QueueMetricSources {
    /// One callback per queue, which counts its jobs on demand.
    job_counts: Sources<JobCounts>,
    activity: Sources<QueueActivity>,
    /// The description of the fault of each queue that has one.
    faults: Mutex<BTreeMap<Namespace, String>>,
    /// The callback for this node's replica of the replicated queues.
    replica: OnceLock<Source<ReplicaMetrics>>,
    /// The metrics of each outbox by its name, which its relays own.
    outboxes: Mutex<BTreeMap<String, Weak<Mutex<OutboxMetrics>>>>,
}

/// For each queue, a function that reads some of its metrics, and returns `None` if the queue is closed.
type Sources<T> = Mutex<BTreeMap<Namespace, Source<T>>>;
type Source<T> = Box<dyn Fn() -> Option<T> + Send + Sync>;

impl QueueHost<'_> {
    /// Opens the sender that dispatches the jobs of a queue to the workers of the channel `name`. Open only one per
    /// name.
    ///
    /// The queue takes back every job that no worker holds. A job that a worker returns or loses is not redelivered
    /// until the queue [lends](QueueSender::lend) it again.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the sender cannot be opened.
    pub fn lender(self, name: &str) -> Result<QueueSender, OpenError> {
        QueueSender::open(self.0, name, Choice::for_lender())
    }

    /// Like [`lender`](Self::lender), for one term of the leader of replicated queues, which [fences its
    /// jobs](QueueSender::lend_fenced). Each of these senders is independent of all others of the same name.
    ///
    /// Once the sender is dropped, it sends nothing more. Workers go on with the jobs that they have begun, remember
    /// their outcomes, and begin no others. If the node stops, the jobs that workers may have end as `Unknown`, never
    /// as `Lost`.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the sender cannot be opened.
    pub fn fenced_lender(self, name: &str) -> Result<QueueSender, OpenError> {
        let number = self.0.inner().next_fenced_lender.fetch_add(1, Relaxed);
        QueueSender::open(self.0, name, Choice::for_fenced_lender(number))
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
        self.0.inner().queue_metrics.job_counts.lock().insert(queue, Box::new(count));
    }

    /// Like [`count_jobs`](Self::count_jobs), for the [activity](crate::Metrics::queue_activity) of a queue.
    pub fn report_activity(
        self,
        queue: Namespace,
        read: impl Fn() -> Option<QueueActivity> + Send + Sync + 'static,
    ) {
        self.0.inner().queue_metrics.activity.lock().insert(queue, Box::new(read));
    }

    /// Sets the source of the node's [metrics of replicated queues](crate::Metrics::replica). Only the first call has
    /// an effect.
    pub fn report_replica(self, read: impl Fn() -> Option<ReplicaMetrics> + Send + Sync + 'static) {
        self.0.inner().queue_metrics.replica.get_or_init(|| Box::new(read));
    }

    /// Returns the [metrics of an outbox](crate::Metrics::outboxes), which the node reports until they are dropped. Relays
    /// of the same table share them.
    pub fn outbox_metrics(self, name: &str) -> Arc<Mutex<OutboxMetrics>> {
        let mut outboxes = self.0.inner().queue_metrics.outboxes.lock();
        outboxes.retain(|_, metrics| metrics.strong_count() > 0);
        if let Some(shared) = outboxes.get(name).and_then(Weak::upgrade) {
            return shared;
        }

        let metrics = OutboxMetrics { name: name.into(), ..OutboxMetrics::default() };
        let metrics = Arc::new(Mutex::new(metrics));
        outboxes.insert(name.into(), Arc::downgrade(&metrics));
        metrics
    }

    /// Applies the node's [rate limit](crate::LogLimit::pass) to a warning. The node logs how many it has suppressed.
    pub fn may_log(self, kind: &'static str) -> Option<Held> {
        self.0.inner().shared.log.pass(kind)
    }

    /// Returns the address of another node, which is still known for a while after it has left the view.
    pub fn last_addr(self, node: NodeId) -> Option<Addr> {
        self.0.inner().peers.known(node)?.metrics().addr
    }

    /// Sets or clears the [fault](crate::Metrics::queue_faults) of a queue. Returns whether the fault changed.
    pub fn set_fault(self, queue: &Namespace, fault: Option<String>) -> bool {
        let mut faults = self.0.inner().queue_metrics.faults.lock();
        match fault {
            Some(fault) => {
                let previous = faults.insert(queue.clone(), fault.clone());
                previous != Some(fault)
            }
            None => faults.remove(queue).is_some(),
        }
    }
}

impl QueueMetricSources {
    pub(super) fn job_counts(&self) -> BTreeMap<Namespace, JobCounts> {
        read_all(&self.job_counts)
    }

    pub(super) fn activity(&self) -> BTreeMap<Namespace, QueueActivity> {
        read_all(&self.activity)
    }

    pub(super) fn replica(&self) -> Option<ReplicaMetrics> {
        let read = self.replica.get()?;
        read()
    }

    pub(super) fn outboxes(&self) -> Vec<OutboxMetrics> {
        let outboxes = self.outboxes.lock();
        let running = outboxes.values().filter_map(Weak::upgrade);
        running.map(|metrics| metrics.lock().clone()).collect()
    }

    pub(super) fn faults(&self) -> BTreeMap<Namespace, String> {
        self.faults.lock().clone()
    }
}

/// Reads the metrics of all queues that are still open.
fn read_all<T>(sources: &Sources<T>) -> BTreeMap<Namespace, T> {
    let mut by_queue = BTreeMap::new();
    for (queue, read) in sources.lock().iter() {
        if let Some(metrics) = read() {
            by_queue.insert(queue.clone(), metrics);
        }
    }
    by_queue
}
