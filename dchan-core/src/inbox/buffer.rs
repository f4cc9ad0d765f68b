//! The messages of an inbox, from their arrival until they are settled. It knows a lane only by its account.
//!
//! With `settle_on_next`, one `recv_many` returns the messages of several batches, and only the next call settles them.
//! All but the last of these batches are *held* until then.

use std::{collections::VecDeque, sync::Arc};

use super::{AnnouncedType, Batch, Body, FencedJob, InboxJobId, job::PoppedJob};
use crate::{
    NodeId,
    lane::{AccountId, ErasedQueue, Volume},
};

/// The batches that wait for the receiver, and how far it is in those that it has begun.
#[derive(Default)]
pub(super) struct Buffer {
    /// The batches of all lanes that wait for the receiver, in the order of their arrival.
    queue: VecDeque<Batch>,
    /// An empty queue of values, for the next message of a sender in this process.
    spare: Option<Box<dyn ErasedQueue>>,
    current: Option<CurrentBatch>,
    /// The batches before `current` that are not settled yet, oldest first.
    held: Vec<CurrentBatch>,
    /// How many messages of the receiver's batch were settled when the inbox handed the others back. The receiver must
    /// deliver exactly these to the application. A second hand-back finds no current batch, and leaves this number.
    settled_at_hand_back: Option<u64>,
}

/// The batch that the receiver is currently consuming.
struct CurrentBatch {
    account: AccountId,
    /// The messages of the batch that are settled.
    settled: Volume,
    /// All messages of the batch.
    total: Volume,
}

/// A batch that a closing receiver has begun.
pub(crate) struct BegunBatch {
    /// The unsettled messages that the application keeps.
    pub(crate) taken: Volume,
    /// The messages behind them.
    pub(crate) rest: Batch,
}

/// A message of a sender in this process, without its content.
pub(super) struct LocalMessage {
    pub(super) account: AccountId,
    pub(super) from: NodeId,
    /// Its number in the lane.
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) announced_type: Option<Arc<AnnouncedType>>,
}

/// A job that has left the buffer.
pub(super) struct RemovedJob {
    pub(super) id: InboxJobId,
    pub(super) from: NodeId,
    /// `None` if the type is known to fit.
    pub(super) announced_type: Option<Arc<AnnouncedType>>,
    pub(super) content: PoppedJob,
}

impl Buffer {
    /// Whether no batch waits. The receiver may still be in its current one.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, batch: Batch) {
        self.queue.push_back(batch);
    }

    /// Stores a message of a sender in this process, whose content comes from `put`: see
    /// [`Core::put_local`](super::Core::put_local).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn put_local(
        &mut self,
        message: LocalMessage,
        put: impl FnOnce(Option<&mut Body>, &mut Option<Box<dyn ErasedQueue>>) -> Option<Body>,
    ) {
        let LocalMessage { account, from, number: first, bytes, announced_type } = message;

        let mut last = self.queue.back_mut().filter(|batch| batch.account == account);
        let body = put(last.as_mut().map(|batch| &mut batch.body), &mut self.spare);
        if let Some(body) = body {
            self.queue.push_back(Batch {
                account,
                from,
                first,
                count: 1,
                bytes,
                body,
                announced_type,
            });
        } else if let Some(batch) = last {
            batch.count += 1;
            batch.bytes += bytes;
        }
    }

    /// Keeps an empty queue of values for reuse, unless there is one already.
    pub(super) fn keep_spare(&mut self, spare: Option<Box<dyn ErasedQueue>>) {
        if self.spare.is_none() {
            self.spare = spare;
        }
    }

    /// Whether an empty queue is kept for the next message of a sender in this process.
    #[cfg(test)]
    pub(super) fn has_spare(&self) -> bool {
        self.spare.is_some()
    }

    /// Removes the next batch from the queue, and makes it the current one.
    #[inline]
    pub(super) fn begin_next(&mut self) -> Option<Batch> {
        let batch = self.queue.pop_front()?;
        self.current = Some(CurrentBatch {
            account: batch.account,
            settled: Volume::default(),
            total: Volume::new(batch.count, batch.bytes),
        });
        Some(batch)
    }

    /// Records that the receiver has taken `consumed`, counted from the start of the current batch. Returns the lane of
    /// that batch, and how much of this is new.
    #[inline]
    pub(super) fn on_taken(&mut self, consumed: Volume) -> Option<(AccountId, Volume)> {
        let current = self.current.as_mut()?;
        let newly_taken = consumed.saturating_sub(current.settled);
        if newly_taken.messages > 0 {
            current.settled = consumed;
        }
        Some((current.account, newly_taken))
    }

    /// Records that the receiver has skipped the next message of the current batch. Returns the lane of that batch.
    pub(super) fn on_skipped(&mut self, message: Volume) -> Option<AccountId> {
        let current = self.current.as_mut()?;
        current.settled += message;
        Some(current.account)
    }

    /// Returns the lane of the current batch, if the receiver is still in the middle of that.
    #[inline]
    pub(super) fn unsettled_lane(&self) -> Option<AccountId> {
        let current = self.current.as_ref()?;
        (current.settled.messages < current.total.messages).then_some(current.account)
    }

    #[inline]
    pub(super) fn end_current(&mut self) {
        self.current = None;
    }

    /// Holds the current batch, unless no batch can follow it. Returns whether one can.
    pub(super) fn hold_current(&mut self) -> bool {
        // The receiver drops a retained broadcast that is stale. As a value, it could then not go back to its sender
        // together with the messages before it.
        if self.queue.front().is_none_or(Batch::begins_with_retained_value) {
            return false;
        }

        self.held.extend(self.current.take());
        true
    }

    /// Removes the held batches. Returns the lane of each, and its unsettled messages.
    pub(super) fn take_held(&mut self) -> impl Iterator<Item = (AccountId, Volume)> + use<> {
        let held = std::mem::take(&mut self.held);
        held.into_iter()
            .map(|batch| (batch.account, batch.total.saturating_sub(batch.settled)))
    }

    /// Forgets the held batches, because the caller knows better how much of them is taken.
    pub(super) fn forget_held(&mut self) {
        self.held.clear();
    }

    /// Puts what is left of these batches back in front of the queue. Returns the oldest batch, which it removes.
    pub(super) fn put_back(&mut self, begun: Vec<BegunBatch>) -> Option<Batch> {
        for batch in begun.into_iter().rev() {
            self.queue.push_front(batch.rest);
        }
        self.queue.pop_front()
    }

    /// Ends the current batch, of which `rest` is left, and removes all batches, to be handed back. Oldest first.
    pub(super) fn hand_back(&mut self, rest: Option<Batch>) -> Vec<Batch> {
        if let Some(current) = self.current.take() {
            self.settled_at_hand_back = Some(current.settled.messages);
        }
        rest.into_iter().chain(self.queue.drain(..)).collect()
    }

    /// Keeps batches that could not be [handed back](Self::hand_back) yet.
    pub(super) fn keep(&mut self, batches: Vec<Batch>) {
        self.queue.extend(batches);
    }

    /// Whether the receiver may deliver the message at `position` in its batch, from 1 on, to the application. If not,
    /// the message goes back to its sender.
    pub(super) fn may_deliver(&self, position: u64) -> bool {
        self.settled_at_hand_back.is_none_or(|settled| position <= settled)
    }

    /// Removes the next message, as a job. A worker has no current batch.
    #[inline]
    pub(super) fn pop_job(&mut self) -> Option<RemovedJob> {
        let batch = self.queue.front_mut()?;
        let id = InboxJobId { account: batch.account, number: batch.first };
        let from = batch.from;
        let announced_type = match &batch.announced_type {
            Some(announced) if !announced.fits() => Some(announced.clone()),
            _ => None,
        };

        let content = batch.pop()?;
        if batch.count == 0 {
            self.queue.pop_front();
        }
        Some(RemovedJob { id, from, announced_type, content })
    }

    /// How many jobs wait here.
    pub(super) fn jobs(&self) -> u64 {
        self.queue.iter().map(|batch| batch.count).sum()
    }

    /// The fenced jobs that wait here.
    pub(super) fn fenced_jobs(&self) -> impl Iterator<Item = FencedJob> {
        self.queue.iter().flat_map(Batch::fenced_jobs)
    }

    /// The messages that are not taken. `progress` says how far the receiver is in its current batch.
    pub(super) fn queued(&self, progress: Volume) -> Volume {
        let mut queued = Volume::default();
        for batch in &self.queue {
            queued += Volume::new(batch.count, batch.bytes);
        }
        if let Some(current) = &self.current {
            queued += current.total.saturating_sub(progress);
        }
        for batch in &self.held {
            queued += batch.total.saturating_sub(batch.settled);
        }
        queued
    }

    /// Counts the messages that the application has yet to get, up to `max`. It has got `delivered` of the current batch.
    pub(super) fn waiting(&self, delivered: u64, max: u64) -> u64 {
        let current = self.current.as_ref().map_or(0, |current| current.total.messages);
        let mut waiting = current.saturating_sub(delivered);
        for batch in &self.queue {
            // Each of many thousand messages may be a batch of its own.
            if waiting >= max {
                break;
            }
            waiting += batch.count;
        }
        waiting.min(max)
    }
}
