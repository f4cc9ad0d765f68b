//! The policy for the failed jobs of a queue.

use std::time::Duration;

use dchan_core::internal::retry::{ExponentialBackoff, RetryPolicy};
use serde::{Deserialize, Serialize};

/// The longest delay before an attempt. It only keeps the arithmetic from overflowing.
const MAX_RETRY_DELAY: Duration = Duration::from_hours(100 * 365 * 24);

/// The default first and longest backoff delay. With these, 15 attempts outlast an outage of 50
/// minutes.
const DEFAULT_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

/// The retry options of one job, which replace those of its queue. The type is part of the log's format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Retries {
    /// The maximum number of attempts.
    pub attempts: Option<u32>,
    /// The first and the longest backoff delay.
    pub backoff: Option<(Duration, Duration)>,
    /// The number of attempts that have ended, beyond the 255 that a job counts by itself.
    pub(crate) overflow: u32,
}

impl Retries {
    pub(crate) const NONE: Self = Self::new(None, None);

    /// Returns the options of a new job. For each `None`, the setting of its queue applies.
    pub const fn new(attempts: Option<u32>, backoff: Option<(Duration, Duration)>) -> Self {
        Self { attempts, backoff, overflow: 0 }
    }

    /// Returns why an option is out of range.
    pub fn check(&self) -> Result<(), String> {
        if self.attempts == Some(0) {
            return Err("`attempts` is 0: expected at least 1".into());
        }
        match self.backoff {
            Some((first, longest)) if first > longest => Err(format!(
                "`retry_after` is {first:?}..={longest:?}: expected the shorter delay first"
            )),
            _ => Ok(()),
        }
    }
}

/// Returns the policy for the failed jobs of a queue with these settings.
pub(crate) fn retry_policy(
    attempts: Option<u32>,
    backoff: Option<(Duration, Duration)>,
) -> RetryPolicy {
    let (first, longest) = backoff.unwrap_or(DEFAULT_BACKOFF);
    RetryPolicy {
        attempts: attempts.unwrap_or(RetryPolicy::MAX_ATTEMPTS),
        backoff: ExponentialBackoff { first, longest },
        max_delay: MAX_RETRY_DELAY,
    }
}
