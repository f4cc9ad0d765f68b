//! The services of a node for durable queues. Other crates reach them through [`internal`](crate::internal).

mod fence;
mod processes;
mod sender;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;

pub use self::{
    fence::{BegunJob, FencedOutcome, JobState},
    sender::{EncodedJob, LentJob, Loan, QueueSender},
};
use super::Node;
use crate::{
    Addr, Held, NodeId, OutboxMetrics, ReplicaMetrics, channel::OpenError, router::Choice,
};

/// A node, as a durable queue uses it: to send jobs, to find them again after a failover, and to publish metrics.
#[derive(Clone, Copy, Debug)]
pub struct QueueHost<'a>(pub &'a Node);

/// The sources of the metrics for a node's queues.
#[derive(Default)]
pub(super) struct QueueMetricSources {
    /// The callback for this node's replica of the replicated queues.
    replica: OnceLock<Box<dyn Fn() -> Option<ReplicaMetrics> + Send + Sync>>,
    /// The metrics of each outbox by its name, which its relays own.
    outboxes: Mutex<BTreeMap<String, Weak<Mutex<OutboxMetrics>>>>,
}

impl QueueHost<'_> {
    /// Opens the sender that dispatches the jobs of a queue to the workers of the channel `name`, for one term of the
    /// leader. Each of these senders is independent of all others of the same name.
    ///
    /// The queue takes back every job that no worker holds. A job that a worker returns or loses is not redelivered
    /// until the queue [lends](QueueSender::lend_fenced) it again.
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
        QueueSender::open(self.0, name, Choice::for_queue(number))
    }

    /// Returns the maximum size of a job that this node can send, in bytes.
    pub fn max_message(self) -> u64 {
        self.0.inner().shared.config.limits.message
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
}

impl QueueMetricSources {
    pub(super) fn replica(&self) -> Option<ReplicaMetrics> {
        let read = self.replica.get()?;
        read()
    }

    pub(super) fn outboxes(&self) -> Vec<OutboxMetrics> {
        let outboxes = self.outboxes.lock();
        let running = outboxes.values().filter_map(Weak::upgrade);
        running.map(|metrics| metrics.lock().clone()).collect()
    }
}
