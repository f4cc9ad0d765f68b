//! What decides the next jobs of a queue, in its leader's report and in a snapshot.

use serde::{Deserialize, Serialize};

use crate::job_row::JobRow;

/// The limits, priorities, groups, schedules and subscriptions of a queue. Empty for any other channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Dispatch {
    /// The limits in words, such as `4 at once`. Empty if there are none.
    pub limits: String,
    /// The number of waiting jobs, if a limit keeps all of them from beginning. Otherwise 0.
    pub held_back: u64,
    /// That limit: `at_once`, `at_once_per_group`, `rate`, `rate_per_group`, or the founders' `max_memory`.
    pub held_back_by: String,
    /// The priorities that have waiting jobs. Empty if all of these are normal.
    pub priorities: Vec<PriorityRow>,
    /// The five largest groups.
    pub groups: Vec<GroupRow>,
    /// Up to 50 schedules, by name. Those that skip the most ticks are among them.
    pub schedules: Vec<ScheduleRow>,
    /// The 20 running jobs that were pushed first.
    pub running: Vec<JobRow>,
    /// Set from the start of a restore until its resume. It is `true` once the queue has all of its backup.
    pub restored: Option<bool>,
    /// The number of waiting, delayed and running jobs at which the queue refuses pushes, if it has such a bound.
    pub at_most: Option<u64>,
    /// Whether producers have waited for room in the last few seconds.
    pub has_waiting_producers: bool,
    /// Whether a push that does not wait has been refused for room in that time.
    pub has_refused_pushes: bool,
    /// The memory that the queue takes on each founder, in bytes.
    pub memory: u64,
    /// The size of its jobs on the disk of each founder, in bytes.
    pub disk: u64,
    /// Up to 20 subscriptions, by pattern. Those that have missed the most events are among them.
    pub subscriptions: Vec<SubscriptionRow>,
    /// The number of all its subscriptions.
    pub subscription_count: usize,
}

/// The waiting jobs with one priority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PriorityRow {
    /// `high`, `normal` or `low`.
    pub priority: String,
    /// The number of jobs.
    pub waiting: u64,
    /// The seconds for which the oldest of them has been ready.
    pub oldest: f64,
}

/// A group of jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupRow {
    /// The name of the group.
    pub group: String,
    /// The number of its jobs that are waiting, running or between two attempts.
    pub jobs: u64,
}

/// A schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ScheduleRow {
    /// The name of the schedule.
    pub name: String,
    /// Its interval, or its cron expression and time zone.
    pub timing: String,
    /// The seconds until its next tick, if that is known.
    pub next: Option<f64>,
    /// The number of consecutive ticks that were skipped, because its last job is not over or its queue is full.
    pub skipped: u64,
    /// Why it does not tick. Empty if it does.
    pub problem: String,
    /// Whether it is paused.
    pub paused: bool,
    /// The id of its last job. Empty if it has had none.
    pub last_job: String,
    /// What has become of that job, such as `running`, `done` or `failed`. Empty if that is unknown.
    pub last_status: String,
}

/// A subscription to topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SubscriptionRow {
    /// The pattern that the topics match.
    pub pattern: String,
    /// Whether a publish skips the queue when it is full.
    pub may_miss: bool,
    /// The number of events that it has missed in this way.
    pub missed: u64,
}
