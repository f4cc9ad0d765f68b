//! Derives from a job of formats 1 to 3 what format 4 stores (rule `queue-formats`). No other code looks at the words
//! of a reason.
//!
//! Raising the format rewrites no job, so such jobs can stay for ever. Backups, exports and local queues bring them too.
//! The texts are those that releases up to 0.8 have stored, and never change.

use std::time::Duration;

use dchan_core::internal::retry::RetryPolicy;

use crate::entry::JobCause;

/// The reason of a job that was offered to workers in vain. Applying an entry of any format stores it.
pub(super) const UNREADABLE: &str = "no free worker can read it, or takes one so large";

const INTERRUPTED: &str = "its command was ended because of another job";
const NODE_STOPPED: &str = "its node has stopped";
const WORKER_STOPPED: &str = "the worker stopped";
const WORKER_LOST: &str = "the process that had it is gone";
const MISSING: &str =
    "it was handed out when the leader changed, and no worker has it: it may never have begun";
/// The last error follows this.
const NO_FURTHER_ATTEMPT: &str = "the queue allows no further attempt";
/// Follows the reason of a loss that is not the first in a row.
const LOST_AGAIN: &str = " (again)";

/// Returns the cause of a reason that was stored without one.
pub(crate) fn cause_of(reason: &str) -> JobCause {
    match reason {
        UNREADABLE => JobCause::Unreadable,
        INTERRUPTED => JobCause::Interrupted,
        NODE_STOPPED | WORKER_STOPPED => JobCause::WorkerStopped,
        _ if reason.starts_with(NO_FURTHER_ATTEMPT) => JobCause::NoFurtherAttempt,
        _ => match reason.strip_suffix(LOST_AGAIN).unwrap_or(reason) {
            WORKER_LOST => JobCause::WorkerLost,
            MISSING => JobCause::Failover,
            _ => JobCause::Failed,
        },
    }
}

/// Returns whether such a reason tells of two losses in a row.
pub(super) fn was_lost_again(reason: &str) -> bool {
    cause_of(reason).is_loss() && reason.ends_with(LOST_AGAIN)
}

/// Guesses whether a delayed job that has a reason waits for a retry. `loans` is `None` if it is unknown how often the job
/// was lent.
///
/// A snooze keeps the old reason and stores only a time. But it takes a loan that is no attempt. Loans are also lost in
/// other ways, so a job counts too if its delay can be a backoff. A short snooze passes for one.
pub(crate) fn is_retrying(
    policy: &RetryPolicy,
    attempts: u32,
    loans: Option<u32>,
    due_in: Duration,
) -> bool {
    let has_never_snoozed = attempts > 0 && loans == Some(attempts);

    // Jitter adds up to a quarter, and the due time is rounded up.
    let backoff = policy.backoff.after(attempts);
    let longest = backoff.saturating_add(backoff / 4 + Duration::from_millis(1));
    has_never_snoozed || due_in <= longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_that_releases_have_stored_keep_their_causes() {
        let missing = "it was handed out when the leader changed, and no worker has it: it may never have begun";
        let exhausted =
            "the queue allows no further attempt; the last error was: the worker stopped";
        for (reason, cause, is_again) in [
            ("the process that had it is gone", JobCause::WorkerLost, false),
            ("the process that had it is gone (again)", JobCause::WorkerLost, true),
            (missing, JobCause::Failover, false),
            (&format!("{missing} (again)"), JobCause::Failover, true),
            ("the worker stopped", JobCause::WorkerStopped, false),
            ("its node has stopped", JobCause::WorkerStopped, false),
            ("its command was ended because of another job", JobCause::Interrupted, false),
            ("no free worker can read it, or takes one so large", JobCause::Unreadable, false),
            (exhausted, JobCause::NoFurtherAttempt, false),
            ("no connection (again)", JobCause::Failed, false),
            ("", JobCause::Failed, false),
        ] {
            assert_eq!((cause_of(reason), was_lost_again(reason)), (cause, is_again), "{reason}");
        }
    }
}
