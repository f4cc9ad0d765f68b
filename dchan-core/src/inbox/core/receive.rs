//! What a receiver does with its inbox: it takes batches, learns of gaps and of the end of its senders, and closes.

use super::{Core, State};
use crate::{
    NodeId, Version,
    inbox::{
        AckUrgency, Batch, BegunBatch, Body, MissedBroadcasts, Round, in_lane::InLane,
        senders::AllFinished,
    },
    lane::{AccountId, ErasedQueue, Volume},
    wire::{NextBroadcast, SenderFates},
};

/// The next item for the receiver.
pub(crate) enum Next {
    Batch(Batch),
    /// This sending node is gone without having finished its lanes.
    Lost(NodeId),
    /// Broadcasts may have been missed.
    Gap,
    /// All known senders have finished. The receiver must have the nodes asked for others, and then call again.
    MayBeDone(Round),
    Empty,
    Closed,
    Stopped,
}

impl Core {
    /// Ends the current batch, whose taken messages the caller has [settled](Self::record_taken), and returns the next
    /// one or an event for the receiver. If there is no batch, scheduled acknowledgements are sent now.
    pub(crate) fn next(&mut self) -> Next {
        self.buffer.end_current();
        if let Some(batch) = self.next_batch() {
            return Next::Batch(batch);
        }

        self.lanes.send_pending_acks();

        // A loss is reported after the messages that the lost node has delivered, and before the receiver closes.
        if let Some(node) = self.senders.take_lost() {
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

    /// Removes the next batch from the queue, and makes it the current one. `None` if the queue is empty, or the node
    /// has stopped.
    fn next_batch(&mut self) -> Option<Batch> {
        // The batches of a stopped receiver wait to be returned to their senders.
        if self.state == State::Stopped {
            return None;
        }

        let batch = self.buffer.begin_next()?;
        self.schedule_flush();
        Some(batch)
    }

    /// Settles the messages that the receiver has taken of its batch. `consumed` counts them from the start of the
    /// batch. `urgency` says how soon they must be acknowledged.
    pub(crate) fn record_taken(&mut self, consumed: Volume, urgency: AckUrgency) {
        let Some((account, newly_taken)) = self.buffer.on_taken(consumed) else {
            return;
        };
        self.settle_taken(account, newly_taken);

        match urgency {
            AckUrgency::None => {}
            AckUrgency::Soon => self.lanes.ack_soon(account),
            AckUrgency::Now => self.lanes.send_credit(account),
        }
    }

    /// Settles what the receiver has taken of its batch, which is finished, and returns the next one. If there is none,
    /// the scheduled acknowledgements go with the next frame to each sending node.
    pub(crate) fn end_batch(&mut self, consumed: Volume, urgency: AckUrgency) -> Option<Batch> {
        self.record_taken(consumed, urgency);

        let next = self.next_batch();
        if next.is_none() {
            self.lanes.piggyback_pending_acks();
        }
        next
    }

    /// Keeps an empty queue of values for reuse, unless the inbox has one already.
    pub(crate) fn keep_spare(&mut self, spare: Option<Box<dyn ErasedQueue>>) {
        self.buffer.keep_spare(spare);
    }

    /// Whether an empty queue is kept for the next message of a sender in this process.
    #[cfg(test)]
    pub(crate) fn has_spare(&self) -> bool {
        self.buffer.has_spare()
    }

    /// Settles the next message of the batch, which could not be decoded, and reports that to its sender at once. The
    /// caller has [settled](Self::record_taken) those before it. A local sender gets `message`, which is otherwise left.
    pub(crate) fn skip(&mut self, bytes: u64, message: &mut Option<Body>) {
        let volume = Volume::new(1, bytes);
        let Some(account) = self.buffer.on_skipped(volume) else {
            return;
        };
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        // A sending node still has the message, and finds its number in the lane's list of skipped messages.
        let returned = if lane.is_local() {
            message.take()
        } else {
            lane.inbound.record_skipped();
            None
        };
        self.settle_messages(account, volume, returned);
        self.lanes.send_credit(account);
    }

    /// Holds the current batch, of which the application has got all messages, and returns the next one. Changes
    /// nothing if no batch can follow.
    pub(crate) fn hold_batch(&mut self) -> Option<Batch> {
        if self.state == State::Stopped || !self.buffer.hold_current() {
            return None;
        }
        self.next_batch()
    }

    /// Settles all held batches as taken. This must precede settling any message of the current batch.
    pub(crate) fn settle_held(&mut self) {
        for (account, unsettled) in self.buffer.take_held() {
            self.settle_taken(account, unsettled);
            self.lanes.ack_soon(account);
        }

        // Only the current batch makes sure of an acknowledgement with the next heartbeat.
        self.lanes.send_pending_acks();
    }

    #[inline]
    fn settle_taken(&mut self, account: AccountId, taken: Volume) {
        if taken.messages > 0 {
            self.settle_messages(account, taken, None);
        }
    }

    /// [Settles](crate::inbox::lanes::Lanes::settle) the next messages of a lane, and grants the capacity that they free.
    fn settle_messages(&mut self, account: AccountId, volume: Volume, skipped: Option<Body>) {
        if self.lanes.settle(account, volume, skipped) {
            self.balance(None);
            self.remove_if_over(account);
        }
    }

    /// Schedules [`flush_acks`](Self::flush_acks) for the next heartbeat, if [anything waits for it](crate::inbox::lanes::Lanes::schedule_flush).
    pub(super) fn schedule_flush(&mut self) {
        self.lanes
            .schedule_flush(&self.inbox, self.buffer.unsettled_lane(), self.is_worker());
    }

    /// Acknowledges the taken messages of all lanes, and distributes free credit among the lanes that lack some. Called
    /// with a heartbeat.
    pub(crate) fn flush_acks(&mut self) {
        self.lanes.on_heartbeat();
        self.balance(None);
        self.lanes.flush();

        // The next heartbeat may be needed too, for example if the receiver is still in its batch.
        self.schedule_flush();
    }

    /// Whether the buffered messages are below the capacity, both in number and in bytes.
    pub(crate) fn has_capacity(&self) -> bool {
        self.lanes.window.stored().is_within(self.lanes.window.capacity())
    }

    /// Whether the buffered messages fill half of the capacity, in number or in bytes.
    pub(crate) fn is_half_full(&self) -> bool {
        !self.lanes.window.stored().is_within(self.lanes.window.capacity() / 2)
    }

    /// The messages that are not taken. `progress` says how far the receiver is in its current batch.
    pub(crate) fn queued(&self, progress: Volume) -> Volume {
        self.buffer.queued(progress)
    }

    /// Counts the messages that the application has yet to get, up to `max`. It has got `delivered` of the current batch.
    pub(crate) fn waiting(&self, delivered: u64, max: u64) -> u64 {
        if self.state == State::Stopped {
            return 0;
        }
        self.buffer.waiting(delivered, max)
    }

    /// How many messages the receiver has taken through the lanes that it has now.
    pub(crate) fn taken(&self) -> u64 {
        self.lanes.all().map(|lane| lane.inbound.settled()).sum()
    }

    // ---- broadcasts, of which `MissedBroadcasts` finds the gaps ----

    /// Handles the next broadcast that a lane can have. The receiver has taken its earlier copies.
    pub(crate) fn on_next_broadcast(
        &mut self,
        account: AccountId,
        stream: u64,
        next: NextBroadcast,
    ) {
        if let Some(lane) = self.lanes.get(account) {
            let stream = (lane.node(), stream);
            self.track_broadcasts(|missed| missed.on_told(account, stream, next));
        }
    }

    /// Records that a lane ends because the receiver is missing from its sender's view, so that another may follow.
    pub(crate) fn expect_new_lane(&mut self, account: AccountId) {
        // A receiver that closes has left the view itself.
        if self.state == State::Open
            && let Some(lane) = self.lanes.get_mut(account)
        {
            lane.expect_successor();
        }
    }

    /// Whether a lane from this node is open. If that is lost, the receiver has a gap.
    pub(crate) fn has_open_lane_from(&self, node: NodeId) -> bool {
        self.lanes.all().any(|lane| lane.node() == node && !lane.has_ended())
    }

    /// Records that the view has the receiver again, after it had lost it.
    pub(crate) fn on_listed_again(&mut self) {
        self.track_broadcasts(MissedBroadcasts::on_listed_again);
    }

    /// Passes news on to the inbox of a plain receiver, and wakes that for a gap.
    pub(super) fn track_broadcasts(&mut self, track: impl FnOnce(&MissedBroadcasts)) {
        if !self.is_worker()
            && let Some(inbox) = self.inbox.upgrade()
        {
            track(&inbox.missed);
            if inbox.missed.is_returning() && !self.lanes.all().any(InLane::may_be_ending) {
                inbox.missed.on_caught_up();
            }

            if inbox.missed.has_gap() {
                self.wakeup.wake();
            }
        }
    }

    // ---- senders that have finished, or are lost ----

    /// Makes the receiver close when it finds no message, there was at least one sender, and none is left. From
    /// then on it reports senders that are lost.
    pub(crate) fn close_when_done(&mut self) {
        self.senders.close_when_done();
        self.wakeup.wake();
    }

    /// See [`Inbox::tracks_senders`](crate::inbox::Inbox::tracks_senders).
    pub(crate) fn tracks_senders(&self) -> bool {
        self.senders.reports_lost() || self.is_worker()
    }

    /// Tells a receiver that reports lost senders that a [`Sender`](crate::Sender) of its channel is lost, although
    /// its `node` is not (rules `private-channel` and `passed-sender`).
    pub(crate) fn on_one_sender_lost(&mut self, node: NodeId) {
        if self.state == State::Open && self.senders.on_lost(node) {
            self.wakeup.wake();
        }
    }

    /// Handles what a node tells of its senders of a private channel. Each of its connections repeats that.
    pub(crate) fn on_sender_fates(&mut self, account: AccountId, fates: SenderFates) {
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        // The last frames of an old connection may be handled after those of the next one.
        let known = &mut lane.sender_fates;
        let has_new_loss = fates.losses > known.losses;
        known.losses = known.losses.max(fates.losses);
        known.is_final |= fates.is_final;

        // A lane that this node has given up was reported then.
        if has_new_loss && !lane.has_ended() {
            let node = lane.node();
            self.on_one_sender_lost(node);
        }
    }

    /// Handles the news that `node` ends its lane because this receiver is missing from its view. A receiver that
    /// closes when its senders have finished must not take that for their end, so the node is reported as lost.
    pub(crate) fn on_unlisted(&mut self, node: NodeId) {
        if self.senders.closes_when_done() {
            self.on_one_sender_lost(node);
        }
    }

    /// Records the version of the view that has added the receiver.
    pub(crate) fn on_listed(&mut self, version: Version) {
        self.senders.on_listed(version);
    }

    /// Handles the news of a sender without a lane, which has finished when the cluster's view had this version. It
    /// counts only if the receiver was open by then.
    pub(crate) fn on_sender_finished(&mut self, version: Version) {
        if self.senders.was_listed_in(version) {
            self.senders.on_sender();
            self.wakeup.wake();
        }
    }

    /// Whether this is an open receiver of a named channel that has never heard of a sender.
    pub(crate) fn awaits_first_sender(&self) -> bool {
        self.state == State::Open && self.senders.awaits_first()
    }

    /// Whether the receiver is open, and has heard of no sender since this round began.
    pub(crate) fn is_in_round(&self, round: Round) -> bool {
        self.state == State::Open && self.senders.round() == round
    }

    /// Closes the receiver if its senders have finished, or returns the round in which the nodes must be asked for others.
    /// The caller must have reported all lost senders before.
    fn close_if_done(&mut self) -> Option<Round> {
        if self.state != State::Open || !self.lanes.is_empty() {
            return None;
        }

        match self.senders.on_no_lanes()? {
            AllFinished::AskNodes(round) => Some(round),
            AllFinished::Close => {
                self.close();
                None
            }
        }
    }

    // ---- closing ----

    /// Begins to close the receiver: it accepts no new lanes, and all senders are asked to stop. Messages that were
    /// sent before still arrive.
    pub(crate) fn close(&mut self) {
        if self.state != State::Open {
            return;
        }
        self.state = State::Closing;

        let accounts = self.lanes.accounts();
        for &account in &accounts {
            self.lanes.stop(account);
        }

        // A sending node ends its lane with `Fin`. A local lane has no messages in transit, so it ends at once.
        let local: Vec<_> =
            accounts.into_iter().filter(|account| self.is_local(*account)).collect();
        for account in local {
            self.end_lane(account);
        }

        self.finish_closing();
        self.wakeup.wake();
    }

    /// Closes the inbox if it is closing, all messages are settled, and nothing more can arrive.
    pub(super) fn finish_closing(&mut self) {
        if self.state == State::Closing
            && self.buffer.is_empty()
            && !self.lanes.all().any(InLane::is_busy)
        {
            // No message is left to hand back. This removes the remaining lanes, and sets the state.
            self.hand_back(None, State::Closed);
        }
    }

    /// Hands all messages that are not [settled](Self::record_taken) back to their senders, removes all lanes, and
    /// enters `new_state`. `rest` is what the receiver has left of its batch.
    ///
    /// Without `rest`, the receiver may still hold values of a local sender, which exist nowhere else. Their lane then
    /// stays, with the messages behind them, until the receiver calls this with the rest.
    pub(crate) fn hand_back(&mut self, rest: Option<Batch>, new_state: State) {
        if self.is_worker() {
            self.return_unbegun();
            self.send_last_reports();
        }

        let held = if rest.is_none() { self.held_by_receiver() } else { None };
        let batches = self.buffer.hand_back(rest);
        let kept = self.lanes.hand_back(batches, held);
        self.buffer.keep(kept);

        self.state = new_state;
        self.wakeup.wake();
    }

    /// Closes the receiver, and hands back all messages that the application does not keep. `begun` has the held batches
    /// and the current one, oldest first.
    pub(crate) fn hand_back_begun(&mut self, begun: Vec<BegunBatch>) {
        // A node that stops settles all that the application has got.
        if self.state != State::Stopped {
            self.buffer.forget_held();
            for batch in &begun {
                self.settle_taken(batch.rest.account, batch.taken);
            }
        }

        let oldest = self.buffer.put_back(begun);
        self.hand_back(oldest, State::Closed);
    }

    /// Returns the lane of the current batch if its sender is in this process and the batch has unsettled messages.
    /// Only the receiver has their values.
    fn held_by_receiver(&self) -> Option<AccountId> {
        self.buffer.unsettled_lane().filter(|account| self.is_local(*account))
    }

    fn is_local(&self, account: AccountId) -> bool {
        self.lanes.get(account).is_some_and(InLane::is_local)
    }

    /// Whether the receiver may deliver the message at `position` in its batch, from 1 on, to the application. If not,
    /// the message goes back to its sender.
    pub(crate) fn may_deliver(&self, position: u64) -> bool {
        self.buffer.may_deliver(position)
    }
}
