//! Exponential backoff with jitter.

use std::time::Duration;

/// Exponential backoff with jitter. The upper bound of the delay doubles with each attempt, up to a limit. Each delay
/// is drawn at random from the upper half of its range, so that nodes that were disconnected at the same time do not
/// retry at the same time.
#[derive(Debug)]
pub struct Backoff {
    /// The upper bound of the next delay.
    bound: Duration,
    max: Duration,
    random: fastrand::Rng,
}

impl Backoff {
    /// Creates a backoff whose first delay is at most `first`. `max` limits all delays, and must be at least `first`.
    pub fn new(first: Duration, max: Duration, random: fastrand::Rng) -> Self {
        Self { bound: first, max, random }
    }

    /// Returns the delay before the next attempt. On average it is twice the previous one, until the limit is reached.
    pub fn next_wait(&mut self) -> Duration {
        let bound = self.bound;
        self.bound = (bound * 2).min(self.max);

        let jitter = bound.mul_f64(self.random.f64() / 2.0);
        bound / 2 + jitter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
