//! What happens to *tasks*: the jobs of a replicated queue with handlers, priorities, groups, limits and schedules.

use std::time::Duration;

use dchan::{JobEnd, JobId, JobStatus, NodeId, Priority};

#[derive(Debug)]
pub(crate) enum TaskEvent {
    /// A process begins to open the queue, and so to set its limits.
    Opening,
    Offered(JobId, TaskOptions),
    Added(JobId),
    /// A `push_all` that began at this time has added these jobs.
    AddedAll(Duration, TaskOptions, Vec<JobId>),
    /// A handler begins the attempt with this number, which no other has. The node is the leader that has sent it.
    Began(u64, JobId, NodeId, Option<Tick>),
    Ended(u64, TaskEnding),
    Cancelling(JobId),
    Cancelled(JobId, JobStatus),
    /// The result of `outcome`, after all work has ended.
    Over(JobId, JobEnd),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskOptions {
    pub(crate) priority: Priority,
    pub(crate) group: Option<&'static str>,
    pub(crate) expires_after: Option<Duration>,
    /// The unique key. Each push with a key replaces.
    pub(crate) key: Option<&'static str>,
}

/// The time for which a job of a schedule was added, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tick {
    Interval(u64),
    Cron(u64),
    /// Of the schedule without overlap.
    Serial(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskEnding {
    Done,
    Failed,
    Snoozed,
    /// The handler was dropped.
    Stopped,
}
