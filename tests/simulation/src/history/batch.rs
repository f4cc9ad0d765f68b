//! What happens to one batch.

use std::time::Duration;

use dchan::{BatchCounts, JobId, JobStatus};

use super::{Effect, PushResult, TaskEnding};

#[derive(Debug)]
pub(crate) enum BatchEvent {
    /// A producer begins. The flag tells whether one has begun before, in a process that is dead now.
    Producing(bool),
    /// A push of these members begins. The flag tells whether they can expire.
    Offered(Vec<JobId>, bool),
    /// These members are added or known.
    Joined(Vec<JobId>),
    /// A push that began at this time has failed. A member's push has the number of its attempt.
    NotJoined(Duration, Option<u64>, PushResult),
    Closing,
    /// The `after_batch` with this number, which began at this time, has returned.
    Closed(u64, Duration, PushResult),
    /// The attempt with this number, which no other has, begins for this member.
    Began(u64, JobId),
    Ended(u64, TaskEnding),
    /// The follow-up begins that the `after_batch` with this number has added.
    FollowedUp(u64),
    /// A retry by its id begins for the follow-up, which is a failed job after all work has ended.
    Forcing,
    Cancelling(JobId),
    /// The request with this number begins to retry a failed member.
    Retrying(u64, JobId),
    Retried(u64, Effect),
    /// A question that began at this time has returned.
    Counted(Duration, Option<BatchCounts>),
    /// The state of a job that may be a member, after all work has ended.
    Over(JobId, JobStatus),
}
