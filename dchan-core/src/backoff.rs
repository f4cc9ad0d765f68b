//! Exponential backoff, with and without jitter.

use std::time::Duration;

/// The second delay of a backoff that begins with zero, which doubling would never raise.
const DELAY_AFTER_ZERO: Duration = Duration::from_secs(1);

/// A delay doubles at most this many times, so that its factor fits into 32 bits.
const MAX_DOUBLINGS: u32 = 30;

/// Delays that double with each failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExponentialBackoff {
    /// The delay after the first failure.
    pub first: Duration,
    /// The limit for all delays.
    pub longest: Duration,
}

impl ExponentialBackoff {
    /// Returns the delay after this many consecutive failures, without jitter.
    pub fn after(self, failures: u32) -> Duration {
        if self.first.is_zero() && failures > 1 {
            return Self { first: DELAY_AFTER_ZERO, ..self }.after(failures - 1);
        }

        let doublings = failures.saturating_sub(1).min(MAX_DOUBLINGS);
        self.first.saturating_mul(1 << doublings).min(self.longest)
    }
}

/// The waits of one loop of retries. Each is drawn at random from the upper half of the delay of an
/// [`ExponentialBackoff`], so that nodes that were disconnected at the same time do not retry at the same time.
#[derive(Debug)]
pub struct Backoff {
    bounds: ExponentialBackoff,
    failures: u32,
    random: fastrand::Rng,
}

impl Backoff {
    /// Creates a backoff whose first wait is at most `first`. `longest` limits all waits.
    pub fn new(first: Duration, longest: Duration, random: fastrand::Rng) -> Self {
        Self { bounds: ExponentialBackoff { first, longest }, failures: 0, random }
    }

    /// Counts a failure, and returns the wait before the next attempt.
    pub fn next_wait(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let bound = self.bounds.after(self.failures);

        let jitter = bound.mul_f64(self.random.f64() / 2.0);
        bound / 2 + jitter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backoff_that_begins_with_zero_grows() {
        let backoff = ExponentialBackoff { first: Duration::ZERO, longest: Duration::from_secs(3) };
        assert_eq!([1, 2, 3, 4].map(|failures| backoff.after(failures).as_secs()), [0, 1, 2, 3]);
        let none = ExponentialBackoff { longest: Duration::ZERO, ..backoff };
        assert_eq!(none.after(9), Duration::ZERO);
    }

    #[test]
    fn waits_grow_to_the_limit_and_differ() {
        let (first, max) = (Duration::from_millis(50), Duration::from_secs(2));
        let mut backoff = Backoff::new(first, max, fastrand::Rng::with_seed(1));
        let waits: Vec<_> = (0..20).map(|_| backoff.next_wait()).collect();
        assert!(waits[0] >= first / 2 && waits[0] <= first);
        assert!(waits[10..].iter().all(|wait| *wait >= max / 2 && *wait <= max));
        assert!(waits[10..].windows(2).any(|pair| pair[0] != pair[1]));
    }
}
