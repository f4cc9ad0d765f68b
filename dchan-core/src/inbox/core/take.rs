//! Hands batches to the receiver, and acknowledges the messages that it has taken.
//!
//! Acknowledgements for other nodes are delayed and combined, unless the sending node waits for one. `send_credit`
//! sends a lane's acknowledgement at once. A *flush* acknowledges the taken messages of all lanes, with the next
//! heartbeat of a connection.

use super::{Core, CurrentBatch, Effect, Next, State, credit::CreditRoute};
use crate::{
    inbox::{AckUrgency, Batch, Body, Source},
    lane::{AccountId, ErasedQueue, Volume},
};

impl Core {
    /// Settles the messages that the receiver has taken of its batch. `consumed` counts them from the start of the
    /// batch. `urgency` says how soon they must be acknowledged.
    pub(crate) fn record_taken(&mut self, consumed: Volume, urgency: AckUrgency) {
        let Some(current) = &mut self.current else {
            return;
        };
        let account = current.account;

        let newly_taken = consumed.saturating_sub(current.settled);
        if newly_taken.messages > 0 {
            current.settled = consumed;
            self.settle_messages(account, newly_taken, None);
        }

        match urgency {
            AckUrgency::None => {}
            AckUrgency::Soon => self.ack_soon(account),
            AckUrgency::Now => self.send_credit(account),
        }
    }

    /// Settles what the receiver has taken of its batch, which is finished, and returns the next one. If there is none,
    /// the scheduled acknowledgements go with the next frame to each sending node.
    pub(crate) fn end_batch(&mut self, consumed: Volume, urgency: AckUrgency) -> Option<Batch> {
        self.record_taken(consumed, urgency);

        let next = self.next_batch();
        if next.is_none() {
            self.piggyback_pending_acks();
        }
        next
    }

    /// Keeps an empty queue of values for reuse, unless the inbox has one already.
    pub(crate) fn keep_spare(&mut self, spare: Option<Box<dyn ErasedQueue>>) {
        if self.spare.is_none() {
            self.spare = spare;
        }
    }

    /// Whether an empty queue is kept for the next message of a sender in this process.
    #[cfg(test)]
    pub(crate) fn has_spare(&self) -> bool {
        self.spare.is_some()
    }

    /// Schedules an acknowledgement of the messages that were taken from a lane. It is sent with the next heartbeat or,
    /// unless the messages are requests, as soon as the receiver finds no other message.
    pub(super) fn ack_soon(&mut self, account: AccountId) {
        if !self.pending_acks.contains(&account) {
            self.pending_acks.push(account);
        }
    }

    /// Adds the scheduled acknowledgements to the next frame for each sending node, which is usually the application's
    /// reply. They stay scheduled, so they are sent at once if the application asks for more messages before that.
    fn piggyback_pending_acks(&mut self) {
        for &account in &self.pending_acks {
            if let Some(CreditRoute { upstream, connection, lane }) = self.credit_route(account) {
                self.effects.push(Effect::PiggybackCredit(upstream, connection, lane));
            }
        }
    }

    /// Sends the scheduled acknowledgements now.
    pub(super) fn send_pending_acks(&mut self) {
        for account in std::mem::take(&mut self.pending_acks) {
            self.send_credit(account);
        }
    }

    /// Settles the next message of the batch, which could not be decoded, and reports that to its sender at once. The
    /// caller has [settled](Self::record_taken) those before it. A local sender gets `message`, which is otherwise left.
    pub(crate) fn skip(&mut self, bytes: u64, message: &mut Option<Body>) {
        let Some(current) = &mut self.current else {
            return;
        };
        let volume = Volume::new(1, bytes);
        current.settled += volume;
        let account = current.account;
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };

        // A sending node still has the message, and finds its number in the lane's list of skipped messages.
        let returned = match lane.source {
            Source::Remote { .. } => {
                lane.inbound.record_skipped();
                None
            }
            Source::Local { .. } => message.take(),
        };
        self.settle_messages(account, volume, returned);
        self.send_credit(account);
    }

    /// Settles the next messages of a lane, and frees their buffer capacity. A local sender counts them as taken, unless
    /// it gets the one message back as `skipped`.
    pub(super) fn settle_messages(
        &mut self,
        account: AccountId,
        volume: Volume,
        skipped: Option<Body>,
    ) {
        let Some(lane) = self.lanes.get_mut(&account) else {
            return;
        };
        lane.inbound.take(volume.messages);
        self.window.on_taken(account, volume);

        // A local sender is told at once. A sending node is told at once only if it waits (protocol rule 17).
        if let Source::Local { sender, .. } = &lane.source {
            self.effects.push(match skipped {
                Some(message) => Effect::Skipped(sender.clone(), message),
                None => Effect::Taken(sender.clone(), volume.messages),
            });
        } else if self.window.is_ack_awaited(account) {
            self.send_credit(account);
        } else if self.window.has_full_ack_batch(account) {
            self.ack_soon(account);
        }

        self.balance(None);
        self.remove_if_drained(account);
    }

    /// Removes the next batch from the queue, and makes it the current one. `None` if the queue is empty, or the node
    /// has stopped.
    pub(super) fn next_batch(&mut self) -> Option<Batch> {
        // The batches of a stopped receiver wait to be returned to their senders.
        if self.state == State::Stopped {
            return None;
        }

        let batch = self.queue.pop_front()?;
        self.current = Some(CurrentBatch {
            account: batch.account,
            settled: Volume::default(),
            total: Volume::new(batch.count, batch.bytes),
        });
        self.schedule_flush();
        Some(batch)
    }

    /// Ends the current batch, whose taken messages the caller has [settled](Self::record_taken), and returns the next
    /// one or an event for the receiver. If there is no batch, scheduled acknowledgements are sent now.
    pub(crate) fn next(&mut self) -> Next {
        self.current = None;
        if let Some(batch) = self.next_batch() {
            return Next::Batch(batch);
        }

        self.send_pending_acks();

        // A loss is reported after the messages that the lost node has delivered, and before the receiver closes.
        if let Some(node) = self.lost.pop_front() {
            return Next::Lost(node);
        }

        if let Some(round) = self.close_if_done() {
            return Next::MayBeDone(round);
        }
        self.finish_closing();
        match self.state {
            State::Closed => Next::Closed,
            State::Stopped => Next::Stopped,
            State::Open | State::Closing => Next::Empty,
        }
    }

    /// Whether a worker has reports for the next heartbeat, or unused credit can be reclaimed only after it.
    fn waits_for_heartbeat(&self) -> bool {
        let has_reports = self.is_worker && !self.pending_acks.is_empty();
        has_reports || self.window.waits_for_heartbeat()
    }

    /// Schedules [`flush_acks`](Self::flush_acks) for the next heartbeat, if the receiver is in the middle of a batch
    /// from another node, or [waits](Self::waits_for_heartbeat) for a heartbeat otherwise.
    pub(super) fn schedule_flush(&mut self) {
        if self.flush_scheduled {
            return;
        }

        // Choose the lane whose connection provides the heartbeat.
        let lane = match &self.current {
            // The receiver takes messages without the lock, and may not come back before the end of its batch. Until
            // then, only a flush finds the messages that it has taken.
            Some(current) if current.has_unsettled() => self.lanes.get(&current.account),
            // A flush serves all lanes, so any connection will do.
            _ if self.waits_for_heartbeat() => {
                self.lanes.values().find(|lane| lane.inbound.has_connection())
            }
            _ => None,
        };

        if let Some(lane) = lane
            && let Source::Remote { upstream, .. } = &lane.source
        {
            // Unlike an `Effect`, this call is made under the lock, because it can fail. Otherwise another thread could
            // see the flag, and rely on a flush that is never scheduled.
            self.flush_scheduled = upstream.flush_at_heartbeat(&self.inbox);
        }
    }

    /// Acknowledges the taken messages of all lanes, and distributes free credit among the lanes that lack some. Called
    /// with a heartbeat.
    pub(crate) fn flush_acks(&mut self) {
        self.flush_scheduled = false;
        self.window.on_heartbeat();
        self.balance(None);

        self.pending_acks = self.lanes.keys().copied().collect();
        self.send_pending_acks();

        // The next heartbeat may be needed too, for example if the receiver is still in its batch.
        self.schedule_flush();
    }
}
