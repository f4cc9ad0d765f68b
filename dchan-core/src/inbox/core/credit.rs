//! Sends credit, acknowledgements and job reports to the senders.
//!
//! The writer of a connection reads a lane's credit and reports when it builds the frame: see [`Core::due`]. An
//! [`Effect`] is queued some time after it is created, so the writer could overtake it. An effect therefore carries
//! credit or a report only before the writer knows the lane (`Resumed`), or when the lane is removed in the same step.

use std::sync::Arc;

use super::{Core, Effect, InLane};
use crate::{
    LaneId,
    inbox::{LocalSender, Source, Upstream},
    lane::{Epoch, SlotId},
    wire::{Control, Credit, Skipped},
};

impl Core {
    /// The control messages that the sending node of a lane must get next, in this order. The caller sends them: taken
    /// messages and outcomes count as reported from now on. Empty if the lane is not in connection `epoch`.
    pub(crate) fn due(&mut self, slot: SlotId, id: LaneId, epoch: Epoch) -> Vec<Control> {
        let repeated = self.repeated_reports(slot, id, epoch);
        let mut due: Vec<_> = repeated.into_iter().map(Control::Report).collect();
        if let Some(lane) = self.lanes.get_mut(&slot).filter(|lane| lane.inbound.is_attached(epoch))
        {
            let reclaims = lane.work.take_reclaim();
            // The credit acknowledges the arrival of jobs, and new reports may name only acknowledged jobs.
            due.push(Control::Credit(self.credit_of(slot, id)));
            due.extend(reclaims.then_some(Control::Reclaim(id)));
        }
        due.extend(self.reports(slot, id, epoch).into_iter().map(Control::Report));
        due
    }

    /// The credit frame for the sending node of a lane, which the caller sends: taken messages count as reported from
    /// now on.
    pub(super) fn credit_of(&mut self, slot: SlotId, id: LaneId) -> Credit {
        let limit = self.window.announce_limit(slot);
        let (settled, skipped) = match self.lanes.get(&slot) {
            Some(lane) => (lane.inbound.settled(), lane.inbound.skipped()),
            None => (0, Skipped::default()),
        };
        let (limit_messages, limit_bytes) = (limit.messages, limit.bytes);
        Credit { lane: id, settled, limit_messages, limit_bytes, skipped }
    }

    /// Reports taken messages and outcomes of jobs to the sending node of a lane at once, with its current credit. Does
    /// nothing if there are none to report, even if there is new credit, or if the sender is in this process.
    pub(super) fn send_credit(&mut self, slot: SlotId) {
        if let Some((upstream, epoch, lane)) = self.credit_route(slot) {
            self.effects.push(Effect::SendCredit(upstream, epoch, lane));
        }
    }

    /// The arguments of [`Upstream::send_credit`] for a lane. `None` if its sending node knows of all taken messages
    /// and outcomes of jobs, or is in this process.
    pub(super) fn credit_route(&self, slot: SlotId) -> Option<(Arc<dyn Upstream>, Epoch, LaneId)> {
        let owes = |lane: &&InLane| self.window.has_unsent_ack(slot) || lane.work.has_unsent();
        let InLane { source, inbound, .. } = self.lanes.get(&slot).filter(owes)?;
        match source {
            Source::Remote { lane, upstream, .. } => {
                Some((upstream.clone(), inbound.epoch(), *lane))
            }
            Source::Local { .. } => None,
        }
    }

    /// Distributes free credit among the lanes that wait for it, and notifies their senders. If there is too little,
    /// other senders are asked to return some. `answered`: the lane whose sending node gets its credit with the answer
    /// to `Attach`.
    pub(super) fn balance(&mut self, answered: Option<SlotId>) {
        // Senders in this process return credit at once, which others may be waiting for.
        while self.balance_once(answered) {}
        let excess = self.window.excess();
        if excess < std::mem::replace(&mut self.excess, excess) {
            // A job that had no slot has one now.
            self.wake();
        }
        if self.window.waits_for_heartbeat() {
            self.schedule_flush();
        }
    }

    /// Grants free credit to waiting lanes once, and asks other senders for unused credit. Returns whether senders in
    /// this process have returned some. `answered`: the lane whose sending node gets its credit with the answer to
    /// `Attach`.
    fn balance_once(&mut self, answered: Option<SlotId>) -> bool {
        let grants = self.window.balance();
        for slot in grants.granted {
            let Some(InLane { source, inbound, .. }) = self.lanes.get(&slot) else {
                continue;
            };
            match source {
                Source::Remote { lane, upstream, .. } if answered != Some(slot) => {
                    self.effects.push(Effect::SendCredit(upstream.clone(), inbound.epoch(), *lane));
                }
                Source::Remote { .. } => {}
                Source::Local { sender, .. } => {
                    self.effects.push(Effect::Granted(sender.clone()));
                }
            }
        }
        let mut given_back = false;
        for slot in grants.reclaim {
            let Some(InLane { source, inbound, .. }) = self.lanes.get(&slot) else {
                continue;
            };
            match source.clone() {
                Source::Remote { lane, upstream, .. } => {
                    let epoch = inbound.epoch();
                    if let Some(InLane { work, .. }) =
                        self.lanes.get_mut(&slot).filter(|_| self.is_worker)
                    {
                        // A slot that was just lent must not arrive after the request to return it.
                        work.reclaim_after_credit();
                        self.effects.push(Effect::SendCredit(upstream, epoch, lane));
                    } else {
                        self.effects.push(Effect::Reclaim(upstream, epoch, lane));
                    }
                }
                Source::Local { sender, .. } => {
                    given_back |= self.reclaim_local(slot, &sender);
                }
            }
        }
        given_back
    }

    /// Takes back the credit that a sender in this process has not used, nor reserved for permits. A sender that waits
    /// for credit keeps its share. Returns whether any credit was taken back.
    fn reclaim_local(&mut self, slot: SlotId, sender: &Arc<dyn LocalSender>) -> bool {
        let given_back = self.window.return_credit(slot, sender.reserved(), sender.is_waiting());
        if given_back {
            self.effects.push(Effect::Granted(sender.clone()));
        }
        given_back
    }

    /// Distributes credit again, as a sender in this process has dropped a permit, whose credit others may be waiting
    /// for.
    pub(crate) fn on_local_permit_released(&mut self) {
        self.window.on_permit_released();
        self.balance(None);
    }

    /// Requests credit for a local sender that found none and moved on to another receiver. Does nothing if its lane
    /// already wants credit.
    pub(crate) fn request_local_credit_if_idle(&mut self, slot: SlotId) {
        if self.window.wants_no_credit(slot) {
            self.request_local_credit(slot);
        }
    }

    /// Requests credit for a sender in this process that waits for it. The lane may have some as soon as this returns.
    pub(crate) fn request_local_credit(&mut self, slot: SlotId) {
        self.window.request_credit(slot);
        self.balance(None);
    }
}
