//! The part of the backlog that any receiver may get, in FIFO order.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use tokio::time::Instant;

use super::{MAX_LETTERS, Offered, Role, Waiting};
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
        self.count(&waiting);
        self.queue.push_back(waiting);
    }

    pub(super) fn reconsider(&mut self) {
        self.has_changed = true;
    }

    pub(super) fn advance(&mut self, now: Instant) {
        self.now = Some(now);
        self.has_changed |= self.next_deadline.take_if(|deadline| *deadline <= now).is_some();
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// See [`Backlog::offer_unkeyed`](super::Backlog::offer_unkeyed).
    pub(super) fn offer(&mut self, mut offer: impl FnMut(Waiting) -> Offered) -> Vec<Waiting> {
        let (mut skipped, mut unreadable) = (Vec::new(), Vec::new());
        // A skipped message will describe its type to its receiver, which can then check the messages behind it.
        let mut soon_described = Vec::new();
        self.has_changed = false;
        while let Some(mut waiting) = self.queue.pop_front() {
            self.uncount(&waiting);
            waiting.avoids.take_if(|(_, until)| Some(*until) <= self.now);
            let of = waiting.message.content.rust_type();
            match offer(waiting) {
                Offered::Taken => {}
                Offered::NoCredit(waiting) if waiting.is_restricted() => {
                    let describes = waiting.message.content.describes_itself();
                    soon_described
                        .extend(of.filter(|of| describes && !soon_described.contains(of)));
                    skipped.push(waiting);
                }
                Offered::NoCredit(waiting) => {
                    // The messages behind it were not offered.
                    self.has_changed = true;
                    skipped.push(waiting);
                    break;
                }
                Offered::Unreadable(waiting)
                    if of.is_some_and(|of| soon_described.contains(&of)) =>
                {
                    skipped.push(waiting);
                }
                Offered::Unreadable(waiting) => unreadable.push(waiting),
            }
        }
        self.next_deadline = skipped.iter().filter_map(|waiting| Some(waiting.avoids?.1)).min();
        for waiting in skipped.into_iter().rev() {
            self.count(&waiting);
            self.queue.push_front(waiting);
        }
        unreadable
    }

    /// Removes the oldest dead letters until there are fewer than [`MAX_LETTERS`] allows. One more of any size may then
    /// be added.
    pub(super) fn make_room_for_letter(&mut self) -> Vec<Waiting> {
        let letters = self.queue.iter().filter(|waiting| waiting.role == Role::Letter);
        let add = |(count, bytes), letter: &Waiting| (count + 1, bytes + letter.message.held());
        let (mut count, mut bytes) = letters.fold((0, 0), add);
        let mut dropped = Vec::new();
        while (count >= MAX_LETTERS.0 || bytes >= MAX_LETTERS.1)
            && let Some(at) = self.queue.iter().position(|waiting| waiting.role == Role::Letter)
            && let Some(letter) = self.queue.remove(at)
        {
            self.uncount(&letter);
            (count, bytes) = (count - 1, bytes - letter.message.held());
            dropped.push(letter);
        }
        dropped
    }

    pub(super) fn remove(&mut self, is: impl Fn(&Message) -> bool) -> Vec<Waiting> {
        if !self.queue.iter().any(|waiting| is(&waiting.message)) {
            return Vec::new();
        }
        let all = std::mem::take(&mut self.queue).into_iter();
        let (removed, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| is(&waiting.message));
        self.queue = rest.into();
        self.has_changed = true;
        removed.iter().for_each(|waiting| self.uncount(waiting));
        removed
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Waiting> {
        self.queue.iter_mut()
    }

    fn count(&mut self, waiting: &Waiting) {
        waiting
            .excluded()
            .for_each(|receiver| *self.excluded.entry(receiver).or_default() += 1);
    }

    fn uncount(&mut self, waiting: &Waiting) {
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
    fn is_restricted(&self) -> bool {
        self.avoids.is_some() || self.message.meta.destination != Destination::Any
    }

    /// Returns each receiver that must not get the message now, once.
    fn excluded(&self) -> impl Iterator<Item = ReceiverId> {
        let lasting = self.message.meta.destination.excluded();
        let avoided = self.avoids.map(|(receiver, _)| receiver).filter(|it| !lasting.contains(it));
        lasting.iter().copied().chain(avoided)
    }
}
