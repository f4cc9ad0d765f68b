//! The status report that a node sends when another node queries it. These types are part of the wire format.

use std::time::UNIX_EPOCH;

use dchan_core::{Expiries, JobCounts, JobId, NodeId, OutboxMetrics, internal::environment};
use serde::{Deserialize, Serialize};

use crate::{
    command::CommandReport, copies::CopyRow, dispatch::Dispatch, job_cause::JobCause,
    moves::MoveReport,
};

/// The status of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub version: String,
    /// In seconds.
    pub uptime: f64,
    /// Whether a membership leader with a quorum answers the node.
    pub has_leader: bool,
    /// A problem of the node that an operator must solve.
    pub fault: Option<String>,
    pub links: Vec<LinkReport>,
    pub senders: Vec<SendersReport>,
    pub receivers: Vec<ReceiverReport>,
    pub workers: Vec<WorkerReport>,
    pub servers: Vec<ServerReport>,
    /// Empty unless the node leads the queues.
    pub queues: Vec<QueueReport>,
    /// Some of the local queues that are still in the data directory.
    pub moves: Vec<MoveReport>,
    /// The number of further local queues that still have jobs.
    pub unlisted_moves: usize,
    pub stalls: Vec<StallReport>,
    /// The relays that have recently slowed down the node's broadcasts: the channel, and the relay's address.
    pub slow_relays: Vec<(String, String)>,
    pub losses: Vec<LossReport>,
    /// The node's wall clock, in seconds since 1970. `None` if it shows an earlier time.
    pub wall_clock: Option<f64>,
    /// The node's settings name it as a founder, but the cluster has fewer founders, and the node is not one of them.
    pub lacks_vote: bool,
    /// The processes that run on a copy of another node's data directory. These are no copies of replicated queues.
    pub copies: Vec<CopyReport>,
    /// `None` if the node cannot keep replicated queues.
    pub replica: Option<ReplicaReport>,
    pub outboxes: Vec<OutboxMetrics>,
    /// The copies of the replicated queues that the node has set aside: the path, and the bytes if they are known.
    pub set_aside: Vec<(String, Option<u64>)>,
    /// The disk was too slow to list them, so `set_aside` is empty.
    pub is_set_aside_unknown: bool,
    /// The founders that are not in the view, each with the seconds since this node has noticed that.
    pub founders_down: Vec<(NodeId, f64)>,
    /// `None` if the node has no certificates.
    pub certificates: Option<Expiries>,
    /// The number of channels that `senders` or `receivers` sums under the name `*`, whichever is higher.
    pub summed_channels: usize,
    /// The command of `dchan work` or `dchan serve`, while it gets no jobs or calls.
    pub command: Option<CommandReport>,
}

/// A node's part in the replicated queues.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub has_copy: bool,
    /// Why the node's copy does not take part in the replication.
    pub fault: Option<String>,
    /// The fault is that this founder has not been sent a copy. Only a leader can know why.
    pub awaits_replica: bool,
    /// What is slow about the node's disk.
    pub slow_disk: Option<String>,
    /// The path of a copy that the node has set aside, because the other founders have lost some of its changes.
    pub diverged: Option<String>,
    /// Set if the node leads, and a majority follows it.
    pub leader: Option<LeaderReport>,
    /// Which copies the node waits for, if it is elected and no majority follows it.
    pub lack_of_majority: Option<String>,
    /// The queues that the node leads without a majority. It does not report their jobs, which may be out of date.
    pub unreported_queues: Vec<String>,
}

/// What only the leader of the replicated queues knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LeaderReport {
    pub copies: Vec<CopyRow>,
    /// The founders that run, but whose copies have been neither in step nor making progress for 20 s.
    pub stalled: Vec<String>,
    /// Why pushes are refused.
    pub lack_of_room: Option<String>,
    pub singletons: Vec<crate::SingletonRow>,
    /// Set if the queues take more than half of the memory that they may.
    pub memory: Option<ShortageReport>,
    /// Set if the queues take more than half of the disk space that they may.
    pub disk: Option<ShortageReport>,
    pub topics: Vec<crate::TopicRow>,
    /// Some of the batches that have not ended.
    pub batches: Vec<crate::BatchRow>,
    /// The number of all batches that have not ended.
    pub batch_count: usize,
    /// A topic that has refused an event, and by how many queues it exceeds the limit on subscribers.
    pub crowded_topic: Option<(String, usize)>,
}

/// The founders' memory or disks, when they get short.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShortageReport {
    /// Whether some pushes are refused already.
    pub is_refusing: bool,
    /// How much is used, and by which queues, in words.
    pub usage: String,
    /// Whether the room is taken by jobs, which workers can finish.
    pub workers_help: bool,
    /// What an operator can do about it. If workers help, this is the rest of a sentence, with the alternatives to them.
    pub remedy: String,
    /// The names of the queues that take the most, the largest first.
    pub queues: Vec<String>,
}

impl ShortageReport {
    /// Returns the remedy as sentences. `instead_of_workers` begins them if the jobs of the largest queue need something
    /// else than workers.
    pub fn advice(&self, instead_of_workers: Option<&str>) -> String {
        if !self.workers_help {
            return self.remedy.clone();
        }

        let first = instead_of_workers.unwrap_or("Run workers for the largest queue");
        format!("{first}, {}", self.remedy)
    }
}

/// A process that the node refuses, because a node of the view has the same identity.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopyReport {
    /// The address of the refused process.
    pub addr: String,
    /// The address of the node in the view.
    pub of: String,
}

/// A node that was removed from the view because it fell silent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LossReport {
    pub node: NodeId,
    pub addr: String,
    /// The time since its removal, in seconds.
    pub age: f64,
    /// The node's name. Empty if it had none.
    pub name: String,
    /// Some of the channels and queues that it received from.
    pub channels: Vec<String>,
}

/// A receiver that holds up broadcasts of the node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StallReport {
    pub channel: String,
    /// The address of the receiver's node.
    pub node: String,
    /// For how long the receiver has taken no message, in seconds.
    pub time: f64,
}

/// The connection to another node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LinkReport {
    pub node: NodeId,
    pub is_up: bool,
    /// For how long nothing has come from that node, in seconds.
    pub silent: Option<f64>,
    /// The smoothed round-trip time, in milliseconds.
    pub round_trip: Option<f64>,
    /// How often the connection was cut in the last hour.
    pub cuts: u64,
    /// Whether the reporting node is trying to reach the silent peer.
    pub is_awaited: bool,
    /// A direct connection has broken, and another node relays the new one.
    pub is_detoured: bool,
    /// Many recent round trips took far longer than the fastest one, as they do on a network that keeps failing
    /// briefly.
    pub has_jitter: bool,
}

/// All senders of a channel, or all clients of a service, on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SendersReport {
    pub name: String,
    pub is_service: bool,
    /// The messages that are accepted for sending, per second.
    pub accepted: f64,
    /// The messages that receivers take, per second.
    pub taken: f64,
    /// Messages that are accepted and not settled, and sends that wait.
    pub open: u64,
    /// `open` at the end of each minute of the last hour.
    pub past: Vec<u64>,
    /// How many messages were given up in the last hour.
    pub failed: u64,
}

/// A plain receiver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReceiverReport {
    pub channel: String,
    /// The messages that the receiver has taken in the last minute.
    pub taken: f64,
}

/// One worker of a channel or queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WorkerReport {
    pub channel: String,
    /// The number of slots, which is the concurrency limit.
    pub places: u64,
    pub running: u64,
    /// The longest-running job, and for how many seconds it has been running.
    pub oldest: Option<(JobId, f64)>,
    /// The jobs that were completed in the last minute.
    pub done: f64,
    /// The attempts that failed in the last minute.
    pub failed: f64,
    /// The failed attempts since the last completed job.
    pub failed_in_row: u64,
    pub last_failure: String,
    /// Why a recent job could not be decoded as the worker's type.
    pub unreadable: Option<String>,
    /// The worker's last failed attempts, oldest first.
    pub failures: Vec<FailureReport>,
}

/// An attempt that has failed at a worker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FailureReport {
    pub job: Option<JobId>,
    /// `None` if the worker has completed a job since.
    pub reason: Option<String>,
    /// The worker has refused or postponed the job.
    pub is_deliberate: bool,
}

/// One server of a service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerReport {
    pub service: String,
    /// Whether its calls are streams, whose latency is their whole duration.
    pub serves_streams: bool,
    /// The number of slots, which is the concurrency limit.
    pub places: u64,
    pub running: u64,
    /// The calls that are answered, per second.
    pub answered: f64,
    /// The calls that end without a reply, per second.
    pub failed: f64,
    /// The latencies of the last minute, as a histogram: each bucket's upper bound in microseconds, and its calls.
    pub times: Vec<(u64, u64)>,
    /// The time that 99 of 100 calls stayed below in each minute of the last hour, in microseconds.
    pub past: Vec<u64>,
}

/// A queue, as its leader sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueueReport {
    pub name: String,
    pub counts: JobCounts,
    pub is_paused: bool,
    /// The jobs that are pushed, per second.
    pub pushed: f64,
    /// The jobs that are completed, per second.
    pub done: f64,
    /// How many jobs waited at the end of each minute of the last hour.
    pub past: Vec<u64>,
    /// The age of the job that waits longest, in seconds.
    pub oldest: Option<f64>,
    /// Running jobs, each with the start of its payload.
    pub running: Vec<(JobId, String)>,
    /// The failed jobs by their reasons.
    pub failed: Vec<FailedReport>,
    /// The most frequent reason among the jobs that wait for a retry, and how many jobs have it.
    pub retried: Option<(String, usize)>,
    /// How many jobs no worker could read at their last attempt.
    pub unreadable: usize,
    pub dispatch: Dispatch,
    /// The jobs that were completed in each minute of the last hour.
    pub past_done: Vec<u64>,
    /// The same for the jobs that have failed permanently.
    pub past_failed: Vec<u64>,
    /// The last failure that `failed` counts, by the queue's own order of failures.
    pub failed_until: u64,
    /// The age of `failed` in seconds, or 0 if it is up to date. It is `f64::MAX` until the first count has ended.
    pub failed_age: f64,
    /// The same for `retried`.
    pub retried_age: f64,
    /// The average duration of an attempt, in seconds. `None` until this leader has seen one end.
    pub mean_runtime: Option<f64>,
    /// The seconds for which all running jobs have been running.
    pub shortest_runtime: Option<f64>,
    /// How many of `counts.running` an earlier leader has lent, while no worker is known to have them.
    pub sought: usize,
    /// A subscription whose publishes fail while the queue is full.
    pub blocking_pattern: Option<String>,
    pub crash_loop: Option<CrashLoopReport>,
}

/// The workers of a queue keep dying while they have jobs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CrashLoopReport {
    /// A lower bound for the number of crashes.
    pub crashes: usize,
    /// Some of the jobs that were running at each of them.
    pub suspects: Vec<JobId>,
}

/// A queue, with the counters of its present leader.
pub struct SeenQueue {
    pub report: QueueReport,
    pub pushed: u64,
    pub done: u64,
}

/// Failed jobs with the same reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FailedReport {
    pub reason: String,
    pub count: usize,
    /// The jobs that failed last, newest first.
    pub jobs: Vec<FailedJob>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailedJob {
    pub id: JobId,
    /// The start of the job's payload.
    pub text: String,
    pub attempts: u32,
    pub cause: Option<JobCause>,
    /// The time since the job was pushed, in seconds.
    pub age: f64,
}

/// Returns the time of this machine in the form of [`Report::wall_clock`].
pub fn wall_clock() -> Option<f64> {
    Some(environment::wall_clock().duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}
