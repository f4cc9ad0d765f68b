//! The backlog of keyed messages that cannot enter a lane yet.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use crate::{
    ReceiverId,
    lane::{Key, Requeued, SettledKeys},
    router::Route,
};

/// The keyed messages that are waiting in this process: for credit, for a receiver, or behind a job with the same key.
#[derive(Default)]
pub(in crate::router) struct KeyedMessages {
    /// Messages whose receiver is not determined yet, oldest first.
    new: VecDeque<Requeued>,
    /// Messages that wait for credit, by receiver.
    by_receiver: BTreeMap<ReceiverId, VecDeque<Requeued>>,
    /// The slots of these messages: the receiver of each, and how many wait for it. The next ones must follow them.
    slots: BTreeMap<usize, (ReceiverId, u64)>,
    /// The messages behind a job that is not settled, by their key.
    behind_jobs: BTreeMap<Key, VecDeque<Requeued>>,
    len: usize,
}

impl KeyedMessages {
    pub(in crate::router) fn len(&self) -> usize {
        self.len
    }

    /// Whether messages wait, besides those behind a job.
    pub(in crate::router) fn may_be_placed(&self) -> bool {
        !self.new.is_empty() || !self.by_receiver.is_empty()
    }

    pub(in crate::router) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Requeued> {
        let queues = self.by_receiver.values_mut().chain(self.behind_jobs.values_mut());
        self.new.iter_mut().chain(queues.flatten())
    }

    /// How many messages wait for credit of each receiver.
    pub(in crate::router) fn needs(&self) -> BTreeMap<ReceiverId, u64> {
        let len = |(receiver, queue): (&ReceiverId, &VecDeque<_>)| (*receiver, queue.len() as u64);
        self.by_receiver.iter().map(len).collect()
    }

    /// Whether messages wait that the next one with this key must not overtake on its way to `receiver`.
    pub(super) fn must_precede(&self, key: Key, receiver: ReceiverId) -> bool {
        let in_slot = |message: &Requeued| message.key.is_some_and(|it| it.slot() == key.slot());
        self.receiver_of(key).is_some()
            || self.by_receiver.contains_key(&receiver)
            || self.new.iter().any(in_slot)
    }

    /// The receiver that messages with the slot of this key wait for. `None` if there are none.
    pub(super) fn receiver_of(&self, key: Key) -> Option<ReceiverId> {
        self.slots.get(&key.slot()).map(|(receiver, _)| *receiver)
    }

    /// Whether messages wait for a receiver for which `is` returns `true`.
    pub(super) fn wait_for(&self, is: impl Fn(&ReceiverId) -> bool) -> bool {
        self.by_receiver.keys().any(is)
    }

    /// Adds a message that was just sent.
    pub(in crate::router) fn push(&mut self, message: Requeued) {
        self.len += 1;
        self.new.push_back(message);
    }

    /// Adds messages that have left a lane. They were sent before all others with their keys.
    pub(in crate::router) fn extend(&mut self, returned: Vec<Requeued>) {
        self.len += returned.len();
        // The others with the key of such a job wait behind it.
        let (jobs, mut first): (VecDeque<_>, VecDeque<_>) =
            returned.into_iter().partition(Requeued::holds_key);
        if !first.is_empty() {
            self.on_lanes_changed();
            first.append(&mut self.new);
            self.new = first;
        }
        self.new.extend(jobs);
    }

    /// Determines the receiver of each message again, as the lanes have changed.
    pub(in crate::router) fn on_lanes_changed(&mut self) {
        self.slots.clear();
        let mut all: VecDeque<_> =
            std::mem::take(&mut self.by_receiver).into_values().flatten().collect();
        all.append(&mut self.new);
        self.new = all;
    }

    /// Determines the receivers of new messages. `find` returns the lane for a key, or `None` if it has none now.
    pub(super) fn sort(&mut self, mut find: impl FnMut(Key) -> Option<Route>) {
        if self.new.is_empty() {
            return;
        }
        // A slot may get a lane at any moment. Then the messages that are passed over must still be the first.
        let mut passed_over = BTreeSet::new();
        for message in std::mem::take(&mut self.new) {
            let key = message.key.filter(|key| !passed_over.contains(&key.slot()));
            let found = key.and_then(|key| {
                self.receiver_of(key).or_else(|| find(key).map(|route| route.receiver()))
            });
            match found {
                Some(receiver) => {
                    self.count(receiver, &message);
                    self.by_receiver.entry(receiver).or_default().push_back(message);
                }
                None => {
                    passed_over.extend(message.key.map(Key::slot));
                    self.new.push_back(message);
                }
            }
        }
    }

    /// Removes the first message for a receiver.
    pub(in crate::router) fn pop(&mut self, receiver: ReceiverId) -> Option<Requeued> {
        let queue = self.by_receiver.get_mut(&receiver)?;
        let message = queue.pop_front();
        if queue.is_empty() {
            self.by_receiver.remove(&receiver);
        }
        let message = message?;
        self.len -= 1;
        if let Some(slot) = message.key.map(Key::slot)
            && let Some((_, count)) = self.slots.get_mut(&slot)
        {
            *count -= 1;
            if *count == 0 {
                self.slots.remove(&slot);
            }
        }
        Some(message)
    }

    /// Counts a message that is added to those of a receiver.
    fn count(&mut self, receiver: ReceiverId, message: &Requeued) {
        if let Some(key) = message.key {
            self.slots.entry(key.slot()).or_insert((receiver, 0)).1 += 1;
        }
    }

    /// Puts a message back that the lane to its receiver does not accept now.
    pub(in crate::router) fn put_back(&mut self, receiver: ReceiverId, message: Requeued) {
        self.len += 1;
        self.count(receiver, &message);
        self.by_receiver.entry(receiver).or_default().push_front(message);
    }

    /// Returns the message if it may go to a worker. Until it is settled, others with its key may not: if there is such
    /// a job, the message waits behind it.
    pub(in crate::router) fn begin_job(
        &mut self,
        mut message: Requeued,
        settled: &Arc<SettledKeys>,
    ) -> Option<Requeued> {
        let Some(key) = message.key.filter(|_| !message.holds_key()) else { return Some(message) };
        if let Some(behind) = self.behind_jobs.get_mut(&key) {
            behind.push_back(message);
            self.len += 1;
            return None;
        }
        self.behind_jobs.insert(key, VecDeque::new());
        message.receipt().hold_key(key, settled);
        Some(message)
    }

    /// Lets the next message with that key go to a worker, as the job before it is settled.
    pub(super) fn end_job(&mut self, key: Key, settled: &Arc<SettledKeys>) {
        let Some(behind) = self.behind_jobs.get_mut(&key) else { return };
        match behind.pop_front() {
            Some(mut next) => {
                next.receipt().hold_key(key, settled);
                self.new.push_back(next);
            }
            None => {
                self.behind_jobs.remove(&key);
            }
        }
    }

    /// Removes all messages.
    pub(in crate::router) fn take_all(&mut self) -> Vec<Requeued> {
        let Self { new, by_receiver, behind_jobs, .. } = std::mem::take(self);
        let queues = by_receiver.into_values().chain(behind_jobs.into_values());
        new.into_iter().chain(queues.flatten()).collect()
    }
}
