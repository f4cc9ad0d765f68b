//! Why a job has the reason that it has.

use dchan_core::internal::retry::Cause;
use serde::{Deserialize, Serialize};

/// Why the last attempt of a job has ended, or why it has had none. Code decides by this, and never by the words of a reason.
///
/// Data directories have the positions of the variants, and exports and snapshots their names. So a new one goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobCause {
    /// The worker has reported a failure, or the job's content is lost.
    Failed,
    /// The worker's command was ended because of another job.
    Interrupted,
    /// The worker has shut down before the job ended.
    WorkerStopped,
    /// The worker's process is gone, or was unreachable for too long.
    WorkerLost,
    /// No worker had the job after a failover.
    Failover,
    /// No free worker can decode the job, or takes one so large.
    Unreadable,
    /// The queue has got fewer attempts than the job has had. The state counts one that never began.
    NoFurtherAttempt,
    /// The job is a follow-up, and members of its batch have failed or were removed.
    IncompleteBatch,
}

impl JobCause {
    /// Returns whether the worker's process may have died, and the job may be what has killed it.
    pub fn is_loss(self) -> bool {
        self.of_attempt().is_loss()
    }

    /// Returns the cause under which logs and metrics count an attempt.
    pub fn of_attempt(self) -> Cause {
        match self {
            Self::Interrupted => Cause::Interrupted,
            Self::WorkerStopped => Cause::WorkerStopped,
            Self::WorkerLost => Cause::WorkerLost,
            Self::Failover => Cause::Failover,
            Self::Failed | Self::Unreadable | Self::NoFurtherAttempt | Self::IncompleteBatch => {
                Cause::Failed
            }
        }
    }
}

impl From<Cause> for JobCause {
    fn from(cause: Cause) -> Self {
        match cause {
            // A snooze leaves the reason of a job as it is, so its cause is never stored.
            Cause::Failed | Cause::Snoozed => Self::Failed,
            Cause::Interrupted => Self::Interrupted,
            Cause::WorkerStopped => Self::WorkerStopped,
            Cause::WorkerLost => Self::WorkerLost,
            Cause::Failover => Self::Failover,
        }
    }
}
