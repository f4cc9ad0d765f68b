//! The metrics of queues, workers and servers.

use std::time::Duration;

use serde::Serialize;

use super::Durations;
use crate::{Namespace, ReceiverId};

/// The activity of a queue on this node's disk. Its counters start at 0 when the node opens the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueActivity {
    /// How long the oldest waiting job has been ready for a worker, or zero if no job is waiting. The delay of a job
    /// and the backoff before a retry are not included.
    pub oldest_waiting: Duration,
    /// Whether the queue is paused.
    pub paused: bool,
    /// The number of jobs that were added. Duplicates are not counted.
    pub pushed: u64,
    /// The number of pushes that the queue could not store, for example because its disk was full.
    pub pushes_failed: u64,
    /// The number of completed jobs.
    pub done: u64,
    /// The number of times that a job failed permanently.
    pub failed: u64,
    /// The number of attempts that failed, were refused or lost their worker.
    pub attempts_failed: u64,
    /// For each attempt, the time from when the job was ready until the attempt began.
    pub waits: Durations,
    /// For each attempt whose worker reported success or failure, the time from its beginning until that report.
    pub runs: Durations,
}

/// The metrics of one worker on this node. Its counters start at 0 when it is opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WorkerMetrics {
    /// The worker's id in the membership view.
    pub id: ReceiverId,
    /// The name of the channel or queue.
    pub namespace: Namespace,
    /// The maximum number of jobs that the worker holds at once.
    pub slots: u64,
    /// The number of jobs that the application is processing.
    pub running: u64,
    /// The number of completed jobs.
    pub done: u64,
    /// The number of failed attempts.
    pub attempts_failed: u64,
    /// How long the application took for each completed or failed attempt. `None` for a worker with more than 64
    /// slots, which does not time its jobs.
    pub runs: Option<Durations>,
}

/// The metrics of one server on this node. Its counters start at 0 when it is opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ServerMetrics {
    /// The server's id in the membership view.
    pub id: ReceiverId,
    /// The name of the service.
    pub service: String,
    /// The maximum number of concurrent calls.
    pub slots: u64,
    /// The number of calls in progress.
    pub running: u64,
    /// The number of calls that got no reply, because the handler panicked or was too slow for its caller.
    pub failed: u64,
    /// How long the handler took for each answered call.
    pub answered: Durations,
}
