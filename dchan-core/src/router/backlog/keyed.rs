//! The part of the backlog whose receivers are decided by keys, with the order of each key preserved.
//!
//! A job *blocks* its key from the moment when it is first offered to a worker until it is settled. Later messages with
//! that key wait *behind* it, and the first of them inherits the block (rule `job-keys`).
//!
//! A *slot* is a hash slot here: one of the 4,096 groups into which keys are hashed. All keys of a slot have the same
//! receiver, but a job blocks only its own key. A *returned* message was in a lane, and has come back without an
//! outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry};

use super::{Offered, Role, Waiting};
use crate::{
    ReceiverId,
    lane::{Key, Message},
};

/// Keyed messages. Each goes from `unassigned` to `by_receiver`, and from there into a lane or behind a job.
#[derive(Default)]
pub(in crate::router) struct Keyed {
    /// Messages whose receiver is not determined yet, oldest first.
    unassigned: VecDeque<Waiting>,
    /// Messages that wait for credit, by receiver. Returned jobs come first.
    by_receiver: BTreeMap<ReceiverId, VecDeque<Waiting>>,
    /// The hash slots of the messages in `by_receiver`. A later message of such a slot must go to the same receiver.
    slots: BTreeMap<usize, AssignedSlot>,
    /// The keys that an unsettled job blocks, and the messages behind each of these jobs.
    blocked: BTreeMap<Key, VecDeque<Waiting>>,
    /// How many messages are in `blocked`.
    blocked_len: usize,
}

/// A hash slot whose messages wait for credit.
struct AssignedSlot {
    receiver: ReceiverId,
    /// How many of its messages wait.
    messages: u64,
}

impl Keyed {
    pub(super) fn len(&self) -> usize {
        self.unblocked_len() + self.blocked_len
    }

    /// Returns how many messages wait, besides those behind a job.
    pub(in crate::router) fn unblocked_len(&self) -> usize {
        self.unassigned.len() + self.by_receiver.values().map(VecDeque::len).sum::<usize>()
    }

    /// Whether a job blocks this key.
    pub(in crate::router) fn is_blocked(&self, key: Key) -> bool {
        self.blocked.contains_key(&key)
    }

    /// Whether any job blocks its key.
    pub(in crate::router) fn has_blocked_keys(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the receivers for whose credit messages wait, and the number of messages for each.
    pub(in crate::router) fn demand(&self) -> impl Iterator<Item = (ReceiverId, u64)> {
        self.by_receiver.iter().map(|(receiver, queue)| (*receiver, queue.len() as u64))
    }

    /// Returns the receiver that messages in the slot of this key wait for. `None` if there are none.
    pub(in crate::router) fn receiver_of(&self, key: Key) -> Option<ReceiverId> {
        self.slots.get(&key.slot()).map(|slot| slot.receiver)
    }

    /// Whether messages wait that the next one with this key must not overtake on its way to `receiver`. These are the
    /// messages of its hash slot, and all others that wait for the credit of that receiver.
    pub(in crate::router) fn must_precede(&self, key: Key, receiver: ReceiverId) -> bool {
        self.receiver_of(key).is_some()
            || self.by_receiver.contains_key(&receiver)
            || self.unassigned.iter().any(|waiting| waiting.slot() == Some(key.slot()))
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.unassigned.push_back(waiting);
    }

    /// Adds messages that were sent before all others with their keys.
    pub(super) fn push_returned(&mut self, returned: Vec<Waiting>) {
        let (jobs, mut others): (VecDeque<_>, VecDeque<_>) =
            returned.into_iter().partition(Waiting::blocks_key);

        // Messages that block no key keep their order only by going before all that wait, also those with a receiver.
        if !others.is_empty() {
            self.forget_receivers();
            others.append(&mut self.unassigned);
            self.unassigned = others;
        }

        // A job that blocks its key cannot be overtaken, wherever it is.
        self.unassigned
            .extend(jobs.into_iter().map(|job| Waiting { role: Role::ReturnedJob, ..job }));
    }

    /// Makes [`assign`](Self::assign) determine the receiver of each message again.
    pub(super) fn forget_receivers(&mut self) {
        self.slots.clear();

        // A message with a receiver is older than the unassigned messages of its hash slot, so it goes before them.
        let assigned = std::mem::take(&mut self.by_receiver).into_values().flatten();
        for waiting in assigned.rev() {
            self.unassigned.push_front(waiting);
        }
    }

    /// Moves each unassigned message for whose key `find` has a receiver to the queue of that receiver.
    pub(super) fn assign(&mut self, mut find: impl FnMut(Key) -> Option<ReceiverId>) {
        // A hash slot may get a receiver at any moment of this pass. Once a message of the slot has found none, the
        // later ones are passed over too, or they would overtake it.
        let mut passed_over = BTreeSet::new();

        // Messages without a receiver go to the back again, so one round keeps their order.
        for _ in 0..self.unassigned.len() {
            let Some(waiting) = self.unassigned.pop_front() else {
                break;
            };

            let receiver = match waiting.message.meta.key {
                Some(key) if !passed_over.contains(&key.slot()) => {
                    self.receiver_of(key).or_else(|| find(key))
                }
                _ => None,
            };
            let Some(receiver) = receiver else {
                passed_over.extend(waiting.slot());
                self.unassigned.push_back(waiting);
                continue;
            };

            let queue = self.count_and_get_queue(receiver, waiting.slot());
            if waiting.role == Role::ReturnedJob {
                let behind_returned =
                    queue.partition_point(|other| other.role == Role::ReturnedJob);
                queue.insert(behind_returned, waiting);
            } else {
                queue.push_back(waiting);
            }
        }
    }

    /// Offers the queue of a receiver in order, until a message finds no credit. A message whose key is blocked moves
    /// behind its job instead. Removes and returns the messages that the receiver cannot decode.
    pub(super) fn offer(
        &mut self,
        receiver: ReceiverId,
        is_worker: bool,
        mut offer: impl FnMut(Waiting) -> Offered,
    ) -> Vec<Waiting> {
        let mut unreadable = Vec::new();
        while let Some(next) = self.pop(receiver) {
            let Some(waiting) = self.pass_or_block(next, is_worker) else {
                continue;
            };
            match offer(waiting) {
                Offered::Removed => {}
                Offered::Unreadable(waiting) => unreadable.push(waiting),
                Offered::NoCredit(waiting) => {
                    self.count_and_get_queue(receiver, waiting.slot()).push_front(waiting);
                    break;
                }
            }
        }
        unreadable
    }

    /// Passes the key on to the next job that waits behind the settled one, or unblocks it.
    pub(super) fn on_settled(&mut self, key: Key) {
        let Entry::Occupied(mut behind) = self.blocked.entry(key) else {
            return;
        };
        match behind.get_mut().pop_front() {
            Some(next) => {
                self.blocked_len -= 1;
                self.unassigned.push_back(Waiting { role: Role::BlocksKey, ..next });
            }
            None => {
                behind.remove();
            }
        }
    }

    /// Removes the messages for which `matches` returns true, except those behind a job.
    pub(super) fn remove(&mut self, matches: impl Fn(&Message) -> bool) -> Vec<Waiting> {
        let mut unblocked = self.unassigned.iter().chain(self.by_receiver.values().flatten());
        if !unblocked.any(|waiting| matches(&waiting.message)) {
            return Vec::new();
        }

        self.forget_receivers();
        let all = std::mem::take(&mut self.unassigned).into_iter();
        let (removed, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| matches(&waiting.message));
        self.unassigned = rest.into();
        removed
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Waiting> {
        let queues = self.by_receiver.values_mut().chain(self.blocked.values_mut());
        self.unassigned.iter_mut().chain(queues.flatten())
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = Waiting> {
        let queues = self.by_receiver.into_values().chain(self.blocked.into_values());
        self.unassigned.into_iter().chain(queues.flatten())
    }

    /// Returns the message if it may be offered. If a job blocks its key, the message waits behind that job instead. A
    /// job for a worker blocks its key from here on.
    fn pass_or_block(&mut self, waiting: Waiting, is_worker: bool) -> Option<Waiting> {
        if waiting.blocks_key() {
            // The job that blocks the key is this message itself.
            return Some(waiting);
        }
        let Some(key) = waiting.message.meta.key else {
            return Some(waiting);
        };

        match self.blocked.entry(key) {
            Entry::Vacant(_) if !is_worker => Some(waiting),
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                Some(Waiting { role: Role::BlocksKey, ..waiting })
            }
            Entry::Occupied(behind) => {
                behind.into_mut().push_back(waiting);
                self.blocked_len += 1;
                None
            }
        }
    }

    /// Counts one more message of `slot` for a receiver, and returns the queue that the caller must add it to.
    fn count_and_get_queue(
        &mut self,
        receiver: ReceiverId,
        slot: Option<usize>,
    ) -> &mut VecDeque<Waiting> {
        if let Some(slot) = slot {
            let assigned = self.slots.entry(slot).or_insert(AssignedSlot { receiver, messages: 0 });
            assigned.messages += 1;
        }
        self.by_receiver.entry(receiver).or_default()
    }

    /// Removes the first message for a receiver.
    fn pop(&mut self, receiver: ReceiverId) -> Option<Waiting> {
        let queue = self.by_receiver.get_mut(&receiver)?;
        let waiting = queue.pop_front()?;
        if queue.is_empty() {
            self.by_receiver.remove(&receiver);
        }

        if let Some(slot) = waiting.slot()
            && let Entry::Occupied(mut assigned) = self.slots.entry(slot)
        {
            assigned.get_mut().messages -= 1;
            if assigned.get().messages == 0 {
                assigned.remove();
            }
        }
        Some(waiting)
    }
}

impl Waiting {
    /// The hash slot of the message's key.
    fn slot(&self) -> Option<usize> {
        self.message.meta.key.map(Key::slot)
    }
}
