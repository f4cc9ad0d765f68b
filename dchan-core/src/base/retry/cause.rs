//! Why an attempt has ended without success. Code decides by this, and never by the words of a reason.

use serde::{Deserialize, Serialize};

/// Why an attempt has ended without success.
///
/// Data directories have the positions of the variants, so a new one goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The worker has reported a failure: an error, a panic, its time limit or a refusal.
    Failed,
    /// The worker has postponed the job.
    Snoozed,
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
    /// The causes by which the metrics count reruns. A job that is snoozed goes on as planned, and is no rerun.
    pub const OF_RERUNS: [Self; 5] =
        [Self::Failed, Self::Interrupted, Self::WorkerStopped, Self::WorkerLost, Self::Failover];

    /// Returns whether the attempt is a *loss*: its process may have died, and the job may be what has killed it.
    pub fn is_loss(self) -> bool {
        matches!(self, Self::WorkerLost | Self::Failover)
    }

    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Snoozed => "snoozed",
            Self::Interrupted => "interrupted",
            Self::WorkerStopped => "worker_stopped",
            Self::WorkerLost => "worker_lost",
            Self::Failover => "failover",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause::*, *};

    #[test]
    fn causes_keep_the_positions_with_which_they_are_stored() {
        let causes = [Failed, Snoozed, Interrupted, WorkerStopped, WorkerLost, Failover];
        let mut buffer = [0; 6];
        assert_eq!(postcard::to_slice(&causes, &mut buffer).unwrap(), [0, 1, 2, 3, 4, 5]);
        assert_eq!(postcard::from_bytes::<[Cause; 6]>(&buffer).unwrap(), causes);
    }
}
