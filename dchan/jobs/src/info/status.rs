//! What a replicated queue tells about one job or one schedule.

use std::{fmt, time::SystemTime};

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

use crate::{JobState, Timing};

/// What has become of a job of a replicated queue. Returned by
/// [`ReplicatedQueue::state`](crate::ReplicatedQueue::state).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobStatus {
    /// The job is ready, and waits for a worker with a free slot.
    Waiting,
    /// The job becomes ready later, because it was pushed with a delay or waits for a retry.
    Delayed,
    /// A worker has the job.
    Running,
    /// The job has used all its attempts, was refused, or follows an incomplete batch. It stays in the queue until it is
    /// retried or discarded.
    Failed,
    /// A worker has completed the job.
    Done,
    /// The job was cancelled, discarded or replaced.
    Cancelled,
    /// The queue never had a job with this id, or [no longer keeps](crate::OpenJobs::keep_outcomes) its
    /// outcome.
    Unknown,
    /// The job was removed, because it had not begun [in time](crate::ReplicatedPush::expires_after).
    Expired,
}

/// How a job of a replicated queue has ended. Returned by [`ReplicatedQueue::outcome`](crate::ReplicatedQueue::outcome).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobEnd {
    /// A worker has completed the job.
    Done,
    /// The job has failed for good, for this reason.
    Failed(String),
    /// The job was cancelled, discarded or replaced.
    Cancelled,
    /// The job had not begun [in time](crate::ReplicatedPush::expires_after).
    Expired,
    /// The queue never had a job with this id, or [no longer keeps](crate::OpenJobs::keep_outcomes) its
    /// outcome.
    Unknown,
}

/// Writes the name of the variant in lower case.
impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

impl From<JobState> for JobStatus {
    fn from(state: JobState) -> Self {
        match state {
            JobState::Waiting => Self::Waiting,
            JobState::Delayed => Self::Delayed,
            JobState::Running => Self::Running,
            JobState::Failed => Self::Failed,
        }
    }
}

/// A schedule of a queue, as listed by [`ReplicatedQueue::schedules`](crate::ReplicatedQueue::schedules).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The name of the schedule.
    pub name: String,
    /// When it ticks.
    pub timing: Timing,
    /// The time of its next tick, if that is known.
    pub next: Option<SystemTime>,
    /// The last job that it has added.
    pub last_job: Option<JobId>,
    /// The number of ticks that were skipped since then, because that job was not over.
    pub skipped: u64,
    /// Why the schedule does not tick at present.
    pub problem: Option<String>,
    /// For a cron expression, the release of the IANA time zone database that the leader follows, such as `2026f`.
    pub zone_rules: Option<String>,
    /// Whether it is [paused](crate::ReplicatedQueue::pause_schedule), or waits for the end of a restore.
    pub is_paused: bool,
    /// What has become of its last job, if that is known.
    pub last_status: Option<JobStatus>,
}
