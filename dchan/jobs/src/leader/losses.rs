//! The policy for a job whose worker is lost, and which may be what has killed it (a poison job).
//!
//! A *loss* is an attempt that ends because the worker's process is gone, or because no worker has the job after a
//! failover. The job's stored cause shows whether its last attempt was one, so the policy holds across leaders.

use std::time::Duration;

use dchan_core::internal::{environment, retry::RetryPolicy};

use crate::{
    entry::{JobNumber, Millis, Return, millis},
    state::State,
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
        let has_waited = job.was_lost_again();
        let is_overdue = job.time.saturating_add(TOGETHER) < now;
        if !has_waited || !is_overdue {
            return None;
        }

        if now >= self.busy_until {
            self.busy_until = now.saturating_add(TOGETHER);
            return None;
        }
        let delay = wait(&state.retry_policy(number, job), state.jobs().attempts(number, job));
        Some(Return::Postponed { delay })
    }
}

/// Returns the delay of a job after two or more losses in a row. `attempts` includes the last of them.
///
/// All jobs of a process are lost together. Each waits for a random share of its backoff (full jitter), so that the
/// innocent ones run while the one that kills the process does not.
pub(super) fn wait(policy: &RetryPolicy, attempts: u32) -> Millis {
    let longest = policy.backoff.after(attempts).min(MAX_WAIT);
    millis(longest.mul_f64(environment::jitter()))
}
