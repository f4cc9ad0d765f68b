//! Handles the frames of a peer's incoming lanes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use rangemap::RangeSet;
use tracing::warn;

use super::{
    Peer,
    in_lanes::{InEntry, PendingRequest},
};
use crate::{
    Breach, LaneId,
    id::JobOrigin,
    inbox::{AckUrgency, Inbox, Source, Upstream},
    lane::{Epoch, LaneFault, SlotId},
    link::ProtocolError,
    wire::{
        Attach, Closed, Control, Credit, Features, LaneFrame, Notice, ReceiverKind, Reference,
        Report, ReportAck, Resumed, Skipped,
    },
};

impl Peer {
    /// Checks that the peer has answered requests to return credit or to close a lane in time: other lanes wait for
    /// that credit.
    pub(super) fn check_reclaims(&self, epoch: Epoch) -> Result<(), ProtocolError> {
        self.incoming.lock().check_answers(epoch, self.shared.config.times.lane)
    }

    /// Ends all lanes from the peer's last process, which has left or is being evicted to make space for other peers.
    /// No tombstones are kept.
    pub(super) fn retire_incoming(&self) {
        let last = self.epoch();
        let live = self.incoming.lock().retire_epoch(last);
        self.end_retired(live);
    }

    /// Ends the open lanes that `InLanes::retire_epoch` has returned. Complete messages that have arrived on them are
    /// still delivered.
    pub(super) fn end_retired(&self, live: Vec<(Arc<Inbox>, SlotId)>) {
        self.fewer_lanes.notify_waiters();
        live.into_iter()
            .for_each(|(inbox, slot)| inbox.with(|core| core.sender_lost(slot, false)));
    }

    /// Ends all lanes from the peer, because it was unreachable for too long or this node is stopping. Tombstones are
    /// kept, because the peer may reconnect and ask for them.
    pub(super) fn abandon_incoming(&self) {
        let live = self.incoming.lock().live();
        live.into_iter()
            .for_each(|(inbox, slot)| inbox.with(|core| core.sender_lost(slot, true)));
    }

    /// Handles a frame of a data lane. Returns the number of messages that end in it.
    pub(super) fn on_lane_frame(
        self: &Arc<Self>,
        epoch: Epoch,
        id: LaneId,
        payload: Bytes,
    ) -> Result<u64, ProtocolError> {
        let (reference, payload) = Reference::split(payload)?;
        let mut frame = LaneFrame::decode(payload)?;
        if let Some(reference) = reference {
            let is_chunk = matches!(frame, LaneFrame::Chunk(..));
            let Some(body) = self.resolve(epoch, &reference, is_chunk)? else {
                return Ok(0);
            };
            frame.fill(body);
        }
        let messages = frame.messages();
        match frame {
            LaneFrame::Attach(attach) => {
                self.on_attach(epoch, id, &attach);
                return Ok(0);
            }
            LaneFrame::ClosedAck => {
                self.incoming.lock().confirm(epoch, id);
                self.fewer_lanes.notify_waiters();
                return Ok(0);
            }
            LaneFrame::Notice(notice) => {
                self.on_notice(epoch, id, notice);
                return Ok(0);
            }
            _ => {}
        }
        let mut incoming = self.incoming.lock();
        incoming.on_sender_frame(epoch, id, &frame);
        let (inbox, slot) = match incoming.get(epoch, id) {
            Some(InEntry::Live(inbox, slot)) => (inbox.clone(), *slot),
            // The lane was closed while this frame was in flight. The sending node still has the messages.
            Some(InEntry::Over(_)) => return Ok(messages),
            None => {
                drop(incoming);
                return self.on_unknown_lane(epoch, id, &frame).map(|()| messages);
            }
        };
        drop(incoming);
        if let LaneFrame::Want(_) = frame {
            // The sending node may wait for messages of the batch that the receiver is processing.
            inbox.record_taken(AckUrgency::None);
        }
        let handled = inbox.with(|core| match frame {
            LaneFrame::Data(header, records) => {
                core.on_data(slot, epoch, &header, records, &self.shared.in_place)
            }
            LaneFrame::Chunk(header, chunk) => core.on_chunk(slot, epoch, &header, chunk),
            LaneFrame::Want(want) => core.on_want(slot, epoch, &want),
            LaneFrame::Fin => {
                core.on_fin(slot, epoch);
                Ok(())
            }
            LaneFrame::MessageType(message_type) => {
                core.on_message_type(slot, epoch, &message_type);
                Ok(())
            }
            LaneFrame::TypeSchema(schema) => {
                core.on_schema(slot, epoch, &schema);
                Ok(())
            }
            LaneFrame::Attach(_) | LaneFrame::ClosedAck | LaneFrame::Notice(_) => Ok(()),
        });
        handled.map_err(|fault| self.fail_incoming(epoch, id, &inbox, slot, &fault))?;
        Ok(messages)
    }

    /// Handles a notice in a lane. One for its receiver is ignored if the lane has ended.
    fn on_notice(&self, epoch: Epoch, id: LaneId, notice: Notice) {
        match notice {
            Notice::View(version) => self.shared.view_sync.on_required(self.id, version),
            Notice::Missed { stream, next } => {
                if let Some(InEntry::Live(inbox, _)) = self.incoming.lock().get(epoch, id) {
                    inbox.missed.record((self.id, stream), next);
                }
            }
            Notice::Unlisted => {
                let inbox = match self.incoming.lock().get(epoch, id) {
                    Some(InEntry::Live(inbox, _)) => inbox.clone(),
                    _ => return,
                };
                inbox.with(|core| core.on_unlisted(self.id));
            }
        }
    }

    /// Ignores the `Fin` of a lane that was given up, and frames of an earlier connection or of a lane that this node
    /// has just removed. It also ignores frames without messages after the peer's `Bye`, which can overtake them in a
    /// transport with several streams. Any other frame of an unknown lane is a violation.
    fn on_unknown_lane(
        &self,
        epoch: Epoch,
        id: LaneId,
        frame: &LaneFrame,
    ) -> Result<(), ProtocolError> {
        let (incoming, has_data) =
            (self.incoming.lock(), matches!(frame, LaneFrame::Data(..) | LaneFrame::Chunk(..)));
        let is_late = incoming.was_removed(id) || !incoming.is_current(epoch) && !has_data;
        drop(incoming);
        if is_late || self.outbox_of(epoch).is_none() || matches!(frame, LaneFrame::Fin) {
            return Ok(());
        }
        let what = format!("data on lane {id}, which was never opened");
        Err(ProtocolError::new(Breach::UnknownLane, what))
    }

    /// Removes a lane whose sending node has violated the protocol. Returns the error that ends the connection: if the
    /// lane stayed, the same would happen in the next one.
    fn fail_incoming(
        &self,
        epoch: Epoch,
        id: LaneId,
        inbox: &Arc<Inbox>,
        slot: SlotId,
        fault: &LaneFault,
    ) -> ProtocolError {
        if let Some(held) = self.may_log("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, namespace = %inbox.namespace, %fault, suppressed, "lane removed after a protocol error");
        }
        self.incoming.lock().forget(epoch, id);
        self.fewer_lanes.notify_waiters();
        inbox.with(|core| core.sender_lost(slot, false));
        ProtocolError::in_lane(id, fault)
    }

    /// Attaches a lane of the peer to the connection `epoch`, or ends it if the peer has given it up. Opens it first if
    /// it is new, unless the peer has too many lanes. The answer tells the peer if the lane has ended, or is unknown or
    /// rejected.
    fn on_attach(self: &Arc<Self>, epoch: Epoch, id: LaneId, attach: &Attach) {
        let incoming = self.incoming.lock();
        let known = match incoming.get(epoch, id) {
            Some(InEntry::Live(inbox, slot)) => Some((inbox.clone(), *slot)),
            Some(InEntry::Over(closed)) => {
                let closed = Control::Closed(closed.clone());
                drop(incoming);
                self.control_in(epoch, closed);
                return;
            }
            None => None,
        };
        drop(incoming);
        if let Some((inbox, slot)) = known {
            inbox.with(|core| {
                if attach.settled == Attach::GIVEN_UP {
                    core.sender_lost(slot, true);
                } else {
                    core.attach(slot, epoch, attach);
                }
            });
            if attach.settled == Attach::GIVEN_UP {
                self.repeat_late(epoch, id);
            }
            return;
        }
        if !attach.fresh {
            self.control_in(epoch, Control::NotFound(id));
            return;
        }
        let most = self.shared.config.limits.lanes;
        let room = self.incoming.lock().check_room(attach.receiver, most);
        match room {
            Ok(()) => self.open_incoming(epoch, id, attach),
            Err(error) => self.reject_lane(epoch, id, &error),
        }
    }

    /// Rejects a new lane beyond the limit, but keeps the connection: the next one would bring the same lanes.
    fn reject_lane(&self, epoch: Epoch, id: LaneId, error: &ProtocolError) {
        self.count_breach(error.kind);
        if let Some(held) = self.may_log("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, %error, suppressed, "lane rejected");
        }
        self.control_in(epoch, Control::NotFound(id));
    }

    /// Opens a new lane in the inbox of its receiver. If there is no such receiver, or it is closing, the peer is told
    /// that the lane has ended.
    fn open_incoming(self: &Arc<Self>, epoch: Epoch, id: LaneId, attach: &Attach) {
        let inbox = self.shared.demand_inbox(&attach.receiver);
        let inbox = inbox.filter(|inbox| inbox.namespace == attach.namespace);
        let is_watched = inbox.as_ref().is_some_and(|inbox| inbox.tracks_senders());
        let upstream: Arc<dyn Upstream> = self.clone();
        let source = Source::Remote { node: self.id, lane: id, upstream };
        let sender = self.boot().map(|sender| JobOrigin::new(sender, &[id.0])).unwrap_or_default();
        let opened = inbox.is_some_and(|inbox| {
            inbox.with(|core| {
                // The last frames of an old connection may be handled while the next one exists already. If both bring
                // the same lane, it must stay one lane: a second one would keep its credit for ever.
                let known = match self.incoming.lock().get(epoch, id) {
                    Some(InEntry::Live(there, slot)) if Arc::ptr_eq(there, &inbox) => Some(*slot),
                    _ => None,
                };
                if let Some(slot) = known {
                    core.attach(slot, epoch, attach);
                    return true;
                }
                let Some(slot) = core.open(source, epoch, attach) else {
                    return false;
                };
                core.set_job_origin(slot, sender);
                // Before another task can learn of the lane or end it.
                if !self.incoming.lock().begin(epoch, id, inbox.clone(), slot) {
                    core.sender_lost(slot, false);
                }
                true
            })
        });
        if opened {
            self.on_used();
        }
        if opened && is_watched {
            self.watch_port();
        }
        if !opened {
            let (settled, skipped) = (0, Skipped::default());
            self.control_in(epoch, Control::Closed(Closed { lane: id, settled, skipped }));
        }
    }

    /// Tells the inbox of a worker that the peer has received outcomes of jobs. A lane that has waited only for this is
    /// removed. Does nothing if the lane has ended.
    pub(super) fn on_report_ack(&self, epoch: Epoch, heard: &ReportAck) {
        let lane = self.incoming.lock().get(epoch, heard.lane).cloned();
        if let Some(InEntry::Live(inbox, slot)) = lane {
            inbox.with(|core| core.on_report_ack(slot, heard));
        }
    }

    /// Tells the workers of this node the features of the peer, which determine how jobs from the peer are settled.
    pub(super) fn announce_features(&self, epoch: Epoch) {
        self.repeat_all_late(epoch);
        let Some(by_number) = self.settles_by_number(epoch) else {
            return;
        };
        let live = self.incoming.lock().live();
        for (inbox, slot) in live {
            inbox.with(|core| {
                core.tell_kind(slot, epoch);
                core.on_features(slot, epoch, by_number);
            });
        }
    }

    /// Collects the updates for those `lanes` that are attached to this connection: acknowledgements, credit and job
    /// outcomes. All of them count as reported from now on.
    pub(super) fn credit_of(
        &self,
        epoch: Epoch,
        lanes: &[LaneId],
    ) -> impl Iterator<Item = Control> {
        let features = self.features_in(epoch);
        let of_lane = move |id: &LaneId| {
            let (inbox, slot) = match self.incoming.lock().get(epoch, *id)? {
                InEntry::Live(inbox, slot) => (inbox.clone(), *slot),
                InEntry::Over(_) => return None,
            };
            let due = inbox.with(|core| core.due(slot, *id, epoch));
            if due.contains(&Control::Reclaim(*id)) {
                self.incoming.lock().add_request(epoch, *id, PendingRequest::Credit);
            }
            Some(due.into_iter().map(move |control| match control {
                Control::Report(report) => Control::Report(report.for_peer(features)),
                other => other,
            }))
        };
        lanes.iter().filter_map(of_lane).flatten()
    }
}

impl Upstream for Peer {
    fn kind(&self, epoch: Epoch, lane: LaneId, kind: ReceiverKind) {
        if self.features_in(epoch).has(Features::KINDS) {
            self.control_in(epoch, Control::Kind(lane, kind));
        }
    }

    fn resumed(&self, epoch: Epoch, resumed: Resumed) {
        let lane = resumed.credit.lane;
        self.control_in(epoch, Control::Resumed(resumed));
        self.repeat_late(epoch, lane);
    }

    fn credit(&self, epoch: Epoch, credit: Credit) {
        self.control_in(epoch, Control::Credit(credit));
    }

    fn send_credit(&self, epoch: Epoch, lane: LaneId) {
        if let Some(outbox) = self.outbox_of(epoch) {
            outbox.send_credit(lane);
        }
    }

    fn piggyback_credit(&self, epoch: Epoch, lane: LaneId) {
        if let Some(outbox) = self.outbox_of(epoch) {
            outbox.piggyback_credit(lane);
        }
    }

    /// Asks the sending node for unused credit, and records the request, as that node must answer it in time.
    fn reclaim(&self, epoch: Epoch, lane: LaneId) {
        self.incoming.lock().add_request(epoch, lane, PendingRequest::Credit);
        self.control_in(epoch, Control::Reclaim(lane));
    }

    /// Asks the sending node to end the lane, and records the request, as that node must do so in time. Does nothing if
    /// the process that opened the lane is gone.
    fn stop(&self, epoch: Epoch, lane: LaneId) {
        let mut incoming = self.incoming.lock();
        // Sent under the lock, so that the peer's next process gets no message about these lanes.
        if incoming.is_current(epoch) {
            incoming.add_request(epoch, lane, PendingRequest::End);
            self.control(Control::Stop(lane));
        }
    }

    fn settles_by_number(&self, epoch: Epoch) -> Option<bool> {
        Peer::settles_by_number(self, epoch)
    }

    fn report(&self, epoch: Epoch, report: Report) {
        self.control_in(epoch, Control::Report(report.for_peer(self.features_in(epoch))));
    }

    /// Tells the sending node that the lane is unknown here, and removes it, so that it no longer counts towards the
    /// limit.
    fn not_found(&self, epoch: Epoch, lane: LaneId) {
        self.incoming.lock().remove(epoch, lane);
        self.fewer_lanes.notify_waiters();
        self.control_in(epoch, Control::NotFound(lane));
    }

    /// Tells the sending node that the lane has ended. Keeps only its end, which is sent again in each connection until
    /// that node confirms it.
    fn closed(&self, epoch: Epoch, closed: Closed) {
        let (mut incoming, lane) = (self.incoming.lock(), closed.lane);
        if incoming.end(epoch, closed.clone()) {
            // Under the lock, as in `stop`.
            self.control(Control::Closed(closed));
        }
        drop(incoming);
        self.repeat_late(epoch, lane);
        if !self.is_up() {
            self.shared.idle.notify_one();
        }
    }

    fn done_late(&self, epoch: Epoch, lane: LaneId, jobs: &RangeSet<u64>) {
        self.keep_late(epoch, lane, jobs);
    }

    fn is_late(&self, lane: LaneId, job: u64) -> bool {
        self.incoming.lock().late.contains(lane, job)
    }

    fn counts_late(self: Arc<Self>, lane: LaneId, job: u64) -> BoxFuture<'static, bool> {
        Box::pin(self.late_counts(lane, job))
    }

    fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool {
        Peer::flush_at_heartbeat(self, inbox)
    }
}

#[cfg(test)]
#[path = "incoming_tests.rs"]
mod tests;
