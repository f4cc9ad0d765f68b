//! The status report that a node sends when another node queries it. These types are part of the wire format.

use std::time::UNIX_EPOCH;

use dchan_core::{JobCounts, JobId, NodeId, internal::environment};
use serde::{Deserialize, Serialize};

use super::{copies::CopyRow, dispatch::Dispatch};

/// Begins the fault of a queue that is intact, but whose jobs stay on its disk.
pub(crate) const STUCK_MOVE: &str = "its jobs cannot move into the replicated queue: ";

/// What a node knows. Fields may be added: nodes of all versions ask each other.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(super) version: String,
    /// In seconds.
    pub(super) uptime: f64,
    /// A leader with a majority answers.
    pub(super) has_leader: bool,
    /// A problem of the node that an operator must solve.
    pub(super) fault: Option<String>,
    pub(super) links: Vec<LinkReport>,
    pub(super) senders: Vec<SendersReport>,
    pub(super) receivers: Vec<ReceiverReport>,
    pub(super) workers: Vec<WorkerReport>,
    pub(super) servers: Vec<ServerReport>,
    pub(super) queues: Vec<QueueReport>,
    /// The queues that are damaged or cannot be opened, each with the reason.
    pub(super) queue_faults: Vec<(String, String)>,
    pub(super) stalls: Vec<StallReport>,
    /// The relays that have recently slowed down the node's broadcasts: the channel, and the relay's address.
    pub(super) slow_relays: Vec<(String, String)>,
    pub(super) positional: Vec<PositionalReport>,
    pub(super) losses: Vec<LossReport>,
    /// The node's wall clock, in seconds since 1970. Release 0.3 does not tell.
    pub(super) wall_clock: Option<f64>,
    /// The node's settings name it as a founder, but the cluster has fewer founders, and the node is not one of them.
    pub(super) lacks_vote: bool,
    pub(super) copies: Vec<CopyReport>,
    /// `None` if the node cannot keep replicated queues.
    pub(super) replica: Option<ReplicaReport>,
}

/// A node's part in the replicated queues.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaReport {
    pub(crate) has_copy: bool,
    /// Why its copy does not take part.
    pub(crate) fault: Option<String>,
    /// Set if the node leads, and a majority follows it.
    pub(crate) leader: Option<LeaderReport>,
    /// Which copies the node waits for, if it is elected and no majority follows it.
    pub(crate) lack_of_majority: Option<String>,
    /// The queues that the node leads without a majority. It does not report their jobs, which may be out of date.
    pub(crate) unreported_queues: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LeaderReport {
    pub(crate) copies: Vec<CopyRow>,
    /// Why pushes are refused.
    pub(crate) lack_of_room: Option<String>,
}

/// A process that the node refuses, because a node of the view has the same identity.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CopyReport {
    /// The address of the refused process.
    pub(super) addr: String,
    /// The address of the node in the view.
    pub(super) of: String,
}

/// A node that was removed from the view because it fell silent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LossReport {
    pub(super) node: NodeId,
    pub(super) addr: String,
    /// The time since its removal, in seconds.
    pub(super) age: f64,
}

/// A receiver that holds up broadcasts of the node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StallReport {
    pub(super) channel: String,
    /// The address of the receiver's node.
    pub(super) node: String,
    /// For how long it has taken nothing, in seconds.
    pub(super) time: f64,
}

/// A type whose fields the node has matched by their position.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PositionalReport {
    /// The channel or service. Empty for private channels.
    pub(super) name: String,
    pub(super) is_service: bool,
    /// The fields on both sides.
    pub(super) description: String,
    /// The time since the last such message, in seconds.
    pub(super) age: f64,
}

/// The connection to another node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LinkReport {
    pub(super) node: NodeId,
    pub(super) is_up: bool,
    /// For how long nothing has come from that node, in seconds.
    pub(super) silent: Option<f64>,
    /// In milliseconds.
    pub(super) round_trip: Option<f64>,
    /// How often the connection was cut in the last hour.
    pub(super) cuts: u64,
    /// Whether the node is trying to reach the silent one. Release 0.3 does not tell.
    pub(super) is_awaited: Option<bool>,
    /// A direct connection has broken, and another node relays the new one.
    pub(super) is_detoured: bool,
    /// Many recent round trips took far longer than the fastest one, as they do on a network that keeps failing
    /// briefly.
    pub(super) has_jitter: bool,
}

/// All senders of a channel, or all clients of a service, on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SendersReport {
    pub(super) name: String,
    pub(super) is_service: bool,
    /// Messages a second.
    pub(super) accepted: f64,
    pub(super) taken: f64,
    /// Messages that are accepted and not settled, and sends that wait.
    pub(super) open: u64,
    /// `open` at the end of each minute of the last hour.
    pub(super) past: Vec<u64>,
    /// How many messages were given up in the last hour.
    pub(super) failed: u64,
}

/// A plain receiver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReceiverReport {
    pub(super) channel: String,
    /// Messages in the last minute.
    pub(super) taken: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WorkerReport {
    pub(super) channel: String,
    pub(super) places: u64,
    pub(super) running: u64,
    /// The job that it has had for longest, and for how many seconds.
    pub(super) oldest: Option<(JobId, f64)>,
    /// Jobs in the last minute.
    pub(super) done: f64,
    pub(super) failed: f64,
    /// Attempts since the last job that it has done.
    pub(super) failed_in_row: u64,
    pub(super) last_failure: String,
    /// Why a recent job has not fitted its type.
    pub(super) unreadable: Option<String>,
    /// Its last failed attempts, oldest first. Release 0.3 reports none.
    pub(super) failures: Vec<FailureReport>,
}

/// An attempt that has failed at a worker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FailureReport {
    pub(super) job: Option<JobId>,
    /// `None` if the worker has completed a job since.
    pub(super) reason: Option<String>,
    /// The worker has refused or postponed the job.
    pub(super) is_deliberate: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServerReport {
    pub(super) service: String,
    pub(super) places: u64,
    pub(super) running: u64,
    /// Calls a second.
    pub(super) answered: f64,
    pub(super) failed: f64,
    /// The calls of the last minute, by the time that they took: the limit in microseconds, and how many.
    pub(super) times: Vec<(u64, u64)>,
    /// The time that 99 of 100 calls stayed below in each minute of the last hour, in microseconds.
    pub(super) past: Vec<u64>,
}

/// A queue on the disk of a node, or a replicated queue that the node leads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QueueReport {
    pub(crate) name: String,
    pub(crate) counts: JobCounts,
    pub(crate) is_paused: bool,
    /// Jobs a second.
    pub(crate) pushed: f64,
    pub(crate) done: f64,
    /// How many jobs waited at the end of each minute of the last hour.
    pub(crate) past: Vec<u64>,
    /// The age of the job that waits longest, in seconds.
    pub(crate) oldest: Option<f64>,
    /// Why it accepts no jobs.
    pub(crate) refusal: Option<String>,
    /// The contents of jobs that workers have, cut.
    pub(crate) running: Vec<(JobId, String)>,
    /// The failed jobs by their reasons.
    pub(crate) failed: Vec<FailedReport>,
    /// Why most of those have failed that are tried again later, and how many these are.
    pub(crate) retried: Option<(String, usize)>,
    /// How many jobs no worker could read at their last attempt.
    pub(crate) unreadable: usize,
    pub(crate) is_replicated: bool,
    /// It is a node's own queue, whose jobs have copies on other keepers.
    pub(crate) has_copies: bool,
    pub(crate) dispatch: Dispatch,
}

/// A queue on disk, with counters since it was opened.
pub(crate) struct SeenQueue {
    pub(crate) report: QueueReport,
    pub(crate) pushed: u64,
    pub(crate) done: u64,
}

/// Failed jobs with the same reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FailedReport {
    pub(crate) reason: String,
    pub(crate) count: usize,
    /// Those that failed last. Newest first.
    pub(crate) jobs: Vec<FailedJob>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedJob {
    pub(crate) id: JobId,
    /// Its content, cut.
    pub(crate) text: String,
    pub(crate) attempts: u32,
    /// The time since it was pushed, in seconds.
    pub(crate) age: f64,
}

/// Returns the time of this machine in the form of [`Report::wall_clock`].
pub(super) fn wall_clock() -> Option<f64> {
    Some(environment::wall_clock().duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}
