//! The retry policy: a message that a receiver could not decode or finish is retried with exponential backoff, or given
//! up and sent to the dead-letter channel, if there is one.

use std::{
    any::TypeId,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use tracing::warn;

use super::{
    delayed::{Failed, Pause},
    requeue::RequeueGuard,
};
use crate::{
    Namespace, NodeId, ReceiverId,
    codec::schema::Described,
    lane::{Destination, Failure, Ledger, Outcome, Requeued, RequeuedBody, SentType},
    router::Router,
    wire::Flags,
};

/// The policy for failed messages. All senders of a channel on a node share it.
#[derive(Default)]
pub(crate) struct Policy {
    pub(crate) rules: AttemptRules,
    /// The channel that gets messages that are given up.
    pub(crate) dead_letters: Option<Arc<Router>>,
}

/// The maximum number of attempts for a message, and the backoff between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptRules {
    /// How many times a receiver may begin to process a message. `None`: the default.
    pub(crate) attempts: Option<u8>,
    /// How long a failed message waits. `None`: the default.
    pub(crate) pauses: Option<Pauses>,
}

/// The exponential backoff between attempts. Each pause is twice as long as the previous one, up to the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pauses {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
}

/// The default backoff. With it, 15 attempts outlast an outage of five minutes.
const DEFAULT_PAUSES: Pauses =
    Pauses { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// The longest pause that a worker can ask for.
const MAX_REQUESTED_PAUSE: Duration = Duration::from_secs(24 * 3600);

/// The maximum number and bytes of dead letters that may wait for a receiver. Beyond that, the oldest are dropped.
const MAX_LETTERS: (usize, u64) = (1000, 16 << 20);

impl Policy {
    /// Whether the policy has these settings.
    pub(crate) fn is(&self, rules: &AttemptRules, dead_letters: Option<&Namespace>) -> bool {
        let letters = self.dead_letters.as_ref().map(|router| &router.namespace);
        (&self.rules, letters) == (rules, dead_letters)
    }
}

impl Pauses {
    /// Returns the pause after `failures` failures.
    pub(in crate::router) fn after(self, failures: u8) -> Duration {
        self.first.saturating_mul(1 << failures.saturating_sub(1).min(30)).min(self.longest)
    }
}

/// A message that gets no other attempt.
pub(in crate::router) struct GivenUp {
    message: Requeued,
    why: Hopeless,
}

/// The reason why a message is not retried.
enum Hopeless {
    /// No receiver has begun with it, and no other one may have it.
    Returned,
    Failed(String),
    /// No receiver can decode it.
    Unreadable,
    /// It is a copy of a broadcast for a receiver that has left.
    Left,
    /// Another worker has finished it: see [`settle_late`](Router::settle_late).
    Done,
    /// Its queue has been notified of the failure, and will send it again.
    BackInQueue,
    /// No worker has begun it, and its queue will send it again.
    Recalled,
    /// Its worker is lost, and its queue has been notified. The receipt stays open, because the worker may still report
    /// the job as done.
    LostByWorker,
}

/// The next step for a message that has left its lane.
enum Next {
    /// It can go to another receiver at once.
    Now(Requeued),
    /// Another attempt begins after a pause.
    Later(Failed, Pause),
    Never(GivenUp),
}

impl GivenUp {
    /// A message that no receiver can decode.
    pub(super) fn unreadable(message: Requeued) -> Self {
        Self { message, why: Hopeless::Unreadable }
    }

    /// A job that has waited for a worker, and goes back to its queue.
    pub(super) fn recalled(message: Requeued) -> Self {
        match message.destination {
            Destination::Unreadable(_) => Self::unreadable(message),
            _ => Self { message, why: Hopeless::Recalled },
        }
    }

    /// A message whose last attempt has failed for that reason.
    pub(super) fn failed(message: Requeued, reason: String) -> Self {
        Self { message, why: Hopeless::Failed(reason) }
    }

    /// Counts the message in the ledger.
    pub(super) fn count(&self, ledger: &mut Ledger) {
        let is_done = matches!(self.why, Hopeless::Done);
        if !is_done && self.message.receipt.as_ref().is_some_and(|receipt| receipt.is_queued()) {
            // It was accepted without a lane, and will be accepted again.
            ledger.accepted = ledger.accepted.saturating_sub(1);
            return;
        }
        *match self.why {
            Hopeless::Returned | Hopeless::Recalled | Hopeless::LostByWorker => {
                &mut ledger.dropped.no_receiver
            }
            Hopeless::Failed(_) => &mut ledger.dropped.failed,
            Hopeless::Unreadable => &mut ledger.dropped.decode,
            Hopeless::Left => &mut ledger.dropped.left,
            Hopeless::Done | Hopeless::BackInQueue => &mut ledger.taken,
        } += 1;
    }
}

impl Router {
    /// Queues messages that have left the lane to `from`, for other receivers: at once, or after a pause if `from` has
    /// failed to process them. Returns those that get no other attempt. Once the state is unlocked, the caller must
    /// [give these up](Self::give_up), and [assign](Self::place_requeued) the others.
    #[must_use]
    pub(in crate::router) fn requeue(
        &self,
        state: &mut RequeueGuard<'_>,
        messages: Vec<Requeued>,
        from: ReceiverId,
    ) -> Vec<GivenUp> {
        if self.has_workers.load(Ordering::Relaxed) {
            state.requeued.hold_as_jobs(&self.peers.shared.job_budget);
        }
        let (mut kept, mut given_up) = (Vec::with_capacity(messages.len()), Vec::new());
        for mut message in messages {
            state.flushes.on_left(&mut message, from);
            match self.after_return(message, from) {
                Next::Now(message) => kept.push(message),
                Next::Later(failed, pause) => self.delay(state, failed, pause),
                Next::Never(message) => {
                    message.count(&mut state.retired);
                    given_up.push(message);
                }
            }
        }
        if !kept.is_empty() {
            state.requeued.extend(kept);
        }
        given_up
    }

    /// Decides what comes next for a message that the receiver `from` has returned or lost. If that had begun to process
    /// the message, this counts as an attempt.
    fn after_return(&self, mut message: Requeued, from: ReceiverId) -> Next {
        if message.flags.is_copy() {
            return Next::Never(GivenUp { message, why: Hopeless::Left });
        }
        let failure = message.failure.take();
        if message.receipt.as_ref().and_then(|receipt| receipt.outcome()) == Some(Outcome::Taken) {
            return Next::Never(GivenUp { message, why: Hopeless::Done });
        }
        if message.flags.is_withdrawn() || matches!(message.destination, Destination::Only(_)) {
            let why = match failure {
                Some(Failure::Unreadable) => Hopeless::Unreadable,
                Some(Failure::Failed(reason, _) | Failure::Refused(reason)) => {
                    Hopeless::Failed(reason)
                }
                _ => Hopeless::Returned,
            };
            return Next::Never(GivenUp { message, why });
        }
        // Once the node stops, workers keep their jobs, and the next process of the queue asks for them.
        if self.choice.takes_back && !self.is_closed() {
            match &failure {
                None => return Next::Never(GivenUp { message, why: Hopeless::Recalled }),
                Some(lost @ Failure::Lost { .. }) => {
                    self.tells_queue(&message, lost);
                    return Next::Never(GivenUp { message, why: Hopeless::LostByWorker });
                }
                Some(_) => {}
            }
        }
        let Some(failure) = failure else { return Next::Now(message) };
        // Even if another worker gets the job at once, its queue counts the attempt.
        let is_queued = self.tells_queue(&message, &failure);
        if is_queued && matches!(failure, Failure::Failed(..) | Failure::Refused(_)) {
            return Next::Never(GivenUp { message, why: Hopeless::BackInQueue });
        }
        let begun = message.flags.after_attempt();
        let rules = self.policy.get().map(|policy| &policy.rules);
        let limit = rules.and_then(|rules| rules.attempts);
        let failures = begun.attempts();
        let (most, reason, asked) = match failure {
            Failure::Refused(reason) => (0, reason, None),
            // The message may have had effects already, and must not be delivered twice.
            Failure::Failed(reason, _) if !message.flags.has(Flags::AT_LEAST_ONCE) => {
                (0, reason, None)
            }
            Failure::Failed(reason, asked) => {
                (limit.unwrap_or(Flags::MAX_ATTEMPTS), reason, Some(asked))
            }
            Failure::Lost { at_worker } => {
                // The end of a plain receiver's process does not mean that the message was its cause, so it counts
                // only if the sender has set a limit.
                let usual = if at_worker { Flags::MAX_ATTEMPTS } else { u8::MAX };
                (limit.unwrap_or(usual), "the process that had it is gone".into(), None)
            }
            // That was no attempt.
            Failure::Unreadable => {
                if let Some(others) = message.destination.unreadable_by(from) {
                    message.restrict(others);
                }
                return Next::Now(message);
            }
        };
        message.flags = begun;
        let is_last = asked.is_some() && self.is_closed() && message.receipt().begin_last_attempt();
        if failures >= most || is_last {
            if self.tells_queue(&message, &Failure::Failed(reason.clone(), None)) {
                return Next::Never(GivenUp { message, why: Hopeless::BackInQueue });
            }
            return Next::Never(GivenUp::failed(message, reason));
        }
        let Some(asked) = asked else { return Next::Now(message) };
        let usual = rules.and_then(|rules| rules.pauses).unwrap_or(DEFAULT_PAUSES).after(failures);
        let pause = if self.is_closed() { Duration::ZERO } else { asked.unwrap_or(usual) };
        let failed =
            Failed { message, at: from, reason, others_first: DEFAULT_PAUSES.after(failures) };
        if pause.is_zero() {
            return Next::Now(failed.into_requeued(Instant::now()));
        }
        Next::Later(
            failed,
            Pause { time: pause.min(MAX_REQUESTED_PAUSE), is_exact: asked.is_some() },
        )
    }

    /// Settles messages that are not retried, and sends them as dead letters if the policy has a dead-letter channel.
    /// The state must not be locked, because another router receives them.
    pub(in crate::router) fn give_up(&self, given_up: Vec<GivenUp>) {
        for GivenUp { message, why } in given_up {
            let (outcome, reason) = match why {
                Hopeless::Returned | Hopeless::Left => {
                    message.settle_receipt(message.outcome_if_dropped());
                    continue;
                }
                Hopeless::Done | Hopeless::LostByWorker => continue,
                Hopeless::Recalled => {
                    message.settle_receipt(Outcome::NoReceiver);
                    continue;
                }
                Hopeless::BackInQueue => {
                    message.settle_receipt(Outcome::Failed);
                    continue;
                }
                Hopeless::Failed(reason) => (Outcome::Failed, reason),
                Hopeless::Unreadable => {
                    (Outcome::Undecodable, "no receiver can decode it".to_owned())
                }
            };
            message.settle_receipt(outcome);
            if self.namespace.is_service() || self.choice.for_queue {
                // The caller gets the error, or the queue.
                continue;
            }
            let attempts = message.flags.attempts();
            let Some(to) = self.policy.get().and_then(|policy| policy.dead_letters.as_ref()) else {
                if let Some(held) = self.peers.shared.log.pass("given up") {
                    let suppressed = held.lines();
                    warn!(namespace = %self.namespace, attempts, reason, suppressed, "message given up");
                }
                continue;
            };
            let letter = Letter {
                reason: &reason,
                attempts,
                channel: &self.namespace,
                from: self.peers.shared.me.id,
            };
            if let Some(letter) = letter.of(message, self.max_message) {
                to.accept_letter(letter);
            }
        }
    }

    /// Accepts a dead letter of another channel, which waits for a receiver like a requeued message. If too many wait,
    /// the oldest dead letters are dropped.
    fn accept_letter(&self, letter: Requeued) {
        let mut state = self.lock_requeued();
        state.retired.accepted += 1;
        if state.ended {
            state.retired.dropped.no_receiver += 1;
            return;
        }
        let (most, bytes) = MAX_LETTERS;
        let dropped = state.requeued.drop_oldest_letters(most, bytes);
        state.retired.dropped.no_receiver += dropped;
        state.requeued.extend(vec![letter]);
        drop(state);
        if dropped > 0 && !self.has_dropped_letters.swap(true, Ordering::Relaxed) {
            warn!(namespace = %self.namespace, most, bytes, "nobody receives dead letters: the oldest are dropped");
        }
        self.place_requeued();
        self.on_settled();
    }
}

/// The first fields of a [`DeadLetter`](crate::DeadLetter): all but the last one, which is the message.
#[derive(serde::Serialize)]
struct Letter<'a> {
    reason: &'a str,
    attempts: u8,
    channel: &'a Namespace,
    from: NodeId,
}

impl Letter<'_> {
    /// Encodes a [`DeadLetter`](crate::DeadLetter): the encoding of the message follows that of the other fields.
    /// `max`: the most bytes that the encoded message may have.
    ///
    /// `None` if the message cannot be encoded, or is longer. It has never left the process then, and no other one
    /// could have got it.
    fn of(&self, message: Requeued, max: u64) -> Option<Requeued> {
        let described = message.describe();
        let is_short = |sent: &Described| sent.message.len() as u64 <= max;
        let (of, schema, pieces) = match (described, message.body) {
            (sent, RequeuedBody::Value(_)) => self.enclose(sent.filter(is_short)?)?,
            (Some(sent), _) => self.enclose(sent)?,
            (None, RequeuedBody::Encoded(body)) => {
                let fields = postcard::to_allocvec(self).ok()?.into();
                (SentType::of_letter(), None, [fields].into_iter().chain(body).collect())
            }
        };
        let mut letter = Requeued::encoded(Flags::AT_LEAST_ONCE, pieces, None);
        if let Some(given_up) = message.receipt.filter(|receipt| receipt.has_block()) {
            letter.receipt().attach_as(&given_up);
        }
        let sent_type = Some(SentType { of, trace: None });
        Some(Requeued { sent_type, schema, ..letter })
    }

    /// Encodes a letter with the message `sent`. Returns its type, its schema and its pieces.
    fn enclose(&self, sent: Described) -> Option<(TypeId, Option<Bytes>, Vec<Bytes>)> {
        // Receivers of earlier versions can read a message without its schema, unless it is written with names.
        let of = if sent.is_named() { SentType::of_described() } else { SentType::of_letter() };
        let letter = sent.enclose(self, "DeadLetter", "message")?;
        Some((of, Some(letter.prefix().into()), vec![letter.message.into()]))
    }
}
