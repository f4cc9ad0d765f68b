//! Passes messages from the inbox to the application, and acknowledges them.
//!
//! [`RawReceiver::poll_with`] is the path of a message. The receiver works through its batch without the inbox's lock,
//! while a stopping node may hand that batch back on another thread. So the receiver announces each message with
//! [`Inbox::begin_delivery`](crate::inbox::Inbox::begin_delivery) before it removes the message from the batch.
//!
//! A message passes these stages, in which it is counted in the field of the same name:
//!
//! - It is `returned` from that announcement on, because the receive call is about to give it to the application. A
//!   message that goes to its sender again is *handed back* instead.
//! - With `settle_on_next`, it then waits in `unacked` until the next receive call. If `recv_many` goes on to another
//!   batch, it waits in `held`.
//! - It is `consumed`, or *settled*, once it counts as taken or as undecodable. `Inbox::advance` publishes that count
//!   without a lock, and the inbox acknowledges it to the sender later. `Meta::settle` resolves the receipt that a
//!   sender in this process may have.
//!
//! A `slot` is the variable that the message is decoded into. A *copy* is the message of a broadcast. It is *stale* if
//! it repeats a retained broadcast (`keep_last`) and the application has had that one or a newer one.

use std::task::{Context, Poll, Waker, ready};

use serde::de::DeserializeOwned;

use super::{
    Metadata, RawReceiver, Unacked,
    held::{HeldBatch, settle_receipts, volume_of},
};
use crate::{
    Headers, NodeId, RecvError,
    channel::decode::{DecodedBatch, Item, ValueSlot},
    inbox::{AckUrgency, Batch, Body, DecodeError, Next, State},
    lane::{Outcome, Volume},
    timers::on_delivery,
};

/// If a batch from a sender in this process has fewer messages than this, the receiver is outpacing the sender.
const SMALL_BATCH_LEN: u64 = 32;

/// The result of asking the inbox for another batch.
enum NextBatch {
    /// The receiver has a new current batch.
    Begun,
    /// The receiver is closed, so there will be no more batches.
    Closed,
}

impl RawReceiver {
    /// Settles the messages that `recv` has returned, hands all other messages back to their senders, and closes the
    /// receiver.
    pub(super) fn hand_back_rest(&mut self) {
        self.settle_unacked();
        self.inbox.record_taken(AckUrgency::None);

        let rest = self.take_batch().map(DecodedBatch::into_rest);
        self.inbox.with(|core| core.hand_back(rest, State::Closed));
        self.node.unregister_receiver(&self.inbox);
    }

    /// Closes the receiver, and hands `untaken` and all later messages back to their senders. `untaken` holds the last
    /// messages that the application received.
    ///
    /// Returns the messages of `untaken` that are already taken. If that is all of them, the receiver may still be
    /// open, and the caller must close it.
    pub(super) fn hand_back_untaken<T: 'static>(&mut self, mut untaken: Vec<T>) -> Vec<T> {
        if untaken.is_empty() {
            return untaken;
        }
        let mut batches = self.take_unsettled_batches();
        if batches.is_empty() {
            return untaken;
        }

        let mut kept = Vec::new();
        // The application's `Drop` must not run under the lock.
        let mut unneeded = Vec::new();
        self.inbox.with(|core| {
            // When the node stopped, the inbox counted all returned messages as taken. The application has to keep them.
            if core.state() != State::Stopped {
                for batch in batches.iter_mut().rev() {
                    unneeded.push(batch.put_back(&mut untaken));
                }
            }

            let begun = batches.into_iter().map(|batch| batch.divide(&mut kept)).collect();
            core.hand_back_begun(begun);
        });

        settle_receipts(&mut kept);
        untaken
    }

    /// Removes the held batches and the current one, oldest first. Returns none if no message can go back any more.
    fn take_unsettled_batches(&mut self) -> Vec<HeldBatch> {
        if self.unacked.is_empty() && self.held.is_empty() {
            return Vec::new();
        }
        let has_panicked = self.has_lost_message();
        let Some(mut batch) = self.take_batch() else {
            return Vec::new();
        };
        if has_panicked {
            batch.put_back_unreadable();
        }

        // The application does not have a stale broadcast. If earlier messages go back, it must go back with them.
        self.unacked.pop_if(|last| last.is_stale);

        self.inbox.record_taken(AckUrgency::None);
        self.returned = self.consumed.messages;
        self.held.push(HeldBatch { batch, unacked: std::mem::take(&mut self.unacked) });
        std::mem::take(&mut self.held)
    }

    /// Removes the current batch in order to hand it back, including a message whose error was not returned yet.
    fn take_batch(&mut self) -> Option<DecodedBatch> {
        let mut batch = self.batch.take()?;
        if self.undecodable.take().is_some() {
            batch.put_back_unreadable();
        }
        Some(batch)
    }

    /// Settles the messages that earlier calls returned as taken, if there are any.
    #[inline]
    pub(super) fn settle_unacked(&mut self) {
        // Either messages were returned and are not yet settled, or a call panicked before it could return one.
        if self.returned != self.consumed.messages || !self.held.is_empty() {
            self.settle_unacked_now();
        }
    }

    /// Records the messages that earlier calls returned as taken, and acknowledges them now or later. Call it through
    /// [`settle_unacked`](Self::settle_unacked), which first checks that there are any.
    fn settle_unacked_now(&mut self) {
        let urgency = self.count_unacked_as_taken();
        // A message that still counts as returned has never reached the application.
        if self.returned != self.consumed.messages {
            self.skip_panicked();
        }
        self.ack_or_end_batch(urgency);
    }

    /// Records in the inbox and in the receipts that the messages which earlier calls have returned are taken. Returns
    /// how soon they must be acknowledged.
    fn count_unacked_as_taken(&mut self) -> AckUrgency {
        if !self.held.is_empty() {
            self.inbox.with(|core| core.settle_held());
            for mut batch in std::mem::take(&mut self.held) {
                settle_receipts(&mut batch.unacked);
            }
        }

        let urgency = self
            .unacked
            .iter()
            .map(|unacked| unacked.flags.into())
            .max()
            .unwrap_or_default();

        self.consumed += volume_of(&self.unacked);
        self.inbox.advance(self.consumed);

        settle_receipts(&mut self.unacked);
        if self.undecodable.is_none() {
            self.forget_originals();
        }
        urgency
    }

    /// Drops the originals of converted messages that are settled. A sender in one of them keeps its channel open.
    fn forget_originals(&mut self) {
        if let Some(batch) = &mut self.batch {
            batch.forget_originals();
        }
    }

    /// Settles a message that was lost because its decoding panicked, as if it could not be decoded. Otherwise all
    /// later counts would be wrong by one.
    #[cold]
    fn skip_panicked(&mut self) {
        if let Some(batch) = &mut self.batch {
            let lost = batch.take_lost(self.consumed.bytes);
            self.inbox.on_undecodable(batch.from, &DecodeError::Panicked);
            self.skip(lost.bytes, lost.body);
        }
    }

    /// Counts, logs and settles a message that cannot be decoded, and returns the error.
    #[cold]
    fn reject(&mut self, bytes: u64, from: NodeId) -> RecvError {
        let why = self.batch.as_ref().map_or(DecodeError::Value, DecodedBatch::error);
        self.inbox.on_undecodable(from, &why);

        let message = self.batch.as_mut().and_then(DecodedBatch::take_unreadable);
        self.skip(bytes, message);
        RecvError::Undecodable { from }
    }

    /// Settles a message that cannot be decoded. Its sender offers it to other receivers, and needs `message` for that
    /// if it is in this process.
    fn skip(&mut self, bytes: u64, message: Option<Body>) {
        self.forget_headers();
        self.forget_originals();
        self.inbox.skip(bytes, message);
        self.consumed += Volume::new(1, bytes);
    }

    /// Acknowledges taken messages immediately if `urgency` requires it, and otherwise later in a batch. If the current
    /// batch is empty, settles it and begins the next one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ack_or_end_batch(&mut self, urgency: AckUrgency) {
        if self.undecodable.is_none() && self.batch.as_ref().is_none_or(DecodedBatch::is_empty) {
            self.end_batch(urgency);
        } else if urgency == AckUrgency::Now {
            self.inbox.record_taken(urgency);
        } else if urgency == AckUrgency::Soon {
            // The end of the batch is soon enough, and takes the lock anyway.
            self.urgency = urgency;
        }
    }

    /// Settles the batch, which is empty, and begins the next one if it has arrived. Not inlined: this is called once
    /// per batch, and the caller once per message.
    #[inline(never)]
    fn end_batch(&mut self, urgency: AckUrgency) {
        let urgency = urgency.max(std::mem::take(&mut self.urgency));
        let ended = self.batch.take();
        let was_local = ended.as_ref().is_some_and(DecodedBatch::is_local);
        let ended_len = self.returned;
        let spare = ended.and_then(DecodedBatch::into_spare);

        let next = self.inbox.end_batch(urgency, spare);
        let next_len = next.as_ref().map_or(0, |batch| batch.count);
        if let Some(batch) = next {
            self.begin_batch(batch);
        }

        // A single message does not indicate that more will follow soon.
        let is_streaming = ended_len + next_len > 1;
        self.caught_up = was_local && is_streaming && next_len < SMALL_BATCH_LEN;
    }

    /// Makes `batch` the current one, whose messages the application gets next.
    fn begin_batch(&mut self, batch: Batch) {
        // The application may block its thread with these messages, so the watchdog for blocked threads must be alert.
        on_delivery();

        // A sender in this process tells of a gap before it sends the next copy, so its values need no check each.
        self.looks_ahead = !matches!(batch.body, Body::Values(_));
        if self.inbox.missed.expects_gaps() {
            self.check_for_gaps();
        }

        let settles_on_next = self.settings.settle_on_next;
        self.batch = Some(DecodedBatch::new(batch, settles_on_next, self.own_values));
        self.consumed = Volume::default();
        self.returned = 0;
        self.must_charge_budget = true;
    }

    /// Returns `true` once after the receiver has caught up with a sender in this process. The caller then yields, so
    /// that the sender can build up a batch. Sender and receiver are many times slower if both lock the inbox for each
    /// message.
    #[inline]
    pub(super) fn take_yield(&mut self) -> bool {
        if !self.caught_up {
            return false;
        }
        self.caught_up = false;
        true
    }
}

impl RawReceiver {
    /// Appends up to `max` further messages to `buffer`. Takes only those that have arrived so far, because fast
    /// senders could otherwise keep this running indefinitely.
    pub(super) fn take_rest<T: DeserializeOwned + 'static>(
        &mut self,
        buffer: &mut Vec<T>,
        max: usize,
    ) {
        for _ in 0..self.inbox.waiting(max) {
            let mut next = None;
            let may_go_on = self.next_arrived(&mut next);
            if let Some(value) = next {
                buffer.push(value);
            }
            if !may_go_on {
                return;
            }
        }
    }

    /// Begins the next batch without settling the current one, which is empty. Returns whether there is a next one.
    #[inline(never)]
    fn hold_batch(&mut self) -> bool {
        let Some(next) = self.inbox.hold_batch() else {
            return false;
        };

        if let Some(batch) = self.batch.take() {
            self.held.push(HeldBatch { batch, unacked: std::mem::take(&mut self.unacked) });
        }
        self.begin_batch(next);
        true
    }

    /// Puts the next message into `slot` without settling earlier ones, and returns whether the same receive call may
    /// take another.
    ///
    /// Leaves `slot` empty if there is no message, or if it is stale or undecodable.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn next_arrived(&mut self, slot: &mut dyn ValueSlot) -> bool {
        // Without `settle_on_next`, the last message of a batch has begun the next batch already.
        let is_used_up = self.batch.as_ref().is_some_and(DecodedBatch::is_empty);
        if is_used_up && !self.hold_batch() {
            return false;
        }
        let Some(batch) = &mut self.batch else {
            return false;
        };
        let from = batch.from;

        // The delivery is announced before the message is removed: if everything was handed back to the senders in the
        // meantime, a local value must still be in the batch.
        let item = if let Some(record) = batch.next_record() {
            self.returned += 1;
            if !self.inbox.begin_delivery(self.returned) {
                self.discard_batch();
                return false;
            }
            Some(record.decode(slot, &mut self.headers, &self.node))
        } else {
            // The first copy after a gap has a mark, so it is none of those records.
            if self.is_gap_next() {
                return false;
            }
            self.returned += 1;
            if !self.inbox.begin_delivery(self.returned) {
                self.discard_batch();
                return false;
            }
            self.batch
                .as_mut()
                .and_then(|batch| batch.next(slot, &mut self.reassembly, &self.node))
        };
        let Some(item) = item else {
            return false;
        };

        if !self.admit(&item) {
            self.drop_stale_copy(item, from, slot);
            return !self.settings.settle_on_next;
        }
        if !item.is_decoded {
            return self.skip_or_defer(item, from);
        }

        self.deliver(item, from).is_ok()
    }

    /// Handles an undecodable message in a call that has messages to return already. Returns whether it was skipped.
    #[cold]
    fn skip_or_defer(&mut self, item: Item, from: NodeId) -> bool {
        // Messages are settled in order, so this one cannot be skipped while those before it are unsettled.
        if self.skips_unreadable() && !self.settings.settle_on_next {
            let _counted_and_logged = self.deliver(item, from);
            self.ack_or_end_batch(AckUrgency::None);
            return true;
        }

        // The message waits for the next call, and does not count as returned until then. The lower position withdraws
        // its announcement.
        self.returned -= 1;
        self.inbox.begin_delivery(self.returned);
        self.undecodable = Some(item);
        false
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

        if self.must_charge_budget {
            ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
            self.must_charge_budget = false;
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
            // An earlier `recv_many` may have left an undecodable message, which comes before the rest of the batch.
            let has_undecodable = self.undecodable.is_some();

            // The most common case is an encoded message of a type that fits. It needs none of the checks further down.
            if !has_undecodable && let Some(batch) = &mut self.batch {
                let from = batch.from;
                if let Some(record) = batch.next_record() {
                    self.returned += 1;
                    if !self.inbox.begin_delivery(self.returned) {
                        self.discard_batch();
                        continue;
                    }

                    let item = record.decode(slot, &mut self.headers, &self.node);
                    return Poll::Ready(self.deliver(item, from).map(Some));
                }
            }

            // The first copy after a gap has a mark, so it is none of those.
            if !has_undecodable && self.is_gap_next() {
                self.inbox.missed.take_gap();
                return Poll::Ready(Err(RecvError::Gap));
            }

            // Any other message: a local value, a large message, a copy with metadata, or one whose type must be
            // checked.
            if let Some(batch) = &mut self.batch
                && (has_undecodable || !batch.is_empty())
            {
                self.returned += 1;
                if !self.inbox.begin_delivery(self.returned) {
                    self.discard_batch();
                    continue;
                }

                let from = batch.from;
                let item = if has_undecodable {
                    self.undecodable.take()
                } else {
                    batch.next(slot, &mut self.reassembly, &self.node)
                };

                if let Some(item) = item {
                    // A message that was left behind has been admitted already, and must not be counted twice.
                    let is_admitted = has_undecodable || self.admit(&item);
                    if !is_admitted {
                        self.drop_stale_copy(item, from, slot);
                        self.settle_unacked();
                        continue;
                    }
                    return Poll::Ready(self.deliver(item, from).map(Some));
                }
            }

            match self.next_batch(waker) {
                Poll::Ready(Ok(NextBatch::Begun)) => {}
                Poll::Ready(Ok(NextBatch::Closed)) => return Poll::Ready(Ok(None)),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Drops a duplicate or stale broadcast. It counts as taken: the application already received it or a newer one.
    #[cold]
    fn drop_stale_copy(&mut self, item: Item, from: NodeId, slot: &mut dyn ValueSlot) {
        // The copy need not be decodable. Rejecting it would settle it ahead of the messages in `unacked`.
        let _cannot_fail = self.deliver(Item { is_decoded: true, ..item }, from);
        if let Some(copy) = self.unacked.last_mut() {
            copy.is_stale = true;
        }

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
        let rest = self.take_batch().map(DecodedBatch::into_rest);
        self.inbox.with(|core| core.hand_back(rest, core.state()));
    }

    /// Replaces the current batch, which is finished, by the next one.
    fn next_batch(&mut self, waker: Option<&Waker>) -> Poll<Result<NextBatch, RecvError>> {
        self.batch = None;
        self.undecodable = None;
        self.consumed = Volume::default();
        self.returned = 0;

        match self.inbox.next(waker) {
            Next::Empty => Poll::Pending,
            Next::Batch(batch) => {
                self.begin_batch(batch);
                Poll::Ready(Ok(NextBatch::Begun))
            }
            Next::Lost(from) => Poll::Ready(Err(RecvError::SenderLost { from })),
            Next::Gap => Poll::Ready(Err(RecvError::Gap)),
            Next::MayBeDone(round) => {
                self.node.ask_for_senders(&self.inbox, round);
                self.next_batch(waker)
            }
            Next::Closed => {
                // The receiver may have closed by itself, and still be in the membership view.
                self.node.unregister_receiver(&self.inbox);
                Poll::Ready(Ok(NextBatch::Closed))
            }
            Next::Stopped => Poll::Ready(Err(RecvError::NodeStopped)),
        }
    }

    /// Accounts for a message that was removed from the batch, and whose value is in the slot. The message is taken now
    /// or, with `settle_on_next`, at the next call. An item that is not decoded is settled as undecodable, and becomes
    /// an error.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn deliver(&mut self, item: Item, from: NodeId) -> Result<Metadata, RecvError> {
        let Item { is_decoded, flags, bytes, meta } = item;
        // Each copy is counted once, to detect missed broadcasts. `admit` has counted those with metadata.
        if flags.is_copy() && meta.is_none() {
            self.count_copy();
        }
        if !is_decoded {
            return Err(self.reject(bytes, from));
        }

        if let (Some(meta), Some(headers)) = (&meta, &mut self.headers) {
            headers.clone_from(&meta.headers);
        }

        if self.settings.settle_on_next {
            self.unacked.push(Unacked { bytes, flags, meta, is_stale: false });
        } else {
            self.consumed += Volume::new(1, bytes);
            self.inbox.advance(self.consumed);
            if let Some(meta) = meta {
                meta.settle(Outcome::Taken);
            }
            self.ack_or_end_batch(flags.into());
        }
        Ok(Metadata { flags, from })
    }
}

#[cfg(test)]
#[path = "deliver_tests.rs"]
mod tests;
