//! What a queue answers in the short, sequential stories about ids, keys, bounds and replaced members.

use dchan::JobId;

/// The step of a story whose result the manual fixes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Claim {
    /// A push with the id of a job that is done, and was pushed without `remember`.
    IdOfDoneJob(JobId),
    /// The same after a push with a `remember` of zero.
    IdOfForgottenJob,
    /// A push with the id of a job that was cancelled or discarded, and was pushed without `remember`.
    IdOfRemovedJob,
    /// A push with the key of a failed job.
    KeyOfFailedJob,
    /// A push to a queue that has as many failed jobs as its bound.
    RoomOfFailedJob,
    /// A push with the key of this job, which has failed and was retried while the key was free.
    KeyOfRetriedJob(JobId),
    /// A push with the key of this job, after an older job with that key was retried.
    KeyOfNewerJob(JobId),
    /// The follow-up of a batch whose only member was replaced by one that succeeds.
    FollowUpOfReplacedMember,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Added,
    Known(JobId),
    AtBound,
    Done,
    NotDone,
}
