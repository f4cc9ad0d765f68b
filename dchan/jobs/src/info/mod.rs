//! The descriptions of queues and their jobs, and the changes that operators make.

pub(crate) mod background;
pub(crate) mod batch;
pub(crate) mod excerpt;
pub(crate) mod exported;
pub(crate) mod failures;
pub(crate) mod file_filter;
pub(crate) mod listed;
pub(crate) mod pasted;
pub(crate) mod selection;
pub(crate) mod short_id;
pub(crate) mod status;
pub(crate) mod text_search;
pub(crate) mod topic;

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use dchan_core::{JobCounts, JobId, Namespace};
use dchan_report::internal::JobCause;
use serde::{Deserialize, Serialize};

use crate::Priority;

/// Whether a push added its job or was deduplicated.
///
/// Awaiting a [`ReplicatedPush`](crate::ReplicatedPush) returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushOutcome {
    /// The job was added to the queue with this id.
    Added(JobId),
    /// Nothing was added, because the queue already knows a job with the same [id](crate::ReplicatedPush::id) or
    /// [unique key](crate::ReplicatedPush::unique), or because the batch has its
    /// [follow-up](crate::ReplicatedPush::after_batch) already.
    Known {
        /// The id of the existing job.
        id: JobId,
        /// The state of the existing job. `None` if it is over, and only its [id](crate::ReplicatedPush::id) is remembered.
        state: Option<JobState>,
    },
}

impl PushOutcome {
    /// Returns the id of the added or existing job.
    pub fn id(self) -> JobId {
        match self {
            Self::Added(id) | Self::Known { id, .. } => id,
        }
    }
}

/// The state of an unfinished job in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobState {
    /// The job is ready, and waits for a worker with a free slot.
    Waiting,
    /// The job becomes ready later, because it was pushed with a delay, or waits for a retry or a batch.
    Delayed,
    /// A worker has the job.
    Running,
    /// The job has used all its attempts, was refused, or follows an incomplete batch. It stays in the queue until it is
    /// retried or discarded.
    Failed,
}

impl JobState {
    #[doc(hidden)]
    pub const ALL: [Self; 4] = [Self::Waiting, Self::Delayed, Self::Running, Self::Failed];
}

/// The metadata of an unfinished job, as listed by [`ReplicatedQueue::jobs`](crate::ReplicatedQueue::jobs).
///
/// For JSON, copy the fields that you need into a type of your own, with `#[serde(with = "dchan::hex_id")]` on the id.
/// The serde form of this type has the id as a number of 128 bits, which `serde_json::json!` refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueJob {
    /// The id of the job. Workers see the same value as [`Job::id`](dchan_core::Job::id).
    pub id: JobId,
    /// The current state of the job.
    pub state: JobState,
    /// The number of attempts that have started.
    pub attempts: u32,
    /// The time of the push, in whole seconds.
    pub pushed_at: SystemTime,
    /// The time until the job is ready. Zero unless the job is delayed.
    pub due_in: Duration,
    /// The reason why the last attempt failed.
    pub reason: Option<String>,
    /// What kind of failure the reason tells of.
    #[doc(hidden)]
    pub cause: Option<JobCause>,
    /// The [unique key](crate::ReplicatedPush::unique) of the job.
    pub unique: Option<String>,
    /// The sequence number of the job, in push order.
    #[doc(hidden)]
    pub number: u64,
    /// The [priority](crate::ReplicatedPush::priority) of the job.
    pub priority: Priority,
    /// The [group](crate::ReplicatedPush::group) of the job.
    pub group: Option<String>,
    /// The time until the job [expires](crate::ReplicatedPush::expires_after).
    pub expires_in: Option<Duration>,
    /// The [topic](crate::Topic) of the event that the job stems from.
    pub topic: Option<String>,
    /// The [batch](crate::ReplicatedPush::batch) of which the job is a member.
    pub batch: Option<JobId>,
    /// The batch for whose end the job [is waiting](crate::ReplicatedPush::after_batch). It is delayed until then, and
    /// [`due_in`](Self::due_in) is zero.
    pub after_batch: Option<JobId>,
}

impl QueueJob {
    /// Describes a job without options or attempts.
    #[doc(hidden)]
    pub fn new(id: JobId, number: u64, state: JobState, pushed_at: SystemTime) -> Self {
        Self {
            id,
            state,
            attempts: 0,
            pushed_at,
            due_in: Duration::ZERO,
            reason: None,
            cause: None,
            unique: None,
            number,
            priority: Priority::Normal,
            group: None,
            expires_in: None,
            topic: None,
            batch: None,
            after_batch: None,
        }
    }
}

/// The status of a queue, as listed by `Node::queues`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueStatus {
    /// The name of the queue.
    pub name: Namespace,
    /// The number of jobs in each state.
    pub jobs: JobCounts,
    /// Whether the queue is paused, so that workers get no jobs.
    pub is_paused: bool,
    /// The maximum number of [attempts](crate::OpenJobs::attempts) for each job without a number of its own.
    pub attempts: u32,
    /// The [backoff](crate::OpenJobs::retry_after) for each job without one of its own, as `first..=longest`.
    pub retry_after: RangeInclusive<Duration>,
    /// The limits of the queue in words, such as `4 at once`. Empty if it has none.
    pub limits: String,
    /// The number of the queue's [schedules](crate::ReplicatedQueue::schedule).
    pub schedules: usize,
    #[doc(hidden)]
    pub restore: Option<RestoreStatus>,
    /// The [bound](crate::OpenJobs::at_most) of the queue.
    pub at_most: Option<u64>,
    /// The memory that the queue takes on each founder, in bytes.
    pub memory: u64,
    /// The disk space that the jobs of the queue take on each founder, in bytes.
    pub disk: u64,
    /// The number of the queue's [subscriptions](crate::OpenJobs::subscribe).
    pub subscriptions: usize,
    /// How many of the running jobs a new leader still seeks. They may be at a worker that has not answered, or may
    /// never have begun.
    pub sought: usize,
}

/// The restore of a queue, until it is resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The id of the backup.
    pub(crate) backup: u64,
    /// Whether the queue has all that the backup has for it.
    pub is_whole: bool,
    /// Whether the queue may have lost jobs since the restore began.
    pub(crate) is_changed: bool,
}

/// An administrative change to a queue, for [`ReplicatedQueue::change`](crate::ReplicatedQueue::change) and
/// `Node::change_queue`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueChange {
    /// Retries this job immediately, and resets its attempt count. `None` retries all failed jobs, except for the
    /// follow-ups of incomplete batches.
    Retry(Option<JobId>),
    /// Removes this job. `None` removes all failed jobs.
    Discard(Option<JobId>),
    /// Stops the delivery of jobs to workers.
    Pause,
    /// Resumes the delivery of jobs after a pause.
    Resume,
    /// Retries the failed jobs that have this reason: the given job, and all that failed before it.
    /// In the reason, `<*>` stands for any name or number, as in the groups of the overview.
    RetryReason(String, JobId),
    /// Removes the failed jobs that have this reason: the given job, and all that failed before it.
    DiscardReason(String, JobId),
    /// Removes all jobs in this state. `None` removes the jobs in all states. Running jobs are
    /// never removed.
    DiscardAll(Option<JobState>),
}

/// Truncates the reason of a failure to at most `max_len` bytes, at a character boundary.
pub(crate) fn truncated(reason: &str, max_len: usize) -> &str {
    &reason[..reason.floor_char_boundary(max_len)]
}
