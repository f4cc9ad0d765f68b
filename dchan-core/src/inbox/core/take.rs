//! Hands batches to the receiver, and acknowledges the messages that it has taken.

use super::{Core, CurrentBatch, Effect, InLane, Next, State};
use crate::{
    inbox::{AckUrgency, Batch, Source},
    lane::{ErasedQueue, Ledger, SlotId, Volume},
};

impl Core {
    /// Settles the messages that the receiver has taken of its batch. `consumed`: their number and bytes since the
    /// batch began. `urgency`: how soon the sending node must learn it.
    pub(crate) fn record_taken(&mut self, consumed: Volume, urgency: AckUrgency) {
        let Some(current) = &mut self.current else {
            return;
        };
        let news = consumed.saturating_sub(current.accounted);
        let slot = current.slot;
        if news.messages > 0 {
            current.accounted = consumed;
            self.take(slot, news, Ledger { taken: news.messages, ..Ledger::default() });
        }
        match urgency {
            AckUrgency::None => {}
            AckUrgency::Soon => self.ack_soon(slot),
            AckUrgency::Now => self.send_credit(slot),
        }
    }

    /// Settles what the receiver has taken of its batch, which is finished, and returns the next one. If there is none,
    /// the scheduled reports go with the next frame to each sending node.
    pub(crate) fn end_batch(&mut self, consumed: Volume, urgency: AckUrgency) -> Option<Batch> {
        self.record_taken(consumed, urgency);
        let next = self.next_batch();
        if next.is_none() {
            self.piggyback_pending_acks();
        }
        next
    }

    /// Keeps an empty queue of values for reuse.
    pub(crate) fn keep_spare(&mut self, spare: Option<Box<dyn ErasedQueue>>) {
        self.spare = self.spare.take().or(spare);
    }

    /// Whether an empty queue is kept for the next message of a sender in this process.
    #[cfg(test)]
    pub(crate) fn has_spare(&self) -> bool {
        self.spare.is_some()
    }

    /// Schedules a report of the messages that were taken from a lane. It is sent with the next heartbeat or, unless
    /// the messages are requests, as soon as the receiver finds no other message.
    pub(super) fn ack_soon(&mut self, slot: SlotId) {
        if !self.pending_acks.contains(&slot) {
            self.pending_acks.push(slot);
        }
    }

    /// Adds the scheduled reports to the next frame for each sending node, which is an answer in general. If the
    /// application asks for more before that, they are sent at once.
    fn piggyback_pending_acks(&mut self) {
        for at in 0..self.pending_acks.len() {
            if let Some((upstream, epoch, lane)) = self.credit_route(self.pending_acks[at]) {
                self.effects.push(Effect::PiggybackCredit(upstream, epoch, lane));
            }
        }
    }

    /// Sends the scheduled reports now.
    pub(super) fn send_pending_acks(&mut self) {
        for slot in std::mem::take(&mut self.pending_acks) {
            self.send_credit(slot);
        }
    }

    /// Settles the next message of the batch, which could not be decoded, and reports that to its sender at once. The
    /// caller has [settled](Self::record_taken) those before it.
    pub(crate) fn skip(&mut self, bytes: u64) {
        let Some(current) = &mut self.current else {
            return;
        };
        current.accounted += Volume::new(1, bytes);
        let slot = current.slot;
        if let Some(InLane { source: Source::Remote { .. }, inbound, .. }) =
            self.lanes.get_mut(&slot)
        {
            inbound.record_skipped();
        }
        let mut ledger = Ledger::default();
        ledger.dropped.decode = 1;
        self.take(slot, Volume::new(1, bytes), ledger);
        self.send_credit(slot);
    }

    /// Settles messages of a lane and frees their buffer capacity. `settled` holds their outcomes, for a local sender.
    pub(super) fn take(&mut self, slot: SlotId, volume: Volume, settled: Ledger) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        lane.inbound.take(volume.messages);
        self.window.on_taken(slot, volume);
        if let Source::Local { sender, .. } = &lane.source {
            self.effects.push(Effect::Settled(sender.clone(), settled));
        } else if self.window.is_ack_awaited(slot) {
            self.send_credit(slot);
        } else if self.window.has_full_ack_batch(slot) {
            self.ack_soon(slot);
        }
        self.balance(None);
        self.end_if_drained(slot);
    }

    /// Removes the next batch from the queue, and makes it the current one. `None` if the queue is empty, or the node
    /// has stopped.
    fn next_batch(&mut self) -> Option<Batch> {
        // The batches of a stopped receiver wait to be returned to their senders.
        if self.state == State::Stopped {
            return None;
        }
        let batch = self.queue.pop_front()?;
        let (slot, all) = (batch.slot, Volume::new(batch.count, batch.bytes));
        self.current = Some(CurrentBatch { slot, accounted: Volume::default(), all });
        self.schedule_flush();
        Some(batch)
    }

    /// Ends the current batch, whose taken messages the caller has [settled](Self::record_taken), and returns the next
    /// one or an event for the receiver. If there is no batch, scheduled reports are sent now.
    pub(crate) fn next(&mut self) -> Next {
        self.current = None;
        if let Some(batch) = self.next_batch() {
            return Next::Batch(batch);
        }
        self.send_pending_acks();
        if let Some(node) = self.lost.pop_front() {
            return Next::Lost(node);
        }
        self.close_if_done();
        self.settle_state();
        match self.state {
            State::Closed => Next::Closed,
            State::Stopped => Next::Stopped,
            State::Open | State::Closing => Next::Empty,
        }
    }

    /// Whether a worker has reports for the next heartbeat, or unused credit can be reclaimed only after it.
    fn waits_for_heartbeat(&self) -> bool {
        self.is_worker && !self.pending_acks.is_empty() || self.window.waits_for_heartbeat()
    }

    /// Schedules [`flush_acks`](Self::flush_acks) for the next heartbeat, if the receiver works through a batch of
    /// another process, or otherwise needs it.
    pub(super) fn schedule_flush(&mut self) {
        if self.flush_scheduled {
            return;
        }
        let midst = |current: &&CurrentBatch| current.accounted.messages < current.all.messages;
        let at = self.current.as_ref().filter(midst).map(|at| at.slot);
        let lane = match at {
            Some(slot) => self.lanes.get(&slot),
            None if self.waits_for_heartbeat() => {
                self.lanes.values().find(|lane| lane.inbound.has_connection())
            }
            None => None,
        };
        if let Some(Source::Remote { upstream, .. }) = lane.map(|lane| &lane.source) {
            // Set under the lock: if two threads schedule a flush and one fails, the other must not rely on it.
            self.flush_scheduled = upstream.flush_at_heartbeat(&self.inbox);
        }
    }

    /// Reports taken messages to all sending nodes, and distributes free credit among the lanes that lack some. Called
    /// with a heartbeat.
    pub(crate) fn flush_acks(&mut self) {
        self.flush_scheduled = false;
        self.window.on_heartbeat();
        self.balance(None);
        self.pending_acks = self.lanes.keys().copied().collect();
        self.send_pending_acks();
        self.schedule_flush();
    }
}
