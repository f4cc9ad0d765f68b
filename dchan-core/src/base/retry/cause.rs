//! Why an attempt has ended without success. Only its reason is sent and stored, so the cause is parsed from that text.
//!
//! Data directories have these texts, so they never change.

/// The reason with which a worker asks for a delay that uses no attempt.
pub const SNOOZED: &str = "its worker has snoozed it";

/// The reason of an attempt that was ended for the sake of another job. Such an attempt does not count, unless it was
/// the last one.
pub const INTERRUPTED: &str = "its command was ended because of another job";

/// The reason that a worker gives for a handler that was still running at the end of a shutdown.
pub(crate) const NODE_STOPPED: &str = "its node has stopped";

/// The reason that the sending node gives for a job whose worker has left without an outcome.
pub(crate) const WORKER_STOPPED: &str = "the worker stopped";

/// The reason of a job whose worker's process has ended, or was unreachable for too long.
pub(super) const WORKER_LOST: &str = "the process that had it is gone";

/// The reason of a job whose attempt has ended because no worker had it after a failover.
pub const MISSING_JOB: &str =
    "it was handed out when the leader changed, and no worker has it: it may never have begun";

/// Follows the reason of a [loss](Cause::is_loss) that is not the first in a row.
pub const LOST_AGAIN: &str = " (again)";

/// Why an attempt has ended without success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The worker has reported a failure: an error, a panic, its time limit or a refusal.
    Failed,
    /// The worker's command was ended because of another job.
    Interrupted,
    /// The worker has shut down before the job ended.
    WorkerStopped,
    /// The worker's process is gone, or was unreachable for too long.
    WorkerLost,
    /// No worker had the job after a failover.
    Failover,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 5] =
        [Self::Failed, Self::Interrupted, Self::WorkerStopped, Self::WorkerLost, Self::Failover];

    /// Returns the cause of an attempt that has ended with this reason.
    pub fn of(reason: &str) -> Self {
        match reason {
            INTERRUPTED => Self::Interrupted,
            NODE_STOPPED | WORKER_STOPPED => Self::WorkerStopped,
            _ => match reason.strip_suffix(LOST_AGAIN).unwrap_or(reason) {
                WORKER_LOST => Self::WorkerLost,
                MISSING_JOB => Self::Failover,
                _ => Self::Failed,
            },
        }
    }

    /// Returns whether the attempt is a *loss*: its process may have died, and the job may be what has killed it.
    pub fn is_loss(self) -> bool {
        matches!(self, Self::WorkerLost | Self::Failover)
    }

    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::WorkerStopped => "worker_stopped",
            Self::WorkerLost => "worker_lost",
            Self::Failover => "failover",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_that_releases_have_stored_keep_their_causes() {
        let missing = "it was handed out when the leader changed, and no worker has it: it may never have begun";
        for (reason, cause) in [
            ("the process that had it is gone", Cause::WorkerLost),
            ("the process that had it is gone (again)", Cause::WorkerLost),
            (missing, Cause::Failover),
            (&format!("{missing} (again)"), Cause::Failover),
            ("the worker stopped", Cause::WorkerStopped),
            ("its node has stopped", Cause::WorkerStopped),
            ("its command was ended because of another job", Cause::Interrupted),
            ("no connection (again)", Cause::Failed),
            ("", Cause::Failed),
        ] {
            assert_eq!(Cause::of(reason), cause, "{reason}");
        }
    }
}
