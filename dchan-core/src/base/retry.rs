//! The retry policy of senders and queues: a limit on attempts, and exponential backoff with jitter between them.

mod cause;

use std::time::Duration;

pub use cause::Cause;

pub use crate::backoff::ExponentialBackoff;

/// Why a receiver did not finish a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// A retry may succeed. The worker may have requested the delay before it.
    Failed(String, Option<Duration>),
    /// The failure is permanent.
    Refused(String),
    /// The worker has postponed the job by this time.
    Snoozed(Duration),
    /// The worker has cut the job short for the sake of another job.
    Interrupted,
    /// The worker has shut down before the job ended.
    WorkerStopped,
    /// The receiver's process is gone, or was unreachable for too long.
    Lost,
    /// The job was handed out when the leader of the queues changed, and no worker has it.
    Failover,
    /// The receiver cannot decode the message. This does not count as an attempt.
    Unreadable,
}

/// Decides whether and when a failed message gets another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// How many times receivers may start to process a message.
    pub attempts: u32,
    /// The delays between attempts, unless a worker requests another one.
    pub backoff: ExponentialBackoff,
    /// The limit for requested delays, and for the backoff before its jitter.
    pub max_delay: Duration,
}

/// The decision of a [`RetryPolicy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The next attempt starts after this delay, which may be zero.
    After(Duration),
    /// The message gets no further attempt.
    GiveUp,
}

impl RetryPolicy {
    /// The highest limit on attempts for senders, which send the count to workers in four bits.
    pub const MAX_ATTEMPTS: u32 = 15;

    /// Returns whether a failure uses up an attempt. `attempts` includes that attempt.
    pub fn counts(&self, failure: &Failure, attempts: u32) -> bool {
        match failure {
            Failure::Snoozed(_) => false,
            // The job is not to blame. But it may have had effects, so one that may run only once must not run again.
            Failure::Interrupted | Failure::WorkerStopped => attempts >= self.attempts,
            _ => true,
        }
    }

    /// Decides what follows a failure. `attempts` includes the attempt that has failed.
    ///
    /// `jitter` is a random number from 0 to 1. It adds up to 25% to the backoff, so that messages which failed together
    /// are not retried together.
    pub fn decide(&self, failure: &Failure, attempts: u32, jitter: f64) -> Retry {
        match failure {
            Failure::Unreadable => Retry::After(Duration::ZERO),
            Failure::Refused(_) => Retry::GiveUp,
            _ if attempts >= self.attempts && self.counts(failure, attempts) => Retry::GiveUp,
            Failure::Interrupted | Failure::WorkerStopped | Failure::Lost | Failure::Failover => {
                Retry::After(Duration::ZERO)
            }
            Failure::Snoozed(requested) | Failure::Failed(_, Some(requested)) => {
                Retry::After(self.max_delay.min(*requested))
            }
            Failure::Failed(_, None) => {
                let delay = self.backoff.after(attempts).min(self.max_delay);
                Retry::After(delay.mul_f64(1.0 + jitter / 4.0))
            }
        }
    }
}

impl Failure {
    /// Returns why the attempt has ended. The words of a worker's reason have no part in that.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Failed(..) | Self::Refused(_) | Self::Unreadable => Cause::Failed,
            Self::Snoozed(_) => Cause::Snoozed,
            Self::Interrupted => Cause::Interrupted,
            Self::WorkerStopped => Cause::WorkerStopped,
            Self::Lost => Cause::WorkerLost,
            Self::Failover => Cause::Failover,
        }
    }

    /// Returns the reason that dead letters and failed jobs show.
    pub fn reason(&self) -> &str {
        match self {
            Self::Failed(reason, _) | Self::Refused(reason) => reason,
            Self::Snoozed(_) => "its worker has snoozed it",
            Self::Interrupted => "its command was ended because of another job",
            Self::WorkerStopped => "the worker stopped",
            Self::Lost => "the process that had it is gone",
            Self::Failover => {
                "it was handed out when the leader changed, and no worker has it: it may never have begun"
            }
            Self::Unreadable => "no receiver can decode it",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const POLICY: RetryPolicy = RetryPolicy {
        attempts: 12,
        backoff: ExponentialBackoff { first: SECOND, longest: Duration::from_secs(600) },
        max_delay: Duration::from_secs(3600),
    };

    fn failed(requested: Option<Duration>) -> Failure {
        Failure::Failed(String::new(), requested)
    }

    #[test]
    fn the_backoff_doubles_up_to_the_longest_and_jitter_adds_a_quarter() {
        for (attempts, seconds) in [(1, 1), (2, 2), (5, 16), (11, 600)] {
            let delays = [0.0, 1.0].map(|jitter| POLICY.decide(&failed(None), attempts, jitter));
            assert_eq!(delays, [SECOND * seconds, SECOND * seconds * 5 / 4].map(Retry::After));
        }
    }

    #[test]
    fn a_requested_delay_has_no_jitter_and_a_lost_worker_no_delay() {
        assert_eq!(POLICY.decide(&failed(Some(SECOND)), 5, 1.0), Retry::After(SECOND));
        assert_eq!(POLICY.decide(&Failure::Lost, 5, 1.0), Retry::After(Duration::ZERO));
    }

    #[test]
    fn the_last_attempt_and_a_refusal_are_final() {
        for failure in [failed(None), failed(Some(SECOND)), Failure::Lost] {
            assert_eq!(POLICY.decide(&failure, 12, 0.0), Retry::GiveUp);
        }
        assert_eq!(POLICY.decide(&Failure::Refused(String::new()), 1, 0.0), Retry::GiveUp);
        assert_eq!(POLICY.decide(&Failure::Unreadable, 12, 0.0), Retry::After(Duration::ZERO));
    }

    #[test]
    fn an_interruption_and_a_shutdown_count_only_for_the_last_attempt() {
        for failure in [Failure::Interrupted, Failure::WorkerStopped] {
            assert!(!POLICY.counts(&failure, 11));
            assert_eq!(POLICY.decide(&failure, 11, 0.0), Retry::After(Duration::ZERO));
            assert_eq!(POLICY.decide(&failure, 12, 0.0), Retry::GiveUp);
        }
    }

    #[test]
    fn an_error_with_the_words_of_another_cause_is_a_plain_failure() {
        for other in [
            Failure::Snoozed(SECOND),
            Failure::Interrupted,
            Failure::WorkerStopped,
            Failure::Lost,
            Failure::Failover,
        ] {
            let error = Failure::Failed(other.reason().into(), Some(SECOND));
            assert_eq!(error.cause(), Cause::Failed);
            assert!(POLICY.counts(&error, 1));
        }
    }

    #[test]
    fn huge_delays_are_limited() {
        let backoff = ExponentialBackoff { first: Duration::MAX, longest: Duration::MAX };
        let policy = RetryPolicy { backoff, ..POLICY };
        assert_eq!(policy.decide(&failed(None), 3, 1.0), Retry::After(POLICY.max_delay * 5 / 4));
        let requested = policy.decide(&failed(Some(Duration::MAX)), 3, 1.0);
        assert_eq!(requested, Retry::After(POLICY.max_delay));
    }
}
