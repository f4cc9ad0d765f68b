//! The delay queue. It holds failed messages until their next attempt, and undecodable messages until a new receiver
//! appears.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{attempts::GivenUp, requeue::RequeueGuard};
use crate::{
    ReceiverId,
    budget::{Budget, MemoryReservation},
    lane::Requeued,
    router::{Router, State},
};

/// A message whose attempt has failed, and which gets another one.
pub(super) struct Failed {
    pub(super) message: Requeued,
    /// The receiver where it has failed.
    pub(super) at: ReceiverId,
    pub(super) reason: String,
    /// The time during which the retry may only go to other receivers, if there are any. Otherwise a worker that fails
    /// every job at once would always be free, and would attract all of them.
    pub(super) others_first: Duration,
}

/// The time until the next attempt.
pub(super) struct Pause {
    pub(super) time: Duration,
    /// The worker asked for this exact delay. Otherwise up to 25% of jitter is added, so that messages that failed
    /// together are not retried together.
    pub(super) is_exact: bool,
}

/// A message that waits.
enum Waiting {
    Failed(Failed),
    /// All receivers that there are have failed to decode it. Another one may come.
    Unreadable(Requeued),
}

/// The delayed messages, ordered by due time. Their memory is reserved in the budget for jobs.
pub(in crate::router) struct DelayedMessages {
    /// By the end of the wait, and a number that distinguishes equal times.
    messages: BTreeMap<(Instant, u64), Waiting>,
    next: u64,
    held: u64,
    loan: MemoryReservation,
    random: fastrand::Rng,
}

impl Failed {
    /// The message, for a lane to another receiver, and later to any.
    pub(super) fn into_requeued(self, now: Instant) -> Requeued {
        let Self { message, at, others_first, .. } = self;
        let destination = message.destination.without(at).unwrap_or_default();
        Requeued { destination, free_at: Some(now + others_first), ..message }
    }
}

impl Waiting {
    fn into_message(self) -> Requeued {
        match self {
            Self::Failed(failed) => failed.message,
            Self::Unreadable(message) => message,
        }
    }

    fn message(&self) -> &Requeued {
        match self {
            Self::Failed(failed) => &failed.message,
            Self::Unreadable(message) => message,
        }
    }

    /// The message, for a flush that gives it a receipt to follow it by.
    fn message_mut(&mut self) -> &mut Requeued {
        match self {
            Self::Failed(failed) => &mut failed.message,
            Self::Unreadable(message) => message,
        }
    }
}

impl DelayedMessages {
    /// An empty queue, which reserves memory for its messages in `budget`.
    pub(in crate::router) fn new(budget: Arc<Budget>, random: fastrand::Rng) -> Self {
        let (messages, next, held) = Default::default();
        Self { messages, next, held, loan: MemoryReservation::new(budget), random }
    }

    pub(in crate::router) fn len(&self) -> usize {
        self.messages.len()
    }

    /// The memory that the messages take, in bytes.
    pub(in crate::router) fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Requeued> {
        self.messages.values_mut().map(Waiting::message_mut)
    }

    fn insert(&mut self, until: Instant, waiting: Waiting) {
        self.held += waiting.message().held();
        self.loan.cover(self.held);
        self.next += 1;
        self.messages.insert((until, self.next), waiting);
    }

    /// Removes the messages for which `ends` returns true.
    fn take(&mut self, mut ends: impl FnMut(&Waiting) -> bool) -> Vec<Waiting> {
        let (taken, rest): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.messages).into_iter().partition(|(_, waiting)| ends(waiting));
        self.messages = rest;
        self.on_taken(taken.into_values().collect())
    }

    /// Takes out the messages for which `is` returns true.
    pub(super) fn take_messages(&mut self, is: impl Fn(&Requeued) -> bool) -> Vec<Requeued> {
        self.take(|waiting| is(waiting.message())).into_iter().map(Waiting::into_message).collect()
    }

    /// Removes the messages whose wait is over.
    fn take_due(&mut self, now: Instant) -> Vec<Waiting> {
        let later = self.messages.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut self.messages, later);
        self.on_taken(due.into_values().collect())
    }

    /// Releases the memory of messages that were removed.
    fn on_taken(&mut self, taken: Vec<Waiting>) -> Vec<Waiting> {
        self.held -= taken.iter().map(|waiting| waiting.message().held()).sum::<u64>();
        self.loan.shrink_to(self.held);
        taken
    }

    /// Removes all messages.
    pub(super) fn take_all(&mut self) -> Vec<Requeued> {
        self.take(|_| true).into_iter().map(Waiting::into_message).collect()
    }

    /// When the first wait ends.
    fn first_end(&self) -> Option<Instant> {
        self.messages.first_key_value().map(|((until, _), _)| *until)
    }
}

impl Router {
    /// Keeps a failed message until its next attempt.
    pub(super) fn delay(&self, state: &mut State, failed: Failed, pause: Pause) {
        let more = if pause.is_exact { 0.0 } else { state.delayed.random.f64() / 4.0 };
        let until = Instant::now() + pause.time.mul_f64(1.0 + more);
        state.delayed.insert(until, Waiting::Failed(failed));
        self.look_again_at(until);
    }

    /// Keeps a message that no receiver can decode until another one comes. After `times.lane` it is given up.
    pub(super) fn delay_unreadable(&self, state: &mut State, message: Requeued) {
        let until = Instant::now() + self.peers.shared.config.times.lane;
        state.delayed.insert(until, Waiting::Unreadable(message));
        self.look_again_at(until);
    }

    /// Assigns the messages whose wait is over, and gives up those that no receiver can decode.
    pub(super) fn end_waits(&self) {
        let mut state = self.lock_requeued();
        let due = state.delayed.take_due(Instant::now());
        let given_up = Self::resume(&mut state, due);
        let next = state.delayed.first_end();
        drop(state);
        next.inspect(|next| self.look_again_at(*next));
        self.after_waits(given_up);
    }

    /// Assigns unreadable messages that may go to one of these receivers, which are new.
    pub(in crate::router) fn offer_unreadable(&self, receivers: &[ReceiverId]) {
        let mut state = self.lock_requeued();
        if state.delayed.len() == 0 {
            return;
        }
        let found = state.delayed.take(|waiting| match waiting {
            Waiting::Failed(_) => false,
            Waiting::Unreadable(message) => {
                receivers.iter().any(|receiver| message.destination.includes(*receiver))
            }
        });
        state.requeued.extend(found.into_iter().map(Waiting::into_message).collect());
    }

    /// Ends all waits, as the node stops: failed messages have their last attempt now if `has_receivers`, and are given
    /// up otherwise.
    pub(super) fn hurry_delayed(&self, has_receivers: bool) {
        let mut state = self.lock_requeued();
        let all = state.delayed.take(|_| true);
        if all.is_empty() {
            return;
        }
        let (mut again, mut given_up) = (Vec::new(), Vec::new());
        for waiting in all {
            match waiting {
                Waiting::Failed(Failed { message, reason, .. }) if !has_receivers => {
                    given_up.push(GivenUp::failed(message, reason));
                }
                Waiting::Failed(mut failed) => {
                    failed.message.receipt().begin_last_attempt();
                    // There is no time to wait for another receiver.
                    failed.others_first = Duration::ZERO;
                    again.push(Waiting::Failed(failed));
                }
                Waiting::Unreadable(_) => again.push(waiting),
            }
        }
        given_up.iter().for_each(|message| message.count(&mut state.retired));
        given_up.extend(Self::resume(&mut state, again));
        drop(state);
        self.after_waits(given_up);
    }

    /// Queues failed messages for another attempt. Returns those that no receiver can decode, which are counted.
    fn resume(state: &mut RequeueGuard<'_>, over: Vec<Waiting>) -> Vec<GivenUp> {
        let now = Instant::now();
        let (mut kept, mut given_up) = (Vec::new(), Vec::new());
        for waiting in over {
            match waiting {
                Waiting::Failed(failed) => kept.push(failed.into_requeued(now)),
                Waiting::Unreadable(message) => given_up.push(GivenUp::unreadable(message)),
            }
        }
        given_up.iter().for_each(|message| message.count(&mut state.retired));
        state.requeued.extend(kept);
        given_up
    }

    /// Settles messages that were given up, and assigns the others. The state must not be locked.
    fn after_waits(&self, given_up: Vec<GivenUp>) {
        let has_settled = !given_up.is_empty();
        self.give_up(given_up);
        self.place_requeued();
        if has_settled {
            self.on_settled();
        }
    }
}
