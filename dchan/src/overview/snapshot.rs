//! The snapshot of a cluster that `dchan top` and the web page display, and the actions that they offer.

use serde::{Deserialize, Serialize};

use super::{BatchRow, CopyRow, Dispatch, JobRow, OutboxRow, SingletonRow, TopicRow};

/// The state of a cluster at one moment.
///
/// Durations are in seconds, except for round-trip times and call latencies, which are in milliseconds. Rates are per
/// second, except for those of individual workers, which are per minute.
///
/// The JSON form is stable: fields may be added, but are never renamed or removed. Names, job payloads and failure
/// reasons are user input and may contain any character, so escape them before you display them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Snapshot {
    /// The name of the cluster.
    pub cluster: String,
    /// The address of the node that took the snapshot.
    pub from: String,
    /// The problems that were detected, the most severe first.
    pub troubles: Vec<Trouble>,
    /// The nodes, sorted by address.
    pub nodes: Vec<NodeRow>,
    /// The queues and up to 1,000 channels, sorted by name, and then the sum of any other channels, which has the name `*`.
    /// The channels with problems and the busiest ones are those that are listed.
    pub channels: Vec<ChannelRow>,
    /// The services, sorted by name.
    pub services: Vec<ServiceRow>,
    /// The copies of the replicated queues, sorted by address. Empty if the cluster has no such queues, or if their
    /// leader does not respond.
    pub copies: Vec<CopyRow>,
    /// Advice about things that work, and notes on what is under way. Their level is 0.
    pub hints: Vec<Trouble>,
    /// The singletons that have a holder, sorted by name. Empty if the leader of the replicated queues does not respond.
    pub singletons: Vec<SingletonRow>,
    /// Up to 200 topics that have had publishes, sorted by name, and then the sum of any others. Like the batches, they
    /// are missing if the leader of the replicated queues does not respond.
    pub topics: Vec<TopicRow>,
    /// Batches that have not ended: the 20 oldest each of the active, the idle and the restored ones, in this order.
    pub batches: Vec<BatchRow>,
    /// The number of all batches that have not ended.
    pub batch_count: usize,
    /// The outboxes that have a relay, sorted by name.
    pub outboxes: Vec<OutboxRow>,
}

/// A problem in the cluster, with advice on how to fix it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Trouble {
    /// The severity: 2 for critical, 1 for a warning, 0 for a [hint](Snapshot::hints).
    pub level: u8,
    /// A stable identifier of the kind of problem, such as `no-workers`. `docs/troubleshooting.md` lists all kinds.
    pub kind: String,
    /// The affected rows, each as `channel/NAME`, `service/NAME`, `outbox/NAME` or `node/NAME`.
    pub on: Vec<String>,
    /// The field names of the columns to highlight in those rows.
    pub cells: Vec<String>,
    /// A one-line description, without a full stop.
    pub what: String,
    /// The evidence or the cause, as sentences.
    pub why: String,
    /// The recommended action, as sentences.
    pub todo: String,
    /// The kinds of further problems that have the same cause, and are therefore not listed by themselves.
    pub includes: Vec<String>,
}

/// The state of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeRow {
    /// The node's address.
    pub name: String,
    /// The seconds since the node last responded, or 0 if it is responding.
    pub silent: f64,
    /// The node's uptime in seconds.
    pub up: f64,
    /// The version of dchan that the node runs.
    pub version: String,
    /// Whether the node is a founder (a Raft voter).
    pub votes: bool,
    /// Whether the node is the Raft leader.
    pub leads: bool,
    /// The round-trip time to the node in milliseconds, or `None` if it is unknown or the node does not respond.
    pub trip: Option<f64>,
    /// The number of other nodes that have a working connection to this node.
    pub hears: usize,
    /// The number of other nodes that are connected to this node or are trying to connect.
    pub of: usize,
    /// The node's faulty connections.
    pub links: Vec<LinkRow>,
    /// The node's [name](crate::Builder::name), such as `web-2/shop`, which need not be unique. Empty if it has none.
    pub display_name: String,
}

/// A connection that is down, keeps dropping, or has fallen back to a relay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LinkRow {
    /// The address of the node at the other end.
    pub node: String,
    /// A short description of the connection's status.
    pub what: String,
    /// The number of times that the connection dropped in the last hour.
    pub cuts: u64,
}

/// The statistics of a channel, or of the queue that has the same name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ChannelRow {
    /// The name.
    pub name: String,
    /// Whether this is a queue.
    pub queue: bool,
    /// The same as `queue`, because the founders replicate every queue.
    pub replicated: bool,
    /// Whether the numbers may lack the jobs of a queue with this name, because no leader of the queues has answered yet.
    pub incomplete: bool,
    /// Whether the queue is paused.
    pub paused: bool,
    /// The number of messages sent or jobs pushed per second.
    #[serde(rename = "in")]
    pub arrived: f64,
    /// The throughput: the number of messages received or jobs completed per second.
    #[serde(rename = "out")]
    pub done: f64,
    /// The backlog: the number of messages or jobs that have not been delivered yet.
    pub waiting: u64,
    /// The history of `waiting`: one value per minute of the last hour, oldest first. Empty if there was no backlog.
    pub past: Vec<f64>,
    /// The age of the oldest waiting job in seconds, or `None` if this is not a queue.
    pub oldest: Option<f64>,
    /// The number of jobs that workers are processing, or `None` for a channel with neither workers nor a queue.
    pub running: Option<u64>,
    /// The number of delayed jobs, which are waiting for a retry or a batch, or were pushed with a delay. `None` if
    /// this is not a queue.
    pub later: Option<u64>,
    /// The number of jobs that get no further attempt. For a channel without a queue, it covers the last hour.
    pub failed: u64,
    /// The channel's workers and plain receivers.
    pub workers: Vec<WorkerRow>,
    /// The failed jobs of a queue, grouped by failure reason. Rare reasons may have no row. With tens of thousands of
    /// failed jobs, the rows can be a few seconds older than `failed`.
    pub reasons: Vec<ReasonRow>,
    /// The limits, priorities, groups, schedules and subscriptions of a queue.
    pub dispatch: Dispatch,
    /// The jobs that were completed in each minute of the last hour, from the first minute with any to the present one.
    /// A failover can lose the counts of about 10 s. `None` if this is not a queue.
    pub past_done: Option<Vec<f64>>,
    /// Like `past_done`, for the jobs that have failed permanently.
    pub past_failed: Option<Vec<f64>>,
    /// The number of jobs that a new leader still seeks, which count neither as `waiting` nor as `running` here. They may
    /// be at a worker that has not answered, or may never have begun.
    pub sought: u64,
}

/// The statistics of a worker or a plain receiver.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WorkerRow {
    /// The address of the node that it runs on.
    pub node: String,
    /// The worker's concurrency limit (its number of slots), or 0 for a plain receiver.
    pub places: u64,
    /// The number of jobs that the worker is processing.
    pub running: u64,
    /// The start of the payload of the longest-running job, or else that job's id. Empty if unknown.
    pub job: String,
    /// The seconds for which that job has been running.
    pub age: f64,
    /// The number of jobs completed, or messages received, in the last minute.
    pub done: f64,
    /// The number of failed attempts in the last minute.
    pub fails: f64,
    /// The number of consecutive failed attempts since the last completed job.
    pub fails_in_row: u64,
    /// The reason for the last failure. Empty if no attempt has failed.
    pub reason: String,
}

/// A group of jobs that failed for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReasonRow {
    /// The failure reason, with `<*>` in place of each name or number in which the jobs' reasons differ.
    pub reason: String,
    /// The number of jobs in the group.
    pub count: usize,
    /// The jobs that failed most recently, up to 20.
    pub jobs: Vec<JobRow>,
    /// Tells [`Action::shown`] which jobs were counted. Its form can change in any release.
    pub cursor: String,
}

/// The statistics of a service, across all of its servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServiceRow {
    /// The name.
    pub name: String,
    /// The number of calls per second.
    pub rate: f64,
    /// The number of calls per second that end without a reply, because the handler panicked or the caller timed out.
    /// Streams that fail count too.
    pub errors: f64,
    /// The median latency at the server in milliseconds, or `None` if there were no calls in the last minute.
    pub p50: Option<f64>,
    /// The 99th percentile of that latency, in milliseconds.
    pub p99: Option<f64>,
    /// The usual `p99`: its median over those minutes of the last hour that had calls.
    pub usual: Option<f64>,
    /// The number of calls in progress.
    pub busy: u64,
    /// The concurrency limit, summed over all servers.
    pub places: u64,
    /// The history of `p99`: one value per minute of the last hour, oldest first, and 0 for a minute without calls.
    pub past: Vec<f64>,
    /// The service's servers.
    pub servers: Vec<ServerRow>,
}

/// The statistics of one server. The fields have the same meaning as in [`ServiceRow`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[expect(missing_docs, reason = "they have the documentation of `ServiceRow`")]
pub struct ServerRow {
    /// The address of the node that it runs on.
    pub node: String,
    pub rate: f64,
    pub errors: f64,
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub busy: u64,
    pub places: u64,
}

/// An operation on a queue, for [`Overview::act`](super::Overview::act).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Action {
    /// The kind of operation.
    pub act: Act,
    /// The name of the queue.
    pub channel: String,
    /// The id of a single job to retry, discard, cancel or run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Selects all jobs that failed for this reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Required with `reason` unless there is a `cursor`: the id of the most recently failed job that the user has seen.
    /// Jobs that failed after it are not affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<String>,
    /// Selects the jobs of this group: the failed ones to retry, or all to cancel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The name of the schedule to pause, resume or run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The [`ReasonRow::cursor`] that goes with `reason`, for [`Act::RetryShown`] and [`Act::DiscardShown`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The kind of an [`Action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Act {
    /// Stops delivering the queue's jobs to workers.
    Pause,
    /// Resumes a paused queue.
    Resume,
    /// Requeues failed jobs for immediate delivery.
    Retry,
    /// Deletes failed jobs permanently.
    Discard,
    /// Cancels a job or a group of a queue, even if it is running.
    Cancel,
    /// Stops the ticks of a schedule.
    PauseSchedule,
    /// Lets a paused schedule tick again.
    ResumeSchedule,
    /// Adds the job of a schedule now.
    RunSchedule,
    /// Makes a delayed job of a queue ready. Unlike a retry, this keeps its attempts and its expiry.
    RunNow,
    /// Like `Retry` for a reason, and for no more jobs than were shown.
    RetryShown,
    /// Like `Discard` for a reason, and for no more jobs than were shown.
    DiscardShown,
}

impl Action {
    /// Creates an action that pauses a queue, or resumes it if `is_paused` is `false`.
    pub fn pause(channel: &str, is_paused: bool) -> Self {
        Self::new(if is_paused { Act::Pause } else { Act::Resume }, channel)
    }

    /// Creates an action that retries, discards, cancels or runs one job.
    pub fn job(act: Act, channel: &str, id: &str) -> Self {
        Self { id: Some(id.into()), ..Self::new(act, channel) }
    }

    /// Creates an action that retries or discards all jobs that failed for `reason`, up to and including the job with
    /// the id `newest`. To change no more jobs than a row has counted, use [`shown`](Self::shown).
    pub fn reason(act: Act, channel: &str, reason: &str, newest: &str) -> Self {
        Self { reason: Some(reason.into()), newest: Some(newest.into()), ..Self::new(act, channel) }
    }

    /// Creates an action with [`Act::RetryShown`] or [`Act::DiscardShown`] for the `reason` and the `cursor` of a
    /// [`ReasonRow`]. It changes at most the row's `count` jobs, and spares those that have failed since the count.
    pub fn shown(act: Act, channel: &str, reason: &str, cursor: &str) -> Self {
        Self { reason: Some(reason.into()), cursor: Some(cursor.into()), ..Self::new(act, channel) }
    }

    /// Creates an action that retries the failed jobs of a group, or cancels all of its jobs.
    pub fn group(act: Act, channel: &str, group: &str) -> Self {
        Self { group: Some(group.into()), ..Self::new(act, channel) }
    }

    /// Creates an action with [`Act::PauseSchedule`], [`Act::ResumeSchedule`] or [`Act::RunSchedule`].
    pub fn schedule(act: Act, channel: &str, schedule: &str) -> Self {
        Self { schedule: Some(schedule.into()), ..Self::new(act, channel) }
    }

    fn new(act: Act, channel: &str) -> Self {
        Self {
            act,
            channel: channel.into(),
            id: None,
            reason: None,
            newest: None,
            group: None,
            schedule: None,
            cursor: None,
        }
    }
}
