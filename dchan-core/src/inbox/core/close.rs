//! Closes a receiver, and returns the messages that it has not taken to their senders.

use super::{Core, Effect, InLane, State};
use crate::{
    inbox::{Batch, Source},
    lane::SlotId,
    wire::Closed,
};

impl InLane {
    /// The notification that tells the sending node how the lane ended. `None` if that node will not ask, or is in this
    /// process.
    pub(super) fn closed_effect(&self) -> Option<Effect> {
        let Source::Remote { lane, upstream, .. } = &self.source else {
            return None;
        };
        let (settled, skipped) = (self.inbound.settled(), self.inbound.skipped());
        let closed = Closed { lane: *lane, settled, skipped };
        self.wants_end
            .then(|| Effect::Closed(upstream.clone(), self.inbound.newest(), closed))
    }
}

impl Core {
    /// Begins to close the receiver: it accepts no new lanes, and all senders are asked to stop. Messages that were
    /// sent before still arrive.
    pub(crate) fn close(&mut self) {
        if self.state != State::Open {
            return;
        }
        self.state = State::Closing;
        let mut local = Vec::new();
        for (&slot, lane) in self.lanes.iter() {
            match &lane.source {
                Source::Remote { lane: id, upstream, .. } => {
                    let epoch = lane.inbound.newest();
                    self.effects.push(Effect::Stop(upstream.clone(), epoch, *id));
                }
                Source::Local { sender, .. } => {
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    local.push(slot);
                }
            }
        }
        for slot in local {
            self.end(slot);
        }
        self.settle_state();
        self.wake();
    }

    /// Returns all messages to their senders that are not [settled](Self::record_taken), and removes all lanes. `rest`:
    /// what the receiver has left of its batch. `then`: the state of the inbox from now on.
    ///
    /// Without `rest`, the receiver may still hold values of a sender in this process, which exist nowhere else. Then
    /// their lane stays, with the messages behind them, until the receiver calls this with the rest.
    pub(crate) fn hand_back(&mut self, rest: Option<Batch>, then: State) {
        if self.is_worker {
            self.return_unbegun();
            self.send_last_reports();
        }
        let held = if rest.is_none() { self.held_by_receiver() } else { None };
        if let Some(current) = self.current.take() {
            self.counted = Some(current.accounted.messages);
        }
        let mut batches: Vec<Batch> = rest.into_iter().chain(self.queue.drain(..)).collect();
        for (slot, mut lane) in std::mem::take(&mut self.lanes) {
            match lane.source {
                Source::Local { ref sender, .. } if held == Some(slot) => {
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    let (own, others): (Vec<_>, _) =
                        batches.into_iter().partition(|batch| batch.slot == slot);
                    (self.queue, batches) = (own.into(), others);
                    lane.ended = true;
                    self.lanes.insert(slot, lane);
                    self.window.detach(slot);
                    continue;
                }
                Source::Remote { .. } => self.effects.extend(lane.closed_effect()),
                Source::Local { sender, .. } => {
                    let (own, others) = batches.into_iter().partition(|batch| batch.slot == slot);
                    batches = others;
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    self.effects.push(Effect::Returned(sender, own));
                }
            }
            self.window.remove(slot);
        }
        self.pending_acks.clear();
        self.state = then;
        self.wake();
    }

    /// Returns the lane of the current batch if its sender is in this process and the batch has unsettled messages.
    /// Only the receiver has their values.
    pub(super) fn held_by_receiver(&self) -> Option<SlotId> {
        let current = self.current.as_ref()?;
        let lane = self.lanes.get(&current.slot)?;
        let local = matches!(lane.source, Source::Local { .. });
        (local && current.accounted.messages < current.all.messages).then_some(current.slot)
    }

    /// Whether the receiver may return the `consumed`th message of its batch to the application. `false`: the message
    /// goes back to its sender.
    pub(crate) fn may_return(&self, consumed: u64) -> bool {
        self.counted.is_none_or(|counted| consumed <= counted)
    }

    /// Closes the inbox if it is closing, all messages are settled, and nothing more can arrive. A lane without a
    /// connection does not prevent that, unless it has unconfirmed job reports: its sending node learns how it ended
    /// when it connects again.
    pub(super) fn settle_state(&mut self) {
        if self.state != State::Closing || !self.queue.is_empty() {
            return;
        }
        let waiting = |lane: &InLane| {
            !lane.inbound.is_drained() || lane.inbound.has_connection() || !lane.work.is_over()
        };
        if !self.lanes.values().any(waiting) {
            self.hand_back(None, State::Closed);
        }
    }
}
