//! The backlog: all accepted messages of a router that are in no lane.
//!
//! This is a pure data structure, without locks, tasks or a clock. Only the dispatcher changes it. Each
//! message is in one of three parts:
//!
//! | part | the message waits for |
//! |---|---|
//! | [`unkeyed`] | credit of any receiver that may have it |
//! | [`keyed`] | credit of the receiver of its key, or the end of the previous job with that key |
//! | delayed | the time of its next attempt, or a receiver that can decode it |
//!
//! Messages leave by being *offered*: the dispatcher passes a closure that tries to put one message into a lane, and
//! says in `Offered` what became of it. A message is *unreadable* if no present receiver can decode it. A *dead letter*
//! is a message that another channel has given up; only the backlog of a dead-letter channel has them.

mod keyed;
#[cfg(test)]
mod tests;
mod unkeyed;

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use self::{keyed::Keyed, unkeyed::Unkeyed};
use crate::{
    ReceiverId,
    lane::{Key, Message},
};

/// How many dead letters may wait for a receiver. Beyond that, the oldest are dropped.
pub(super) const MAX_LETTERS: usize = 1000;

/// As [`MAX_LETTERS`], for the memory that the dead letters take, in bytes.
pub(super) const MAX_LETTER_BYTES: u64 = 16 << 20;

/// The messages that wait for a lane.
#[derive(Default)]
pub(super) struct Backlog {
    unkeyed: Unkeyed,
    keyed: Keyed,
    /// Ordered by the end of the delay, and then by the number of the delay.
    delayed: BTreeMap<(Instant, u64), Delayed>,
    /// How many delays have begun. It numbers them, so that two may end at the same time.
    delays: u64,
    /// The memory that all messages take, in bytes.
    held: u64,
}

/// A message that can enter a lane.
pub(super) struct Waiting {
    pub(super) message: Message,
    pub(super) avoids: Option<Avoidance>,
    role: Role,
}

/// The receiver at which the last attempt of a message has failed, and which the message avoids for a while. Otherwise
/// a worker that fails every job at once would always be free, and would attract all of them.
#[derive(Clone, Copy)]
pub(super) struct Avoidance {
    receiver: ReceiverId,
    until: Instant,
}

/// What sets a waiting message apart from the others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Ordinary,
    /// A dead letter, which counts towards [`MAX_LETTERS`].
    Letter,
    /// A keyed job whose turn has come. Later jobs with the same key wait until this one is settled.
    BlocksKey,
    /// As `BlocksKey`, for a job that has left a lane again. It goes before the jobs that have not been in one.
    ReturnedJob,
}

/// A message that cannot enter a lane yet.
pub(super) enum Delayed {
    /// The message waits for the backoff after a failure.
    Failed(FailedAttempt),
    /// All present receivers have failed to decode the message.
    Unreadable(Message),
}

/// A message that gets another attempt.
pub(super) struct FailedAttempt {
    pub(super) message: Message,
    /// The receiver at which the attempt has failed.
    pub(super) receiver: ReceiverId,
    pub(super) reason: String,
    /// For how long the next attempt [avoids](Waiting::avoids) that receiver.
    pub(super) avoid_for: Duration,
}

/// The result of offering a message to the lanes.
pub(super) enum Offered {
    /// The message has left the backlog, for a lane or because it is given up.
    Removed,
    /// No lane that may have the message has credit.
    NoCredit(Waiting),
    /// No receiver can decode the message.
    Unreadable(Waiting),
}

impl Backlog {
    /// Adds a message that was just sent.
    pub(super) fn push(&mut self, message: Message) {
        self.held += message.held();
        match message.routing_key() {
            Some(_) => self.keyed.push(message.into()),
            None => self.unkeyed.push(message.into()),
        }
    }

    /// Adds messages that have left a lane, oldest first. They were sent before all others with their keys.
    pub(super) fn push_returned(&mut self, returned: Vec<Waiting>) {
        let mut keyed = Vec::new();
        for waiting in returned {
            self.held += waiting.message.held();
            match waiting.message.routing_key() {
                // The key decides the receiver, even if the job has failed there.
                Some(_) => keyed.push(Waiting { avoids: None, ..waiting }),
                None => self.unkeyed.push(waiting),
            }
        }
        self.keyed.push_returned(keyed);
    }

    /// Adds a dead letter. If there are [too many](MAX_LETTERS), removes and returns the oldest letters.
    pub(super) fn push_letter(&mut self, letter: Message) -> Vec<Message> {
        let dropped = self.unkeyed.remove_excess_letters();
        self.held += letter.held();
        self.unkeyed.push(Waiting { role: Role::Letter, ..letter.into() });
        self.release(dropped)
    }

    /// Adds a message that must wait until the given time.
    pub(super) fn delay(&mut self, delayed: Delayed, until: Instant) {
        self.held += delayed.message().held();
        self.delays += 1;
        self.delayed.insert((until, self.delays), delayed);
    }

    /// Ends the delays that are over: failed messages become ready for their next attempt. Removes and returns the
    /// unreadable messages whose wait for a new receiver is over.
    pub(super) fn advance(&mut self, now: Instant) -> Vec<Message> {
        self.unkeyed.advance(now);

        let mut retried = Vec::new();
        let mut unreadable = Vec::new();
        while let Some(first) = self.delayed.first_entry() {
            let (until, _) = *first.key();
            if until > now {
                break;
            }

            let delayed = first.remove();
            self.held -= delayed.message().held();
            match delayed {
                Delayed::Failed(attempt) => retried.push(attempt.into_waiting(now)),
                Delayed::Unreadable(message) => unreadable.push(message),
            }
        }

        self.push_returned(retried);
        unreadable
    }

    /// Returns the next time at which [`advance`](Self::advance) changes anything.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let delay_end = self.delayed.keys().next().map(|(until, _)| *until);
        let deadlines = [delay_end, self.unkeyed.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Lets the next job with this key go, because the one before it is settled.
    pub(super) fn on_key_settled(&mut self, key: Key) {
        self.keyed.on_settled(key);
    }

    /// Reconsiders all messages, because receivers have come or gone. Unreadable messages get a chance with the `new`
    /// ones.
    pub(super) fn on_receivers_changed(&mut self, new: &[ReceiverId]) {
        self.unkeyed.reconsider();
        self.keyed.forget_receivers();
        if new.is_empty() {
            return;
        }

        let revived = self.remove_delayed(|delayed| match delayed {
            Delayed::Failed(_) => false,
            Delayed::Unreadable(message) => {
                new.iter().any(|receiver| message.meta.destination.includes(*receiver))
            }
        });
        let waiting = revived.into_iter().map(|delayed| delayed.into_message().into());
        self.push_returned(waiting.collect());
    }

    /// Reconsiders the messages without a key, because the circuit breaker skips other receivers than before.
    pub(super) fn on_pauses_changed(&mut self) {
        self.unkeyed.reconsider();
    }

    /// Determines the receivers of keyed messages that have none. `find` returns `None` if a key has none at the
    /// moment.
    pub(super) fn assign_keys(&mut self, find: impl FnMut(Key) -> Option<ReceiverId>) {
        self.keyed.assign(find);
    }

    /// Offers the keyed messages of a receiver in order, until one finds no credit. A worker gets only one job of each
    /// key at a time. Removes and returns the messages that were unreadable.
    pub(super) fn offer_keyed(
        &mut self,
        receiver: ReceiverId,
        is_worker: bool,
        offer: impl FnMut(Waiting) -> Offered,
    ) -> Vec<Message> {
        let unreadable = self.keyed.offer(receiver, is_worker, accounted(&mut self.held, offer));
        self.release(unreadable)
    }

    /// Offers the messages without a key, oldest first, until one that may go anywhere finds no credit. Removes and
    /// returns the messages that were unreadable.
    pub(super) fn offer_unkeyed(&mut self, offer: impl FnMut(Waiting) -> Offered) -> Vec<Message> {
        let unreadable = self.unkeyed.offer(accounted(&mut self.held, offer));
        self.release(unreadable)
    }

    /// Removes the messages for which `matches` returns true, except jobs that wait behind another job with their key.
    pub(super) fn remove(&mut self, matches: impl Fn(&Message) -> bool) -> Vec<Message> {
        let mut waiting = self.unkeyed.remove(&matches);
        waiting.extend(self.keyed.remove(&matches));
        let mut removed = self.release(waiting);

        let delayed = self.remove_delayed(|delayed| matches(delayed.message()));
        removed.extend(delayed.into_iter().map(Delayed::into_message));
        removed
    }

    /// Removes the delayed messages for which `matches` returns true.
    pub(super) fn remove_delayed(&mut self, matches: impl Fn(&Delayed) -> bool) -> Vec<Delayed> {
        let matching = self.delayed.iter().filter(|(_, delayed)| matches(delayed));
        let keys: Vec<_> = matching.map(|(key, _)| *key).collect();

        let mut removed = Vec::new();
        for key in keys {
            if let Some(delayed) = self.delayed.remove(&key) {
                self.held -= delayed.message().held();
                removed.push(delayed);
            }
        }
        removed
    }

    /// Removes all messages.
    pub(super) fn take_all(&mut self) -> Vec<Message> {
        let Self { mut unkeyed, keyed, delayed, .. } = std::mem::take(self);
        let waiting = unkeyed.remove(|_| true).into_iter().chain(keyed.into_all());
        let delayed = delayed.into_values().map(Delayed::into_message);
        waiting.map(|waiting| waiting.message).chain(delayed).collect()
    }

    /// Subtracts the memory of messages that were removed from `held`, and unwraps them.
    fn release(&mut self, removed: Vec<Waiting>) -> Vec<Message> {
        self.held -= removed.iter().map(|waiting| waiting.message.held()).sum::<u64>();
        removed.into_iter().map(|waiting| waiting.message).collect()
    }

    /// Returns all messages, so that a flush can give them receipts.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Message> {
        let waiting = self.unkeyed.iter_mut().chain(self.keyed.iter_mut());
        let delayed = self.delayed.values_mut().map(Delayed::message_mut);
        waiting.map(|waiting| &mut waiting.message).chain(delayed)
    }

    pub(super) fn len(&self) -> usize {
        self.unkeyed.len() + self.keyed.len() + self.delayed.len()
    }

    /// Returns how many messages wait for their next attempt, or for a receiver that can decode them.
    pub(super) fn delayed_len(&self) -> usize {
        self.delayed.len()
    }

    /// Returns the memory that the messages take, in bytes.
    pub(super) fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn unkeyed(&self) -> &Unkeyed {
        &self.unkeyed
    }

    pub(super) fn keyed(&self) -> &Keyed {
        &self.keyed
    }
}

/// Wraps `offer`, so that `held` shrinks by the memory of each message that leaves the backlog.
fn accounted(
    held: &mut u64,
    mut offer: impl FnMut(Waiting) -> Offered,
) -> impl FnMut(Waiting) -> Offered {
    move |waiting| {
        let bytes = waiting.message.held();
        let offered = offer(waiting);
        if matches!(offered, Offered::Removed) {
            *held -= bytes;
        }
        offered
    }
}

impl Waiting {
    /// Whether later jobs with the same key wait until this one is settled.
    pub(super) fn blocks_key(&self) -> bool {
        matches!(self.role, Role::BlocksKey | Role::ReturnedJob)
    }

    /// Whether this receiver may get the message now.
    pub(super) fn may_go_to(&self, receiver: ReceiverId) -> bool {
        let is_avoided = self.avoids.is_some_and(|avoidance| avoidance.receiver == receiver);
        !is_avoided && self.message.meta.destination.includes(receiver)
    }
}

impl From<Message> for Waiting {
    fn from(message: Message) -> Self {
        // The receipt of a job remembers, from lane to lane, that the job blocks its key.
        let blocks_key = message.meta.receipt.as_ref().is_some_and(|receipt| receipt.blocks_key());
        let role = if blocks_key { Role::BlocksKey } else { Role::Ordinary };
        Self { message, avoids: None, role }
    }
}

impl FailedAttempt {
    /// Makes the message ready for its next attempt.
    pub(super) fn into_waiting(self, now: Instant) -> Waiting {
        let avoidance = Avoidance { receiver: self.receiver, until: now + self.avoid_for };
        Waiting { avoids: Some(avoidance), ..self.message.into() }
    }
}

impl Delayed {
    fn message(&self) -> &Message {
        let (Self::Failed(FailedAttempt { message, .. }) | Self::Unreadable(message)) = self;
        message
    }

    fn message_mut(&mut self) -> &mut Message {
        let (Self::Failed(FailedAttempt { message, .. }) | Self::Unreadable(message)) = self;
        message
    }

    fn into_message(self) -> Message {
        let (Self::Failed(FailedAttempt { message, .. }) | Self::Unreadable(message)) = self;
        message
    }
}
