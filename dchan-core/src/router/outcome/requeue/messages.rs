//! The queue of messages that are waiting to be rerouted, with their memory reservation.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    sync::Arc,
};

use crate::{
    ReceiverId,
    budget::{Budget, MemoryReservation},
    lane::{ReceiptCell, Requeued, SettledKeys},
    router::keys::KeyedMessages,
};

/// Messages that need another receiver, oldest first. Their memory is reserved in the budget of the node, and that of
/// removed ones until the change is [published](super::RequeueGuard::publish).
pub(in crate::router) struct RequeuedMessages {
    messages: VecDeque<Requeued>,
    held: u64,
    loan: MemoryReservation,
    /// How many of the messages must not go to which receivers.
    excluded: BTreeMap<ReceiverId, u64>,
    /// Messages or lanes have changed since all messages were [looked at](Router::place_requeued).
    has_changed: bool,
    /// Messages with a key. Only the receiver of that key may get them, so they wait apart from the others.
    keyed: KeyedMessages,
}

impl RequeuedMessages {
    /// An empty queue, which reserves memory for its messages in `budget`.
    pub(in crate::router) fn new(budget: Arc<Budget>) -> Self {
        let (messages, excluded, has_changed, keyed) = Default::default();
        let loan = MemoryReservation::new(budget);
        Self { messages, held: 0, loan, excluded, has_changed, keyed }
    }

    /// Reserves the memory in the budget for jobs from now on: they may wait for long, and other messages must not wait
    /// for that memory.
    pub(in crate::router) fn hold_as_jobs(&mut self, jobs: &Arc<Budget>) {
        if self.loan.move_to(jobs) {
            self.loan.cover(self.held);
        }
    }

    /// Schedules another pass over all messages, because each may have gained its first receiver or lost its last.
    pub(in crate::router) fn on_lanes_changed(&mut self) {
        self.has_changed = true;
        self.keyed.on_lanes_changed();
    }

    /// Whether messages or lanes have changed since the last full pass.
    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Records a full pass, after which no message can be assigned until something changes.
    pub(super) fn on_looked_at(&mut self) {
        self.has_changed = false;
    }

    /// How many messages have no key. Those that have one wait for a single receiver.
    pub(super) fn without_key(&self) -> usize {
        self.messages.len()
    }

    /// How many of these must not go to which receivers.
    pub(super) fn excluded(&self) -> &BTreeMap<ReceiverId, u64> {
        &self.excluded
    }

    /// The memory that the messages take, in bytes.
    pub(in crate::router) fn held(&self) -> u64 {
        self.held
    }

    pub(in crate::router) fn len(&self) -> usize {
        self.messages.len() + self.keyed.len()
    }

    pub(in crate::router) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Requeued> {
        self.messages.iter_mut().chain(self.keyed.iter_mut())
    }

    /// Adds messages that have left a lane or wait for the first one, and reserves memory for them.
    pub(in crate::router) fn extend(&mut self, messages: Vec<Requeued>) {
        let (keyed, others): (Vec<_>, Vec<_>) = messages.into_iter().partition(Requeued::is_keyed);
        self.held += keyed.iter().map(Requeued::held).sum::<u64>();
        self.keyed.extend(keyed);
        self.has_changed |= !others.is_empty();
        others.iter().for_each(|message| self.count(message));
        self.loan.cover(self.held);
        self.messages.extend(others);
    }

    /// The messages that have a key.
    pub(in crate::router) fn keyed(&self) -> &KeyedMessages {
        &self.keyed
    }

    /// As [`keyed`](Self::keyed), to change their order and receivers.
    pub(in crate::router) fn keyed_mut(&mut self) -> &mut KeyedMessages {
        &mut self.keyed
    }

    /// Adds a message with a key that was just sent, and reserves memory for it.
    pub(in crate::router) fn push_keyed(&mut self, message: Requeued) {
        self.held += message.held();
        self.loan.cover(self.held);
        self.keyed.push(message);
    }

    /// Removes the first message with a key of this receiver that may go there now. Others wait behind a job with their
    /// key.
    pub(in crate::router) fn pop_keyed(
        &mut self,
        receiver: ReceiverId,
        settled: &Arc<SettledKeys>,
        is_worker: bool,
    ) -> Option<Requeued> {
        loop {
            let message = self.keyed.pop(receiver)?;
            let held = message.held();
            let first =
                if is_worker { self.keyed.begin_job(message, settled) } else { Some(message) };
            if first.is_some() {
                self.held -= held;
                return first;
            }
        }
    }

    /// Puts a message back that was removed and that the lane to its receiver does not accept now.
    pub(in crate::router) fn put_back_keyed(&mut self, receiver: ReceiverId, message: Requeued) {
        self.held += message.held();
        self.keyed.put_back(receiver, message);
    }

    /// Removes all messages.
    pub(super) fn take_all(&mut self) -> Vec<Requeued> {
        let mut all: Vec<_> = std::iter::from_fn(|| self.pop_front()).collect();
        all.extend(self.keyed.take_all());
        self.held = 0;
        all
    }

    /// Drops the oldest dead letters until there are fewer than `most`, of fewer than `most_bytes` together. The caller
    /// may then add one of any size. Returns how many were dropped.
    pub(in crate::router) fn drop_oldest_letters(&mut self, most: usize, most_bytes: u64) -> u64 {
        let letters = || self.messages.iter().filter(|message| message.is_dead_letter());
        let (mut count, mut bytes) =
            (letters().count(), letters().map(Requeued::held).sum::<u64>());
        let mut dropped = 0;
        while count >= most || bytes >= most_bytes {
            let Some(at) = self.messages.iter().position(|message| message.is_dead_letter()) else {
                break;
            };
            let Some(letter) = self.messages.remove(at) else { break };
            self.uncount(&letter);
            (count, bytes) = (count - 1, bytes - letter.held());
            dropped += 1;
        }
        dropped
    }

    /// Takes out the message with that receipt.
    pub(in crate::router) fn remove(&mut self, receipt: &Arc<ReceiptCell>) -> Option<Requeued> {
        let is_it = |message: &Requeued| {
            message.receipt.as_ref().is_some_and(|known| Arc::ptr_eq(known, receipt))
        };
        let message = self.messages.remove(self.messages.iter().position(is_it)?)?;
        self.uncount(&message);
        Some(message)
    }

    /// Takes out the messages without a key for which `is` returns true.
    pub(in crate::router) fn take(&mut self, is: impl Fn(&Requeued) -> bool) -> Vec<Requeued> {
        let all = std::mem::take(&mut self.messages);
        let (taken, rest): (Vec<_>, Vec<_>) = all.into_iter().partition(is);
        self.messages = rest.into();
        taken.iter().for_each(|message| self.uncount(message));
        taken
    }

    /// Removes the oldest message.
    pub(super) fn pop_front(&mut self) -> Option<Requeued> {
        let message = self.messages.pop_front()?;
        self.uncount(&message);
        Some(message)
    }

    /// Puts a message back that was removed and found no lane.
    pub(super) fn push_front(&mut self, message: Requeued) {
        self.count(&message);
        self.messages.push_front(message);
    }

    fn count(&mut self, message: &Requeued) {
        self.held += message.held();
        for receiver in message.destination.excluded() {
            *self.excluded.entry(*receiver).or_default() += 1;
        }
    }

    fn uncount(&mut self, message: &Requeued) {
        self.held -= message.held();
        for receiver in message.destination.excluded() {
            if let Entry::Occupied(mut excluded) = self.excluded.entry(*receiver) {
                *excluded.get_mut() -= 1;
                if *excluded.get() == 0 {
                    excluded.remove();
                }
            }
        }
    }

    /// Whether any of the messages may go to this receiver, as far as that is known without a look at all of them.
    pub(super) fn may_go_to(&self, receiver: ReceiverId) -> bool {
        let excluded = self.excluded.get(&receiver).copied().unwrap_or_default();
        excluded < self.messages.len() as u64
    }

    /// Releases the memory of removed messages, as the lanes that have them reserve their own.
    pub(super) fn shrink_loan(&mut self) {
        self.loan.shrink_to(self.held);
    }
}
