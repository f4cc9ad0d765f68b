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
    /// The hook has seen a failed attempt, and whether it was the last.
    Reported(JobId, bool),
    CancellingGroup(&'static str),
    /// The cancellation that began at this time is confirmed.
    CancelledGroup(&'static str, Duration),
    /// A task is added that is due at this time of the run, by its pusher's wall clock.
    AddedFor(JobId, Duration),
    /// A schedule was paused from this time on, and was then run by hand. Says whether it has ticked meanwhile.
    RanPaused(Duration, JobId, bool),
    /// All outcomes are known, and the failed tasks are retried.
    Retrying,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskOptions {
    pub(crate) priority: Priority,
    pub(crate) group: Option<&'static str>,
    pub(crate) expires_after: Option<Duration>,
    pub(crate) attempts: Option<u32>,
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

/// What happens to the singleton.
#[derive(Debug)]
pub(crate) enum SingletonEvent {
    /// A tenure begins with this token, while the leases with these others are valid.
    Began(i64, Vec<i64>),
    /// The task with this token is running.
    Polled(i64),
}
