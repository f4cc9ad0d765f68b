//! The policy for a job whose worker is lost, and which may be what has killed it (a poison job).
//!
//! A *loss* is an attempt that ends because the worker's process is gone, or because no worker has the job after a
//! failover. The job's stored reason shows whether its last attempt was one, so the policy holds across leaders.

use std::time::Duration;

use dchan_core::internal::{
    environment,
    retry::{Cause, Failure, LOST_AGAIN, MISSING_JOB, RetryPolicy},
};

use crate::{
    entry::{JobNumber, Millis, Return, millis},
    state::{Job, State},
};

/// The longest wait after a loss.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Jobs begin together if they are lent within so many milliseconds.
const TOGETHER: Millis = 1000;

/// Keeps the jobs of a queue apart whose waits have all ended while no worker was there, as when a supervisor is slow to
/// restart a process. They would otherwise begin together, and be lost together once more.
#[derive(Default)]
pub(super) struct Stagger {
    /// The Raft time until which such a job would begin together with the last one.
    busy_until: Millis,
}

impl Stagger {
    /// Decides on a job that is about to be lent. Returns how it goes back into its queue, if it must wait anew.
    pub(super) fn postpone(
        &mut self,
        state: &State,
        number: JobNumber,
        now: Millis,
    ) -> Option<Return> {
        let job = state.jobs().get(number)?;
        let has_waited = was_lost_again(job);
        let is_overdue = job.time.saturating_add(TOGETHER) < now;
        if !has_waited || !is_overdue {
            return None;
        }

        if now >= self.busy_until {
            self.busy_until = now.saturating_add(TOGETHER);
            return None;
        }
        let delay = wait(&state.retry_policy(number, job), state.jobs().attempts(number, job));
        Some(Return::Snoozed { delay })
    }
}

/// Returns the failure of a job that no process has, and whose loan counts as an attempt.
pub(super) fn missing() -> Failure {
    Failure::Failed(MISSING_JOB.into(), Some(Duration::ZERO))
}

/// Returns whether an attempt with this reason was a loss.
pub(super) fn is_loss(reason: &str) -> bool {
    Cause::of(reason).is_loss()
}

/// Returns whether the last attempt of a job was a loss.
pub(super) fn was_lost(job: &Job) -> bool {
    job.reason().is_some_and(is_loss)
}

/// Returns whether the last two attempts of a job were losses, and it gets another.
pub(super) fn was_lost_again(job: &Job) -> bool {
    was_lost(job) && job.reason().is_some_and(|reason| reason.ends_with(LOST_AGAIN))
}

/// Returns the retry of a job after two or more losses in a row. `attempts` includes the last of them.
pub(super) fn retry_later(policy: &RetryPolicy, attempts: u32, reason: &str) -> Return {
    Return::Retry { delay: wait(policy, attempts), reason: [reason, LOST_AGAIN].concat().into() }
}

/// All jobs of a process are lost together. Each waits for a random share of its backoff (full jitter), so that the
/// innocent ones run while the one that kills the process does not.
fn wait(policy: &RetryPolicy, attempts: u32) -> Millis {
    let longest = policy.backoff.after(attempts).min(MAX_WAIT);
    millis(longest.mul_f64(environment::jitter()))
}
