//! Decides what happens to a message that has left a lane without an outcome: it is rerouted, retried or given up
//! (rules `lane-reroute` and `job-redelivery`).
//!
//! The decision has no side effects beyond the message itself. The dispatcher carries it out.
//!
//! The `Failure` of a returned message says what its receiver did with it:
//!
//! - none: the receiver has not begun the message.
//! - `Unreadable`: the receiver could not decode it.
//! - `Failed`: an attempt has failed, and another one may succeed.
//! - `Snoozed`, `Interrupted` and `WorkerStopped`: an attempt has ended, and the message is not to blame.
//! - `Refused`: the worker says that no attempt can succeed.
//! - `Lost`: the lane was aborted after the message was sent, so the receiver may have begun it.
//!
//! To *give up* a message only means that it leaves this router. A job of a queue then returns to that queue, which may
//! send it again.

use std::time::Duration;

use super::{Choice, backlog::FailedAttempt};
use crate::{
    ReceiverId,
    base::retry::{ExponentialBackoff, Failure, Retry, RetryPolicy},
    lane::{Destination, Ledger, Message, Outcome, Returned},
    wire::Flags,
};

// The flags of a message count its attempts, so they must be able to reach the limit.
const _: () = assert!(RetryPolicy::MAX_ATTEMPTS == Flags::MAX_ATTEMPTS as u32);

/// The default backoff. With it, 15 attempts outlast an outage of five minutes.
const DEFAULT_BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// The longest delay before an attempt. The message stays in memory meanwhile.
const MAX_DELAY: Duration = Duration::from_hours(24);

/// The retry settings of a channel's senders. `None` selects the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptRules {
    /// How many times a receiver may begin to process a message.
    pub(crate) attempts: Option<u8>,
    pub(crate) backoff: Option<ExponentialBackoff>,
}

/// Everything besides the message that its fate depends on.
pub(super) struct Circumstances<'a> {
    pub(super) rules: AttemptRules,
    pub(super) choice: &'a Choice,
    /// The router is closed, because the node is shutting down or the queue has [resigned](Self::has_resigned).
    pub(super) is_closed: bool,
    /// The receiver whose lane the message has left.
    pub(super) from: ReceiverId,
}

/// The next step for a message that has left a lane.
pub(super) enum Fate {
    /// It can go to another receiver at once.
    Reroute(Message),
    /// Its next attempt begins after this delay, which may be zero.
    Retry(FailedAttempt, Duration),
    GiveUp(Message, Reason),
}

/// Why a message leaves the router without entering another lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// No receiver is left that may have it.
    NoReceiver,
    /// Its last attempt has failed.
    Failed(Failure),
    /// No receiver can decode it.
    Unreadable,
    /// It is a copy of a broadcast that its receiver cannot decode.
    UnreadableCopy,
    /// It cannot be encoded, or is too large for the receivers.
    Unsendable,
    /// It is a copy of a broadcast for a receiver that has left.
    Left,
    /// A worker that was considered lost has finished it.
    Done,
    /// No worker has begun it, and its queue will send it again.
    Recalled,
    /// Its worker is lost, and its queue will send it again. The receipt stays open, because the worker may still
    /// report the job as done.
    WorkerLost,
}

impl Circumstances<'_> {
    /// Decides the fate of a message. `jitter` is a random number from 0 to 1.
    pub(super) fn decide(&self, returned: Returned, jitter: f64) -> Fate {
        let Returned { mut message, failure, number_at_worker } = returned;
        if let Some(reason) = self.reason_to_end(&message, failure.as_ref()) {
            return Fate::GiveUp(message, reason);
        }

        match failure {
            // The receiver has not begun the message.
            None => Fate::Reroute(message),
            // A receiver with another version of the type may decode it. This uses no attempt.
            Some(Failure::Unreadable) => {
                // `None` cannot happen: a message for only one receiver was given up above.
                let others = message.meta.destination.unreadable_by(self.from);
                message.meta.destination = others.unwrap_or_default();
                Fate::Reroute(message)
            }
            Some(failure) => {
                self.after_attempt(message, failure, number_at_worker.is_some(), jitter)
            }
        }
    }

    /// Whether the router has stopped lending the jobs of a queue. It gives up its lanes then, but their
    /// workers are not lost: the next leader asks them.
    pub(super) fn has_resigned(&self) -> bool {
        self.is_closed && self.choice.is_for_queue()
    }

    /// Returns why the message cannot have another receiver, however many attempts it has left.
    fn reason_to_end(&self, message: &Message, failure: Option<&Failure>) -> Option<Reason> {
        let Message { flags, meta, .. } = message;
        if flags.is_copy() {
            // A copy of a broadcast belongs to one receiver (rule `broadcast-no-reroute`).
            return match failure {
                Some(Failure::Unreadable) => Some(Reason::UnreadableCopy),
                _ => Some(Reason::Left),
            };
        }
        if meta.is_taken() {
            // A worker that was considered lost has finished the job meanwhile.
            return Some(Reason::Done);
        }

        // No other receiver may get a request that its caller has withdrawn, or that names its server.
        let is_bound = flags.is_withdrawn()
            || meta.receipt.as_ref().is_some_and(|receipt| receipt.is_withdrawn())
            || matches!(meta.destination, Destination::Only(_));
        let is_for_queue = self.choice.is_for_queue();

        match failure {
            Some(Failure::Unreadable) => is_bound.then_some(Reason::Unreadable),
            None | Some(Failure::Lost) if is_bound || self.has_resigned() => {
                Some(Reason::NoReceiver)
            }
            Some(Failure::Lost) if is_for_queue => Some(Reason::WorkerLost),
            None if is_for_queue => Some(Reason::Recalled),
            // A queue schedules the next attempt itself.
            Some(failure) if is_bound || is_for_queue => Some(Reason::Failed(failure.clone())),
            _ => None,
        }
    }

    /// Counts the failed attempt, and applies the retry policy.
    fn after_attempt(
        &self,
        mut message: Message,
        failure: Failure,
        was_at_worker: bool,
        jitter: f64,
    ) -> Fate {
        let policy = self.policy(message.flags, &failure, was_at_worker);
        let this_attempt = u32::from(message.flags.attempts()) + 1;
        if policy.counts(&failure, this_attempt) {
            message.flags = message.flags.after_attempt();
        }
        let attempts = message.flags.attempts().into();
        let retry = policy.decide(&failure, attempts, jitter);

        if failure == Failure::Lost {
            // The receiver is gone, so there is nothing to wait for and no receiver to avoid.
            return match retry {
                Retry::After(_) => Fate::Reroute(message),
                Retry::GiveUp => Fate::GiveUp(message, Reason::Failed(failure)),
            };
        }

        let delay = match retry {
            Retry::After(delay) if !self.is_closed => delay,
            // During a shutdown, the message gets one last attempt at once.
            Retry::After(_) if !message.meta.is_last_attempt => Duration::ZERO,
            Retry::After(_) | Retry::GiveUp => {
                return Fate::GiveUp(message, Reason::Failed(failure));
            }
        };
        message.meta.is_last_attempt = self.is_closed;

        let attempt = FailedAttempt {
            message,
            receiver: self.from,
            reason: failure.reason().into(),
            avoid_for: DEFAULT_BACKOFF.after(attempts),
        };
        Fate::Retry(attempt, delay)
    }

    /// Returns the retry policy for a message with these flags, after this failure.
    fn policy(&self, flags: Flags, failure: &Failure, was_at_worker: bool) -> RetryPolicy {
        let attempts = match self.rules.attempts {
            // The message may have had effects already, and must not be delivered twice.
            _ if !flags.has(Flags::AT_LEAST_ONCE) => 1,
            Some(limit) => limit.into(),
            // The end of a plain receiver's process does not mean that the message was its cause, so there is no limit.
            None if *failure == Failure::Lost && !was_at_worker => u32::MAX,
            None => RetryPolicy::MAX_ATTEMPTS,
        };

        let backoff = self.rules.backoff.unwrap_or(DEFAULT_BACKOFF);
        RetryPolicy { attempts, backoff, max_delay: MAX_DELAY }
    }
}

impl Reason {
    /// Counts a message that is given up for this reason.
    pub(super) fn count(&self, message: &Message, ledger: &mut Ledger) {
        match self {
            Self::Done => ledger.taken += 1,
            Self::NoReceiver if message.outcome_if_dropped() == Outcome::Unknown => {
                ledger.unknown += 1;
            }
            Self::NoReceiver => ledger.dropped.no_receiver += 1,
            // The queue still has the job, and it will be accepted again.
            Self::Recalled | Self::WorkerLost => {
                ledger.accepted = ledger.accepted.saturating_sub(1)
            }
            // A queue also keeps a job that has failed or cannot be sent, and decides its outcome itself.
            _ if message.meta.loan.is_some() => {
                ledger.accepted = ledger.accepted.saturating_sub(1);
            }
            Self::Failed(_) => ledger.dropped.failed += 1,
            Self::Unreadable | Self::Unsendable => ledger.dropped.decode += 1,
            Self::UnreadableCopy => {
                ledger.dropped.decode += 1;
                ledger.lost_copies.dropped += 1;
            }
            Self::Left => ledger.dropped.left += 1,
        }
    }

    /// Settles the receipt of a message that is given up for this reason.
    pub(super) fn settle(&self, message: &Message) {
        let Some(receipt) = &message.meta.receipt else {
            return;
        };
        match self {
            Self::NoReceiver | Self::Left => receipt.settle(message.outcome_if_dropped()),
            Self::Failed(failure) => receipt.fail(failure.clone()),
            Self::Unreadable | Self::UnreadableCopy | Self::Unsendable => {
                receipt.settle(Outcome::Undecodable)
            }
            // The queue reads this outcome as `JobOutcome::Returned`.
            Self::Recalled => receipt.settle(Outcome::NoReceiver),
            // The late report of the worker settles the receipt.
            Self::Done | Self::WorkerLost => {}
        }
    }

    /// Returns the text for the dead letter. `None` if this reason does not lead to one.
    pub(super) fn for_letter(&self) -> Option<&str> {
        match self {
            Self::Failed(failure) => Some(failure.reason()),
            Self::Unreadable => Some(Failure::Unreadable.reason()),
            _ => None,
        }
    }
}
