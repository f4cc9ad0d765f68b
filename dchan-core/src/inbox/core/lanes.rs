//! The lifecycle of incoming lanes: opening, resuming on a new connection, and ending.

use std::sync::Arc;

use super::{Core, Effect, InLane, State, work::Work};
use crate::{
    NodeId,
    id::JobOrigin,
    inbox::{LocalSender, Source, announced_type::AnnouncedTypes},
    lane::{Epoch, Inbound, SlotId},
    wire::{Attach, Resumed},
};

impl InLane {
    /// Whether the sending node has finished the lane, and waits until its messages are taken.
    fn must_settle(&self) -> bool {
        self.ended && !self.work.is_lost() && !self.inbound.is_drained()
    }
}

impl Core {
    /// Adds a lane of another node, and answers its `Attach`. `None` if the receiver accepts no new lanes.
    pub(crate) fn open(&mut self, source: Source, epoch: Epoch, attach: &Attach) -> Option<SlotId> {
        if self.state != State::Open {
            return None;
        }
        let slot = self.window.add();
        let lane = InLane {
            source,
            inbound: Inbound::default(),
            ended: false,
            wants_end: true,
            work: Work::default(),
            types: AnnouncedTypes::default(),
        };
        self.lanes.insert(slot, lane);
        self.senders.attached = true;
        self.attach(slot, epoch, attach);
        Some(slot)
    }

    /// Sets what the ids of the jobs in a lane are calculated from. Its sending side calculates them from the same.
    pub(crate) fn set_job_origin(&mut self, slot: SlotId, origin: JobOrigin) {
        if let Some(lane) = self.lanes.get_mut(&slot) {
            lane.work.set_origin(origin);
        }
    }

    /// Moves a lane to connection `epoch`, if that is newer than its last one, and answers its `Attach`. If this node
    /// has given the lane up, and no job of it is left, the sending node learns instead how the lane ended, as soon as
    /// the stored messages are taken.
    pub(crate) fn attach(&mut self, slot: SlotId, epoch: Epoch, attach: &Attach) {
        let state = self.state;
        if let Some(lane) = self.lanes.get_mut(&slot)
            && (lane.work.must_report() || lane.must_settle())
        {
            // The sending node will repeat its `Fin`. Until then it needs acknowledgements and job outcomes. Even if
            // this node had abandoned a lane with such jobs, the sending node has not.
            lane.ended = false;
            lane.work.recover();
        }
        let Some(lane) = self.lanes.get_mut(&slot).filter(|lane| !lane.ended) else {
            self.end_if_drained(slot);
            return;
        };
        let Source::Remote { lane: id, upstream, .. } = lane.source.clone() else {
            return;
        };
        if !lane.inbound.attach(epoch, attach.settled) {
            // A newer connection has replaced this one.
            return;
        }
        lane.work.return_forgotten(|number| upstream.is_late(id, number));
        // This must be atomic with the switch to the new connection (protocol rule 11). Otherwise the sending node
        // would retransmit a frame of the old connection that was accepted in between.
        let next_frame = lane.inbound.next_frame();
        let wants = attach.wanting && state == State::Open;
        self.window.attach(slot, wants && !self.is_worker);
        self.balance(Some(slot));
        let credit = self.credit_of(slot, id);
        // Queued with the other notifications: the sending node ignores all frames about the lane that come before this
        // one.
        self.tell_kind(slot, epoch);
        let resumed = Resumed { next_frame, largest: self.max_message, credit };
        self.effects.push(Effect::Resumed(upstream.clone(), epoch, resumed));
        self.attach_worker(slot, epoch, wants);
        if state != State::Open {
            // After the answer, so that messages which the last connection lost go to other receivers, too.
            self.effects.push(Effect::Stop(upstream, epoch, id));
        }
        // The receiver may be working through a batch that came through an earlier connection.
        self.schedule_flush();
    }

    /// Adds a lane of a sender in this process. `None` if the receiver accepts no new lanes.
    pub(crate) fn open_local(
        &mut self,
        node: NodeId,
        sender: Arc<dyn LocalSender>,
    ) -> Option<SlotId> {
        if self.state != State::Open {
            return None;
        }
        let slot = self.window.add();
        let source = Source::Local { node, sender };
        let lane = InLane {
            source,
            inbound: Inbound::default(),
            ended: false,
            wants_end: false,
            work: Work::default(),
            types: AnnouncedTypes::default(),
        };
        self.lanes.insert(slot, lane);
        self.senders.attached = true;
        self.window.attach(slot, !self.is_worker);
        self.balance(None);
        Some(slot)
    }

    /// Takes an incoming lane out of its connection, which is gone. Its unused credit is free for other lanes, and
    /// messages that have arrived stay.
    pub(crate) fn detach(&mut self, slot: SlotId) {
        if let Some(lane) = self.lanes.get_mut(&slot) {
            lane.inbound.detach();
            self.window.detach(slot);
            self.balance(None);
            self.settle_state();
        }
    }

    /// Handles `Fin` from the sending node: the lane ends, and messages that have arrived are still delivered.
    pub(crate) fn on_fin(&mut self, slot: SlotId, epoch: Epoch) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        lane.inbound.on_fin(epoch);
        if lane.inbound.is_finished() {
            self.end(slot);
        }
    }

    /// Ends a lane whose sending node is gone, was unreachable for too long, has abandoned the lane or has violated the
    /// protocol. Buffered messages are still delivered, jobs that finish from now on are [late](Upstream::done_late),
    /// and the loss is reported to the receiver if it asked for that. `tell` means that the node may later ask how the
    /// lane ended.
    pub(crate) fn sender_lost(&mut self, slot: SlotId, tell: bool) {
        let Some(lane) = self.lanes.get_mut(&slot) else {
            return;
        };
        lane.inbound.abandon();
        let done = lane.work.lose();
        if let Source::Remote { lane: id, upstream, .. } = &lane.source
            && !done.is_empty()
        {
            upstream.done_late(lane.inbound.newest(), *id, &done);
        }
        lane.wants_end &= tell;
        let node = lane.source.node();
        // Each node is reported once for all of its lanes, so there are no more entries than peers.
        if self.report_lost && !lane.ended && !self.lost.contains(&node) {
            self.lost.push_back(node);
        }
        self.end(slot);
    }

    /// Ends a lane with jobs that is in no connection, as its sending node does not know it any more.
    pub(crate) fn give_up_detached_jobs(&mut self, slot: SlotId) {
        let is_detached = |lane: &InLane| lane.work.must_report() && !lane.inbound.has_connection();
        if self.lanes.get(&slot).is_some_and(is_detached) {
            self.sender_lost(slot, true);
        }
    }

    /// Ends the lane of a sender in this process, which sends nothing more.
    pub(crate) fn finish_local(&mut self, slot: SlotId) {
        if self.lanes.contains_key(&slot) {
            self.end(slot);
        }
    }

    /// Marks a lane as ended, and frees its unused credit. It is removed when its last message is settled, and no
    /// outcome of a job must still be confirmed.
    pub(super) fn end(&mut self, slot: SlotId) {
        if let Some(lane) = self.lanes.get_mut(&slot) {
            lane.ended = true;
        }
        if self.answers_calls {
            // Its end waits for the reports that were held back.
            self.send_credit(slot);
        }
        self.window.detach(slot);
        self.end_if_drained(slot);
        self.balance(None);
        self.settle_state();
        self.wake();
    }

    /// Removes a lane if it has ended, all of its messages are settled, and no outcome of a job must still be
    /// confirmed. Tells its sending node how it ended.
    pub(super) fn end_if_drained(&mut self, slot: SlotId) {
        let Some(lane) = self.lanes.get(&slot) else {
            return;
        };
        if !lane.ended || !lane.inbound.is_drained() || !lane.work.is_over() {
            return;
        }
        self.effects.extend(lane.closed_effect());
        self.note_uncounted(slot);
        self.lanes.remove(&slot);
        self.pending_acks.retain(|pending_acks| *pending_acks != slot);
        self.window.remove(slot);
    }
}
