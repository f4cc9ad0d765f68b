//! Closes a receiver, and returns the messages that it has not taken to their senders.

use super::{Core, Effect, InLane, State};
use crate::{
    inbox::{Batch, Source},
    lane::AccountId,
    wire::Closed,
};

impl InLane {
    /// The notification that tells the sending node how the lane ended. `None` if that node will not ask, or is in this
    /// process.
    pub(super) fn closed_effect(&self) -> Option<Effect> {
        let Source::Remote { lane, upstream, .. } = &self.source else {
            return None;
        };
        if !self.expects_closed {
            return None;
        }

        let closed = Closed {
            lane: *lane,
            settled: self.inbound.settled(),
            skipped: self.inbound.skipped(),
        };
        Some(Effect::Closed(upstream.clone(), self.inbound.newest(), closed))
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
        for (&account, lane) in self.lanes.iter() {
            match &lane.source {
                Source::Remote { lane: id, upstream, .. } => {
                    let connection = lane.inbound.newest();
                    self.effects.push(Effect::Stop(upstream.clone(), connection, *id));
                }
                Source::Local { sender, .. } => {
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    local.push(account);
                }
            }
        }

        // A sending node ends its lane with `Fin`. A local lane has no messages in transit, so it ends at once.
        for account in local {
            self.end_lane(account);
        }

        self.finish_closing();
        self.wake();
    }

    /// Hands all messages that are not [settled](Self::record_taken) back to their senders, removes all lanes, and
    /// enters `new_state`. `rest` is what the receiver has left of its batch.
    ///
    /// Without `rest`, the receiver may still hold values of a local sender, which exist nowhere else. Their lane then
    /// stays, with the messages behind them, until the receiver calls this with the rest.
    pub(crate) fn hand_back(&mut self, rest: Option<Batch>, new_state: State) {
        if self.is_worker {
            self.return_unbegun();
            self.send_last_reports();
        }

        let held = if rest.is_none() { self.held_by_receiver() } else { None };
        if let Some(current) = self.current.take() {
            self.settled_at_hand_back = Some(current.settled.messages);
        }

        let mut batches: Vec<Batch> = rest.into_iter().chain(self.queue.drain(..)).collect();
        for (account, mut lane) in std::mem::take(&mut self.lanes) {
            match lane.source {
                // These batches must not overtake the values that the receiver holds, so they stay in the queue.
                Source::Local { ref sender, .. } if held == Some(account) => {
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    self.queue = remove_batches_of(account, &mut batches).into();
                    lane.ended = true;
                    self.lanes.insert(account, lane);
                    self.window.detach(account);
                }
                Source::Local { sender, .. } => {
                    let returned = remove_batches_of(account, &mut batches);
                    self.effects.push(Effect::StopLocal(sender.clone()));
                    self.effects.push(Effect::Returned(sender, returned));
                    self.window.remove(account);
                }
                // A sending node still has its messages, and only needs to know how many are settled.
                Source::Remote { .. } => {
                    self.effects.extend(lane.closed_effect());
                    self.window.remove(account);
                }
            }
        }

        self.pending_acks.clear();
        self.state = new_state;
        self.wake();
    }

    /// Returns the lane of the current batch if its sender is in this process and the batch has unsettled messages.
    /// Only the receiver has their values.
    pub(super) fn held_by_receiver(&self) -> Option<AccountId> {
        let current = self.current.as_ref()?;
        let lane = self.lanes.get(&current.account)?;
        let is_local = matches!(lane.source, Source::Local { .. });
        if is_local && current.has_unsettled() {
            Some(current.account)
        } else {
            None
        }
    }

    /// Whether the receiver may deliver the message at `position` in its batch, from 1 on, to the application. If not,
    /// the message goes back to its sender.
    pub(crate) fn may_deliver(&self, position: u64) -> bool {
        self.settled_at_hand_back.is_none_or(|settled| position <= settled)
    }

    /// Closes the inbox if it is closing, all messages are settled, and nothing more can arrive. A lane without a
    /// connection does not prevent that, unless it has unconfirmed job reports: its sending node learns how it ended
    /// when it connects again.
    pub(super) fn finish_closing(&mut self) {
        if self.state != State::Closing || !self.queue.is_empty() {
            return;
        }

        let has_busy_lane = self.lanes.values().any(|lane| {
            !lane.inbound.is_drained() || lane.inbound.has_connection() || !lane.work.is_over()
        });
        if !has_busy_lane {
            // No message is left to hand back. This removes the remaining lanes, and sets the state.
            self.hand_back(None, State::Closed);
        }
    }
}

/// Removes and returns the batches of one lane, in their order.
fn remove_batches_of(account: AccountId, batches: &mut Vec<Batch>) -> Vec<Batch> {
    let (removed, others) =
        std::mem::take(batches).into_iter().partition(|batch| batch.account == account);
    *batches = others;
    removed
}
