//! The metrics of queues, workers and servers.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use super::{Durations, JobCounts};
use crate::{Namespace, ReceiverId};

/// The activity of a queue. Its counters start at 0 when the leader is elected.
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
    /// The number of pushes that the queue could not store, for example because it or its disk was full.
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
    /// The number of jobs that were cancelled, discarded or replaced.
    pub cancelled: u64,
    /// The number of times that a job had to run again, by the cause: `failed`, `interrupted`, `worker_stopped`,
    /// `worker_lost` or `failover`. A cause that has not occurred is left out.
    pub reruns: BTreeMap<&'static str, u64>,
    /// The number of jobs that have expired before they began.
    pub expired: u64,
    /// The number of ticks of schedules that have added a job.
    pub ticks: u64,
    /// The number of ticks that were skipped, because the job of the previous one was not over or the queue was full.
    pub ticks_skipped: u64,
    /// The number of waiting jobs, if a limit of the queue is all that keeps them from beginning. Otherwise 0.
    pub held_back: u64,
    /// Like `oldest_waiting`, for the priorities high, normal and low.
    pub oldest_by_priority: [Duration; 3],
    /// The memory that the queue takes on each founder, in bytes.
    pub memory: u64,
    /// The size of its jobs on the disk of each founder, in bytes.
    pub disk: u64,
    /// The number of unfinished jobs at which it refuses pushes, if it has such a bound.
    pub at_most: Option<u64>,
    /// The number of its subscriptions.
    pub subscriptions: usize,
    /// The number of events that its present subscriptions have missed. A change of the leader does not reset it.
    pub missed_events: u64,
}

/// The metrics of a node that has a copy of the replicated queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaMetrics {
    /// Whether the node knows a leader of the replicated queues, which can be the node itself.
    pub has_leader: bool,
    /// Why the node's copy does not take part, and the remedy.
    pub fault: Option<String>,
    /// How long the writes to the node's log took, including their fsyncs.
    pub writes: Durations,
    /// What is slow about the node's disk, if it has been slow for some seconds.
    pub slow_disk: Option<String>,
    /// What only the leader reports, so that sums over all nodes count each job once. `None` on other nodes.
    pub leader: Option<QueueLeaderMetrics>,
}

/// The metrics of the leader of the replicated queues. Its counters start at 0 when it is elected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueLeaderMetrics {
    /// The number of founders whose copy is up to date and votes, including the leader.
    pub in_step: usize,
    /// The number of founders whose copy is catching up, or has no vote yet.
    pub catching_up: usize,
    /// The number of founders that do not answer, or cannot keep a copy.
    pub missing: usize,
    /// Whether any pushes are refused, because the disks of the founders are too full.
    pub full: bool,
    /// The memory that all queues take on each founder, in bytes.
    pub memory: u64,
    /// The memory that they may take, in bytes. `None` if no founder has a limit.
    pub memory_capacity: Option<u64>,
    /// The size of all jobs on the disk of each founder, in bytes.
    pub disk: u64,
    /// The size that a majority of the disks has room for, in bytes. `None` if the system does not tell.
    pub disk_capacity: Option<u64>,
    /// The job counts of every replicated queue.
    pub queues: BTreeMap<Namespace, JobCounts>,
    /// The throughput and the latencies of every replicated queue.
    pub queue_activity: BTreeMap<Namespace, QueueActivity>,
    /// The number of accepted publishes to each topic. Up to 200 topics are named, and the others are summed under `*`.
    /// A topic that has been unused for an hour may give its place to another.
    pub publishes: BTreeMap<String, u64>,
    /// How many of `publishes` had no subscriber.
    pub unrouted_publishes: BTreeMap<String, u64>,
    /// The number of batches that have not ended.
    pub unfinished_batches: usize,
    /// The number of batches that have ended, and are still remembered.
    pub ended_batches: usize,
    /// The longest time for which a batch has now been open without unfinished members, or zero if there is none.
    pub oldest_idle_batch: Duration,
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
    /// How long the application took for each completed or failed attempt. A worker with more than 64 slots times at most
    /// one in 17 jobs.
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
