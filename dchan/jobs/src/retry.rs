//! The policy for the failed jobs of a queue.

use std::time::Duration;

use dchan_core::internal::retry::{ExponentialBackoff, RetryPolicy};

/// The longest delay before an attempt. It only keeps the arithmetic from overflowing.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The default first and longest backoff delay. With these, 15 attempts outlast an outage of 50
/// minutes.
const DEFAULT_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

/// Returns the policy for the failed jobs of a queue with these settings.
pub fn retry_policy(attempts: Option<u32>, backoff: Option<(Duration, Duration)>) -> RetryPolicy {
    let (first, longest) = backoff.unwrap_or(DEFAULT_BACKOFF);
    RetryPolicy {
        attempts: attempts.unwrap_or(RetryPolicy::MAX_ATTEMPTS),
        backoff: ExponentialBackoff { first, longest },
        max_delay: MAX_RETRY_DELAY,
    }
}
