//! The part of the backlog that any receiver may get, in FIFO order.
//!
//! A message *excludes* the receivers that its destination rules out and, for a while, the one that it *avoids* because
//! its last attempt has failed there. A message that may not go to every receiver is *restricted*.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use tokio::time::Instant;

use super::{MAX_LETTER_BYTES, MAX_LETTERS, Offered, Role, Waiting};
use crate::{
    ReceiverId,
    lane::{Destination, Message},
};

/// Messages without a key, oldest first. A message that excludes some receivers does not block those behind it.
#[derive(Default)]
pub(in crate::router) struct Unkeyed {
    queue: VecDeque<Waiting>,
    /// How many of the messages must not go to each receiver.
    excluded: BTreeMap<ReceiverId, u64>,
    /// How many of the messages avoid a receiver.
    avoiding: usize,
    /// Messages or receivers have changed since all messages were offered.
    has_changed: bool,
    /// The first time at which one of the offered messages stops avoiding a receiver.
    next_deadline: Option<Instant>,
    /// The last time that was given to [`advance`](Self::advance).
    now: Option<Instant>,
}

impl Unkeyed {
    pub(in crate::router) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns how many of the messages must not go to each receiver.
    pub(in crate::router) fn excluded(&self) -> &BTreeMap<ReceiverId, u64> {
        &self.excluded
    }

    /// Whether any message may go to this receiver.
    pub(in crate::router) fn may_go_to(&self, receiver: ReceiverId) -> bool {
        self.excluded.get(&receiver).copied().unwrap_or_default() < self.queue.len() as u64
    }

    /// Whether an offer can have an effect even if no lane has gained credit.
    pub(in crate::router) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.has_changed = true;
        self.count_exclusions(&waiting);
        self.queue.push_back(waiting);
    }

    /// Makes the next dispatch offer the messages again, even if no lane has gained credit.
    pub(super) fn reconsider(&mut self) {
        self.has_changed = true;
    }

    /// Sets the time. A message that stops avoiding a receiver by then is worth another offer.
    pub(super) fn advance(&mut self, now: Instant) {
        self.now = Some(now);
        if self.next_deadline.is_some_and(|deadline| deadline <= now) {
            self.next_deadline = None;
            self.has_changed = true;
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Passes the messages to `offer`, which tries to put each into a lane, until one finds no credit and those
    /// behind it would find none either. Removes and returns the messages that no receiver can decode.
    pub(super) fn offer(&mut self, mut offer: impl FnMut(Waiting) -> Offered) -> Vec<Waiting> {
        let mut skipped = Vec::new();
        let mut unreadable = Vec::new();
        self.has_changed = false;

        while let Some(mut waiting) = self.queue.pop_front() {
            self.uncount_exclusions(&waiting);
            if let Some(avoidance) = waiting.avoids
                && self.now.is_some_and(|now| avoidance.until <= now)
            {
                waiting.avoids = None;
            }

            match offer(waiting) {
                Offered::Removed => {}
                // The lanes that this message excludes may have credit for the messages behind it.
                Offered::NoCredit(waiting) if self.may_others_pass(&waiting) => {
                    skipped.push(waiting)
                }
                Offered::NoCredit(waiting) => {
                    // The messages behind this one were not offered.
                    self.has_changed = true;
                    skipped.push(waiting);
                    break;
                }
                Offered::Unreadable(waiting) => unreadable.push(waiting),
            }
        }

        // The skipped messages return to the front, in their order.
        self.next_deadline = skipped.iter().filter_map(|waiting| Some(waiting.avoids?.until)).min();
        for waiting in skipped.into_iter().rev() {
            self.count_exclusions(&waiting);
            self.queue.push_front(waiting);
        }
        unreadable
    }

    /// Whether a message in the queue may find credit, although the message `refused` has found none.
    fn may_others_pass(&self, refused: &Waiting) -> bool {
        match &refused.message.meta.destination {
            // A receiver fails to decode messages by the thousand. Offering all of them again whenever the next
            // receiver has room for a few would take quadratic time. One that avoids a receiver needs its deadline.
            Destination::Unreadable(failed) if refused.avoids.is_none() && self.avoiding == 0 => {
                failed.iter().any(|receiver| self.may_go_to(*receiver))
            }
            _ => refused.is_restricted(),
        }
    }

    /// Removes the oldest dead letters until the rest are below [`MAX_LETTERS`] and [`MAX_LETTER_BYTES`]. One more
    /// letter of any size may then be added.
    pub(super) fn remove_excess_letters(&mut self) -> Vec<Waiting> {
        let mut count = 0;
        let mut bytes = 0;
        for letter in self.queue.iter().filter(|waiting| waiting.role == Role::Letter) {
            count += 1;
            bytes += letter.message.held();
        }

        let mut dropped = Vec::new();
        while count >= MAX_LETTERS || bytes >= MAX_LETTER_BYTES {
            let Some(letter) = self.remove_oldest_letter() else {
                break;
            };
            count -= 1;
            bytes -= letter.message.held();
            dropped.push(letter);
        }
        dropped
    }

    fn remove_oldest_letter(&mut self) -> Option<Waiting> {
        let position = self.queue.iter().position(|waiting| waiting.role == Role::Letter)?;
        let letter = self.queue.remove(position)?;
        self.uncount_exclusions(&letter);
        Some(letter)
    }

    /// Removes the messages for which `matches` returns true.
    pub(super) fn remove(&mut self, matches: impl Fn(&Message) -> bool) -> Vec<Waiting> {
        if !self.queue.iter().any(|waiting| matches(&waiting.message)) {
            return Vec::new();
        }

        let all = std::mem::take(&mut self.queue).into_iter();
        let (removed, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| matches(&waiting.message));
        self.queue = rest.into();
        self.has_changed = true;
        for waiting in &removed {
            self.uncount_exclusions(waiting);
        }
        removed
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Waiting> {
        self.queue.iter_mut()
    }

    /// Adds a message that enters the queue to the counts in `excluded`.
    fn count_exclusions(&mut self, waiting: &Waiting) {
        self.avoiding += usize::from(waiting.avoids.is_some());
        for receiver in waiting.excluded() {
            *self.excluded.entry(receiver).or_default() += 1;
        }
    }

    /// Subtracts a message that leaves the queue from the counts in `excluded`.
    fn uncount_exclusions(&mut self, waiting: &Waiting) {
        self.avoiding -= usize::from(waiting.avoids.is_some());
        for receiver in waiting.excluded() {
            if let Entry::Occupied(mut excluded) = self.excluded.entry(receiver) {
                *excluded.get_mut() -= 1;
                if *excluded.get() == 0 {
                    excluded.remove();
                }
            }
        }
    }
}

impl Waiting {
    /// Whether some receivers may not get the message now.
    fn is_restricted(&self) -> bool {
        self.avoids.is_some() || self.message.meta.destination != Destination::Any
    }

    /// Returns each receiver that must not get the message now, once.
    fn excluded(&self) -> impl Iterator<Item = ReceiverId> {
        let always = self.message.meta.destination.excluded();
        let avoided = self.avoids.map(|avoidance| avoidance.receiver);
        let only_now = avoided.filter(|receiver| !always.contains(receiver));
        always.iter().copied().chain(only_now)
    }
}
