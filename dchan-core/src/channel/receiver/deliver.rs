//! Passes messages from the inbox to the application, and acknowledges them.

use std::task::{Context, Poll, Waker, ready};

use serde::de::DeserializeOwned;

use super::{Metadata, RawReceiver, Unacked};
use crate::{
    Headers, NodeId, RecvError,
    channel::decode::{DecodedBatch, Item, ValueSlot},
    inbox::{AckUrgency, Batch, DecodeError, Next, State},
    lane::{Meta, Outcome, Volume},
    router::LocalItem,
    timers::on_delivery,
};

/// If a batch from a sender in this process has fewer messages than this, the receiver is outpacing the sender.
const SMALL_BATCH_LEN: u64 = 32;

impl RawReceiver {
    /// Settles the messages that `recv` has returned, hands all other messages back to their senders, and closes the
    /// receiver.
    pub(super) fn hand_back_rest(&mut self) {
        self.settle_unacked();
        self.inbox.record_taken(AckUrgency::None);
        let rest = self.batch.take().map(DecodedBatch::into_rest);
        self.inbox.with(|core| core.hand_back(rest, State::Closed));
        self.node.unregister_receiver(&self.inbox);
    }

    /// Closes the receiver, and hands `untaken` and all later messages back to their senders. `untaken` holds the last
    /// messages that the application received.
    ///
    /// Returns the messages of `untaken` that are already taken. If that is all of them, the receiver may still be
    /// open, and the caller must close it.
    pub(super) fn hand_back_untaken<T: 'static>(&mut self, mut untaken: Vec<T>) -> Vec<T> {
        let opened = self.unacked.split_off(self.unacked.len().saturating_sub(untaken.len()));
        let last = untaken.split_off(untaken.len() - opened.len());
        if last.is_empty() {
            return untaken;
        }
        self.account_for_unacked();
        self.inbox.record_taken(AckUrgency::None);
        // Messages that follow the untaken ones go back, too.
        self.returned = self.consumed.messages;
        let mut items: Vec<_> = last.into_iter().zip(opened).map(Unacked::into_item).collect();
        let mut batch = self.batch.take();
        let is_late = self.inbox.with(|core| {
            let is_late = core.state() == State::Stopped;
            if let Some(batch) = batch.as_mut().filter(|_| !is_late) {
                batch.put_back(&mut items);
            }
            core.hand_back(batch.map(DecodedBatch::into_rest), State::Closed);
            is_late
        });
        if is_late {
            untaken.extend(items.into_iter().map(|item| {
                item.meta.inspect(|meta| meta.settle(Outcome::Taken));
                item.value
            }));
        }
        untaken
    }

    /// Settles the messages that earlier calls returned as taken, if there are any.
    #[inline]
    pub(super) fn settle_unacked(&mut self) {
        // Either messages were returned and are not yet settled, or a call panicked before it could return one.
        if self.returned != self.consumed.messages {
            self.settle_unacked_now();
        }
    }

    /// Records the messages that earlier calls returned as taken, and acknowledges them now or later. Call it through
    /// [`settle_unacked`](Self::settle_unacked), which first checks that there are any.
    fn settle_unacked_now(&mut self) {
        let urgency = self.account_for_unacked();
        if self.returned != self.consumed.messages {
            self.skip_panicked();
        }
        self.send_ack(urgency);
    }

    /// Records in the inbox and in the receipts that the messages which earlier calls have returned are taken. Returns
    /// how soon they must be acknowledged.
    fn account_for_unacked(&mut self) -> AckUrgency {
        let bytes = self.unacked.iter().map(|unacked| unacked.bytes).sum();
        let urgency = self
            .unacked
            .iter()
            .map(|unacked| unacked.flags.into())
            .max()
            .unwrap_or_default();
        self.consumed += Volume::new(self.unacked.len() as u64, bytes);
        self.inbox.advance(self.consumed);
        for meta in self.unacked.drain(..).filter_map(|unacked| unacked.meta) {
            meta.settle(Outcome::Taken);
        }
        urgency
    }

    /// Settles a message that was lost because its decoding panicked, as if it could not be decoded. Otherwise all
    /// later counts would be wrong by one.
    #[cold]
    fn skip_panicked(&mut self) {
        if let Some(batch) = &mut self.batch {
            let (bytes, meta, from) = batch.lost(self.consumed.bytes);
            self.inbox.on_undecodable(from, &DecodeError::Panicked);
            self.skip(bytes, meta);
        }
    }

    /// Counts, logs and settles a message that cannot be decoded, and returns the error.
    #[cold]
    fn reject(&mut self, bytes: u64, meta: Option<Box<Meta>>, from: NodeId) -> RecvError {
        let why = self.batch.as_ref().map_or(DecodeError::Value, DecodedBatch::error);
        self.inbox.on_undecodable(from, &why);
        self.skip(bytes, meta);
        RecvError::Undecodable { from }
    }

    /// Settles a message that cannot be decoded.
    fn skip(&mut self, bytes: u64, meta: Option<Box<Meta>>) {
        self.forget_headers();
        self.inbox.skip(bytes);
        self.consumed += Volume::new(1, bytes);
        if let Some(meta) = meta {
            meta.settle(Outcome::Undecodable);
        }
    }

    /// Acknowledges taken messages immediately if `urgency` requires it, and otherwise later in a batch. If the current
    /// batch is empty, settles it and begins the next one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send_ack(&mut self, urgency: AckUrgency) {
        if self.undecodable.is_none() && self.batch.as_ref().is_none_or(DecodedBatch::is_empty) {
            self.end_batch(urgency);
        } else if urgency == AckUrgency::Now {
            self.inbox.record_taken(urgency);
        } else if urgency == AckUrgency::Soon {
            self.urgency = urgency;
        }
    }

    /// Settles the batch, which is empty, and begins the next one if it has arrived. Not inlined: this is called once
    /// per batch, and the caller once per message.
    #[inline(never)]
    fn end_batch(&mut self, urgency: AckUrgency) {
        let urgency = urgency.max(std::mem::take(&mut self.urgency));
        let ended = self.batch.take();
        let local = ended.as_ref().is_some_and(DecodedBatch::is_local);
        let spare = ended.and_then(DecodedBatch::into_spare);
        let (had, next) = (self.returned, self.inbox.end_batch(urgency, spare));
        let has = next.as_ref().map_or(0, |batch| batch.count);
        if let Some(batch) = next {
            self.begin(batch);
        }
        // A single message does not indicate that more will follow soon.
        self.caught_up = local && had + has > 1 && has < SMALL_BATCH_LEN;
    }

    /// Makes `batch` the current one, whose messages the application gets next.
    fn begin(&mut self, batch: Batch) {
        on_delivery();
        let settles_on_next = self.settings.settle_on_next;
        self.batch =
            Some(DecodedBatch::new(batch, &self.inbox.namespace, settles_on_next, self.own_values));
        (self.consumed, self.returned) = (Volume::default(), 0);
        self.yield_due = true;
    }

    /// Whether to yield before the next message, so that a sender in this process can build up a batch. Sender and
    /// receiver are many times slower if both lock the inbox for each message.
    #[inline]
    pub(super) fn take_yield(&mut self) -> bool {
        self.caught_up && std::mem::take(&mut self.caught_up)
    }
}

impl Unacked {
    /// Restores a message as it was in the batch.
    fn into_item<T>((value, Self { bytes, flags, meta }): (T, Self)) -> LocalItem<T> {
        // The size was a `u32` before.
        LocalItem { value, bytes: bytes as u32, flags, meta }
    }
}

impl RawReceiver {
    /// Appends up to `most` further messages that have already arrived to `buffer`. Stops at the end of the batch,
    /// because fast senders could otherwise keep this running indefinitely.
    pub(super) fn take_rest<T: DeserializeOwned + 'static>(
        &mut self,
        buffer: &mut Vec<T>,
        most: usize,
    ) {
        for _ in 0..most {
            let mut next = None;
            if self.returned > 0 {
                self.next_of_batch(&mut next);
            }
            let Some(value) = next else {
                return;
            };
            buffer.push(value);
        }
    }

    /// Puts the next message of the batch into `slot` without settling earlier ones.
    ///
    /// Leaves `slot` empty at the end of the batch, if its messages must be settled [one by
    /// one](DecodedBatch::is_one_by_one), or if they were handed back to their senders. Also leaves it empty for an
    /// undecodable message, whose error the next call of [`poll_with`](Self::poll_with) returns.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn next_of_batch(&mut self, slot: &mut dyn ValueSlot) {
        let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_one_by_one()) else {
            return;
        };
        if batch.is_empty() {
            return;
        }
        // Check this before removing the message: if everything was handed back to the senders in the meantime, a local
        // value must still be in the batch.
        self.returned += 1;
        if !self.inbox.begin_delivery(self.returned) {
            return self.discard_batch();
        }
        let item = match batch.next_record() {
            Some(record) => Some(record.decode(slot, &mut self.headers, &self.node)),
            None => batch.next(slot, &mut self.reassembly, &self.node),
        };
        let (Some(item), from) = (item, batch.from) else {
            return;
        };
        if !self.needs(&item) {
            return self.leave_out(item, from, slot);
        }
        if !item.is_decoded {
            self.returned -= 1;
            self.inbox.begin_delivery(self.returned);
            self.undecodable = Some(item);
            return;
        }
        let _only_fails_if_undecodable = self.deliver(item, from);
    }

    /// Like [`poll_with`](Self::poll_with), but first settles earlier messages, and respects tokio's task budget and
    /// the receiver's options.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll_with_budget(
        &mut self,
        cx: &mut Context<'_>,
        slot: &mut dyn ValueSlot,
    ) -> Poll<Result<Option<Metadata>, RecvError>> {
        self.settle_unacked();
        if self.yield_due {
            ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
            self.yield_due = false;
        }
        if self.options.is_some() {
            return self.poll_with_options(cx, slot);
        }
        self.poll_with(Some(cx.waker()), slot)
    }

    /// Polls for the next message, and puts its value into `slot`, which stays empty unless the result is `Some`.
    /// Earlier messages must be [settled](Self::settle_unacked). `waker` is woken when a message arrives.
    ///
    /// Optimized builds inline this into each caller, where the compiler knows the type of the slot and calls its
    /// decoder directly.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll_with(
        &mut self,
        waker: Option<&Waker>,
        slot: &mut dyn ValueSlot,
    ) -> Poll<Result<Option<Metadata>, RecvError>> {
        loop {
            let undecodable = self.undecodable.is_some();
            // The most common case needs none of the checks below.
            if !undecodable
                && let Some(batch) = &mut self.batch
                && let (from, Some(record)) = (batch.from, batch.next_record())
            {
                self.returned += 1;
                if !self.inbox.begin_delivery(self.returned) {
                    self.discard_batch();
                    continue;
                }
                let item = record.decode(slot, &mut self.headers, &self.node);
                return Poll::Ready(self.deliver(item, from).map(Some));
            }
            if let Some(batch) =
                self.batch.as_mut().filter(|batch| undecodable || !batch.is_empty())
            {
                self.returned += 1;
                if !self.inbox.begin_delivery(self.returned) {
                    self.discard_batch();
                    continue;
                }
                let from = batch.from;
                let item = if undecodable {
                    self.undecodable.take()
                } else {
                    batch.next(slot, &mut self.reassembly, &self.node)
                };
                if let Some(item) = item {
                    if !undecodable && !self.needs(&item) {
                        self.leave_out(item, from, slot);
                        self.settle_unacked();
                        continue;
                    }
                    return Poll::Ready(self.deliver(item, from).map(Some));
                }
            }
            match self.next_batch(waker) {
                Poll::Ready(Ok(true)) => {}
                Poll::Ready(Ok(false)) => return Poll::Ready(Ok(None)),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Drops a duplicate or stale broadcast. It counts as taken: the application already received it or a newer one.
    #[cold]
    fn leave_out(&mut self, item: Item, from: NodeId, slot: &mut dyn ValueSlot) {
        let _need_not_be_decodable = self.deliver(item, from);
        slot.clear();
        self.forget_headers();
    }

    /// Clears the headers of a message that the application does not get, because the next message may have none.
    fn forget_headers(&mut self) {
        if let Some(headers) = &mut self.headers {
            *headers = Headers::default();
        }
    }

    /// Ends the batch after the inbox has handed its messages back to their senders. Values from this process, which
    /// only the receiver still has, go back now.
    #[cold]
    fn discard_batch(&mut self) {
        // Local values exist only here, so they must go back to their sender.
        self.undecodable = None;
        let rest = self.batch.take().map(DecodedBatch::into_rest);
        self.inbox.with(|core| core.hand_back(rest, core.state()));
    }

    /// Replaces the current batch, which is finished, by the next one. Returns `false` if there will be none.
    fn next_batch(&mut self, waker: Option<&Waker>) -> Poll<Result<bool, RecvError>> {
        (self.batch, self.undecodable) = (None, None);
        (self.consumed, self.returned) = (Volume::default(), 0);
        Poll::Ready(match self.inbox.next(waker) {
            Next::Empty => return Poll::Pending,
            Next::Batch(batch) => {
                self.begin(batch);
                Ok(true)
            }
            Next::Lost(from) => Err(RecvError::SenderLost { from }),
            Next::Closed => {
                // The receiver may have closed by itself, and still be in the membership view.
                self.node.unregister_receiver(&self.inbox);
                Ok(false)
            }
            Next::Stopped => Err(RecvError::NodeStopped),
        })
    }

    /// Accounts for a decoded message. The message is taken now or, with `settle_on_next`, at the next call. An item without
    /// a value becomes an error.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn deliver(&mut self, item: Item, from: NodeId) -> Result<Metadata, RecvError> {
        let Item { is_decoded, flags, bytes, meta } = item;
        if flags.is_copy() && meta.is_none() {
            self.count_copy();
        }
        if !is_decoded {
            return Err(self.reject(bytes, meta, from));
        }
        if let (Some(meta), Some(headers)) = (&meta, &mut self.headers) {
            headers.clone_from(&meta.headers);
        }
        if self.settings.settle_on_next {
            self.unacked.push(Unacked { bytes, flags, meta });
        } else {
            self.consumed += Volume::new(1, bytes);
            self.inbox.advance(self.consumed);
            if let Some(meta) = meta {
                meta.settle(Outcome::Taken);
            }
            self.send_ack(flags.into());
        }
        Ok(Metadata { flags, from })
    }
}

#[cfg(test)]
#[path = "deliver_tests.rs"]
mod tests;
