//! Connects a peer's incoming lanes with the inboxes of this node's receivers. The frames of a lane go to its inbox,
//! and the inbox answers the sending node through [`Upstream`].
//!
//! - An *account* is the key under which an inbox keeps a lane, and `core` is the inbox's state under its lock.
//! - *Credit* is how much the receiver allows the lane to send.
//! - A *tombstone* is the `Closed` message of an ended lane, kept until the peer confirms it. `LostSender::MayAsk`
//!   leaves one, and `LostSender::NeverAsks` does not.
//! - A job is *late* if a worker here has finished it after its lane was given up. It is reported until the peer says
//!   whether it still counts.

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
    id::{ConnectionNumber, JobOrigin},
    inbox::{AckUrgency, Inbox, LostSender, Source, Upstream},
    lane::{AccountId, LaneFault},
    link::ProtocolError,
    wire::{
        Attach, Closed, Control, Credit, LaneFrame, Notice, ReceiverKind, Reference, Report,
        ReportAck, Resumed, Skipped,
    },
};

impl Peer {
    /// Checks that the peer has answered requests to return credit or to close a lane in time: other lanes wait for
    /// that credit.
    pub(super) fn check_answers_in_time(
        &self,
        connection: ConnectionNumber,
    ) -> Result<(), ProtocolError> {
        self.incoming.lock().check_answers(connection, self.shared.config.times.lane)
    }

    /// Ends all lanes from the peer's last process, because that has left, or because the peer is evicted to make space
    /// for others. No tombstones are kept.
    pub(super) fn retire_incoming(&self) {
        let last = self.connection();
        let lanes = self.incoming.lock().retire_up_to(last);
        self.end_retired(lanes);
    }

    /// Ends the open lanes that `InLanes::retire_up_to` has returned. Complete messages that have arrived on them are
    /// still delivered.
    pub(super) fn end_retired(&self, lanes: Vec<(Arc<Inbox>, AccountId)>) {
        self.fewer_lanes.notify_waiters();
        for (inbox, account) in lanes {
            inbox.with(|core| core.sender_lost(account, LostSender::NeverAsks));
        }
    }

    /// Ends all lanes from the peer, because it is lost or was unreachable for too long, or this node is stopping.
    pub(super) fn give_up_incoming(&self, sender: LostSender) {
        let lanes = self.incoming.lock().open_lanes();
        for (inbox, account) in lanes {
            inbox.with(|core| core.sender_lost(account, sender));
        }
    }

    /// Handles a frame of a data lane. Returns the number of messages that end in it.
    pub(super) fn on_lane_frame(
        self: &Arc<Self>,
        connection: ConnectionNumber,
        id: LaneId,
        payload: Bytes,
    ) -> Result<u64, ProtocolError> {
        let (reference, payload) = Reference::split(payload)?;
        let mut frame = LaneFrame::decode(payload)?;
        if let Some(reference) = reference {
            // The frame only names a range of a stream of broadcasts, which this node has got before. Those bytes are
            // put back as its body (protocol rule 70). There are none if the connection has ended.
            let is_chunk = matches!(frame, LaneFrame::Chunk(..));
            let Some(body) = self.resolve(connection, &reference, is_chunk)? else {
                return Ok(0);
            };
            frame.fill(body);
        }
        let messages = frame.messages();

        // These frames are valid without an open lane.
        match frame {
            LaneFrame::Attach(attach) => {
                self.on_attach(connection, id, &attach);
                return Ok(0);
            }
            LaneFrame::ClosedAck => {
                self.incoming.lock().confirm(connection, id);
                self.fewer_lanes.notify_waiters();
                return Ok(0);
            }
            LaneFrame::Notice(notice) => {
                self.on_notice(connection, id, notice);
                return Ok(0);
            }
            _ => {}
        }

        let mut incoming = self.incoming.lock();
        incoming.on_sender_frame(connection, id, &frame);
        let (inbox, account) = match incoming.get(connection, id) {
            Some(InEntry::Open(inbox, account)) => (inbox.clone(), *account),
            // The lane was closed while this frame was in flight. The sending node still has the messages.
            Some(InEntry::Tombstone(_)) => return Ok(messages),
            None => {
                drop(incoming);
                return self.on_unknown_lane(connection, id, &frame).map(|()| messages);
            }
        };
        drop(incoming);

        // `Want` requests or returns credit.
        if let LaneFrame::Want(_) = frame {
            // The sending node may be waiting for the acknowledgement of messages that the receiver has already taken
            // from its current batch.
            inbox.record_taken(AckUrgency::None);
        }
        let handled = inbox.with(|core| match frame {
            LaneFrame::Data(header, records) => {
                core.on_data(account, connection, &header, records, &self.shared.in_place)
            }
            LaneFrame::Chunk(header, chunk) => core.on_chunk(account, connection, &header, chunk),
            LaneFrame::Want(want) => core.on_want(account, connection, &want),
            LaneFrame::Fin => {
                core.on_fin(account, connection);
                Ok(())
            }
            LaneFrame::UnknownType => {
                core.on_unknown_type(account, connection);
                Ok(())
            }
            LaneFrame::TypeSchema(schema) => {
                core.on_schema(account, connection, &schema);
                Ok(())
            }
            // Handled above.
            LaneFrame::Attach(_) | LaneFrame::ClosedAck | LaneFrame::Notice(_) => Ok(()),
        });

        handled.map_err(|fault| self.fail_incoming(connection, id, &inbox, account, &fault))?;
        Ok(messages)
    }

    /// Handles a notice in a lane. Notices that concern the lane's receiver are ignored if the lane has ended.
    fn on_notice(&self, connection: ConnectionNumber, id: LaneId, notice: Notice) {
        if let Notice::View(version) = notice {
            return self.shared.view_sync.on_required(version);
        }
        let Some((inbox, account)) = self.incoming.lock().open_lane(connection, id) else {
            return;
        };

        inbox.with(|core| match notice {
            Notice::Missed { stream, next } => core.on_next_broadcast(account, stream, next),
            Notice::Unlisted => {
                core.expect_new_lane(account);
                core.on_unlisted(self.id);
            }
            Notice::BlockedByPermits { limit } => core.on_blocked_by_permits(account, limit),
            // Handled above.
            Notice::View(_) => {}
        });
    }

    /// Handles a frame of a lane that is not in the table. That is a violation, unless the frame has merely come late.
    fn on_unknown_lane(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        frame: &LaneFrame,
    ) -> Result<(), ProtocolError> {
        let has_data = matches!(frame, LaneFrame::Data(..) | LaneFrame::Chunk(..));
        let incoming = self.incoming.lock();
        let was_removed = incoming.was_removed(id);
        // In a transport with several streams, the peer's `Bye` can overtake other frames.
        let is_overtaken_by_bye = !incoming.is_current(connection) && !has_data;
        drop(incoming);

        let is_of_old_connection = self.outbox_of(connection).is_none();
        // A `Fin` follows the `Attach` of each lane that the peer has given up, whether or not this node knows the
        // lane.
        let is_fin = matches!(frame, LaneFrame::Fin);
        if was_removed || is_overtaken_by_bye || is_of_old_connection || is_fin {
            return Ok(());
        }

        let what = format!("data on lane {id}, which was never opened");
        Err(ProtocolError::new(Breach::UnknownLane, what))
    }

    /// Removes a lane whose sending node has violated the protocol. Returns the error that ends the connection: if the
    /// lane stayed, the same would happen in the next one.
    fn fail_incoming(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        inbox: &Arc<Inbox>,
        account: AccountId,
        fault: &LaneFault,
    ) -> ProtocolError {
        if let Some(held) = self.may_log("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, namespace = %inbox.namespace, %fault, suppressed, "lane removed after a protocol error");
        }

        self.incoming.lock().forget(connection, id);
        self.fewer_lanes.notify_waiters();
        inbox.with(|core| core.sender_lost(account, LostSender::NeverAsks));
        ProtocolError::in_lane(id, fault)
    }

    /// Handles `Attach`, with which a lane begins in each connection (protocol rule 10). Resumes a known lane, and
    /// opens a new one. Otherwise the answer tells the peer that the lane has ended, or is unknown or rejected.
    fn on_attach(self: &Arc<Self>, connection: ConnectionNumber, id: LaneId, attach: &Attach) {
        let entry = self.incoming.lock().get(connection, id).cloned();
        match entry {
            // This `Attach` resumes nothing: it says that the peer has given the lane up.
            Some(InEntry::Open(inbox, account)) if attach.settled == Attach::GIVEN_UP => {
                inbox.with(|core| core.sender_lost(account, LostSender::MayAsk));
                self.repeat_late(connection, id);
            }
            Some(InEntry::Open(inbox, account)) => {
                inbox.with(|core| core.attach(account, connection, attach));
            }
            Some(InEntry::Tombstone(closed)) => {
                self.control_in(connection, Control::Closed(closed))
            }
            // A fresh lane has never sent a message, so nothing is lost if this node does not know it.
            None if attach.fresh => {
                let limit = self.shared.config.limits.lanes;
                let checked = self.incoming.lock().check_limits(attach.receiver, limit);
                match checked {
                    Ok(()) => self.open_incoming(connection, id, attach),
                    Err(error) => self.reject_lane(connection, id, &error),
                }
            }
            None => self.control_in(connection, Control::NotFound(id)),
        }
    }

    /// Rejects a new lane beyond the limit, but keeps the connection: the next one would bring the same lanes.
    fn reject_lane(&self, connection: ConnectionNumber, id: LaneId, error: &ProtocolError) {
        self.count_breach(error.kind);
        if let Some(held) = self.may_log("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, %error, suppressed, "lane rejected");
        }
        self.control_in(connection, Control::NotFound(id));
    }

    /// Opens a new lane in the inbox of its receiver. If there is no such receiver, or it is closing, the peer is told
    /// that the lane has ended.
    fn open_incoming(self: &Arc<Self>, connection: ConnectionNumber, id: LaneId, attach: &Attach) {
        let inbox = self.shared.demand_inbox(&attach.receiver);
        let Some(inbox) = inbox.filter(|inbox| inbox.namespace == attach.namespace) else {
            return self.send_never_opened(connection, id);
        };
        let is_watched = inbox.tracks_senders();
        let upstream: Arc<dyn Upstream> = self.clone();
        let source = Source::Remote { node: self.id, lane: id, upstream };
        // Both nodes derive the ids of the lane's jobs from this, so the ids need not be sent.
        let origin = self.boot().map(|sender| JobOrigin::new(sender, &[id.0])).unwrap_or_default();

        let is_open = inbox.with(|core| {
            // The last frames of an old connection may be handled while the next one exists already. If both bring
            // the same lane, it must stay one lane: a second one would keep its credit for ever.
            let known = match self.incoming.lock().get(connection, id) {
                Some(InEntry::Open(there, account)) if Arc::ptr_eq(there, &inbox) => Some(*account),
                _ => None,
            };
            if let Some(account) = known {
                core.attach(account, connection, attach);
                return true;
            }

            let Some(account) = core.open(source, connection, attach) else {
                return false;
            };
            core.set_job_origin(account, origin);

            // The lane enters the table under the lock of the inbox, before another task can learn of it or end it.
            let is_current = self.incoming.lock().begin(connection, id, inbox.clone(), account);
            if !is_current {
                core.sender_lost(account, LostSender::NeverAsks);
            }
            true
        });
        drop(inbox);
        if !is_open {
            return self.send_never_opened(connection, id);
        }

        // An idle connection returns to frequent heartbeats.
        self.on_used();
        if is_watched {
            // The receiver must learn when the peer's process ends. A closed port shows that only if it was open to
            // this node before, so the peer may be dialled once.
            self.watch_port();
        }
    }

    /// Tells the peer that a new lane has ended before its first message.
    fn send_never_opened(&self, connection: ConnectionNumber, id: LaneId) {
        let closed = Closed { lane: id, settled: 0, skipped: Skipped::default() };
        self.control_in(connection, Control::Closed(closed));
    }

    /// Tells the inbox of a worker that the peer has received outcomes of jobs. A lane that has waited only for this is
    /// removed. Does nothing if the lane has ended.
    pub(super) fn on_report_ack(&self, connection: ConnectionNumber, ack: &ReportAck) {
        let lane = self.incoming.lock().open_lane(connection, ack.lane);
        if let Some((inbox, account)) = lane {
            inbox.with(|core| core.on_report_ack(account, ack));
        }
    }

    /// Collects the updates for those `lanes` that are attached to this connection: acknowledgements, credit and job
    /// outcomes. All of them count as reported from now on.
    pub(super) fn take_all_updates(
        &self,
        connection: ConnectionNumber,
        lanes: &[LaneId],
    ) -> impl Iterator<Item = Control> {
        lanes.iter().flat_map(move |id| self.take_updates(connection, *id))
    }

    /// Takes the control messages that are due in one lane from its inbox. There are none if the lane has ended.
    fn take_updates(&self, connection: ConnectionNumber, id: LaneId) -> Vec<Control> {
        let lane = self.incoming.lock().open_lane(connection, id);
        let Some((inbox, account)) = lane else {
            return Vec::new();
        };

        let due = inbox.with(|core| core.due(account, id, connection));
        if due.contains(&Control::Reclaim(id)) {
            // The peer's time to return the credit begins now.
            self.incoming.lock().add_request(connection, id, PendingRequest::Credit);
        }
        due
    }
}

impl Upstream for Peer {
    fn kind(&self, connection: ConnectionNumber, lane: LaneId, kind: ReceiverKind) {
        self.control_in(connection, Control::Kind(lane, kind));
    }

    fn resumed(&self, connection: ConnectionNumber, resumed: Resumed) {
        let lane = resumed.credit.lane;
        self.control_in(connection, Control::Resumed(resumed));
        self.repeat_late(connection, lane);
    }

    fn credit(&self, connection: ConnectionNumber, credit: Credit) {
        self.control_in(connection, Control::Credit(credit));
    }

    fn send_credit(&self, connection: ConnectionNumber, lane: LaneId) {
        if let Some(outbox) = self.outbox_of(connection) {
            outbox.send_credit(lane);
        }
    }

    fn piggyback_credit(&self, connection: ConnectionNumber, lane: LaneId) {
        if let Some(outbox) = self.outbox_of(connection) {
            outbox.piggyback_credit(lane);
        }
    }

    /// Asks the sending node to end the lane, and records the request, as that node must do so in time. Does nothing if
    /// the process that opened the lane is gone.
    fn stop(&self, connection: ConnectionNumber, lane: LaneId) {
        let mut incoming = self.incoming.lock();
        // Sent under the lock, so that the peer's next process gets no message about these lanes.
        if incoming.is_current(connection) {
            incoming.add_request(connection, lane, PendingRequest::End);
            self.control(Control::Stop(lane));
        }
    }

    fn report(&self, connection: ConnectionNumber, report: Report) {
        self.control_in(connection, Control::Report(report));
    }

    /// Tells the sending node that the lane has ended, and keeps a tombstone until that node confirms it.
    fn closed(&self, connection: ConnectionNumber, closed: Closed) {
        let lane = closed.lane;
        let mut incoming = self.incoming.lock();
        let is_current = incoming.end(connection, closed.clone());
        if is_current {
            // Sent under the lock, so that the peer's next process gets no message about these lanes.
            self.control(Control::Closed(closed));
        }
        drop(incoming);

        self.repeat_late(connection, lane);
        if !self.is_up() {
            // This lane may have been the last reason to keep the peer.
            self.shared.may_forget_peer.notify_one();
        }
    }

    fn done_late(&self, connection: ConnectionNumber, lane: LaneId, jobs: &RangeSet<u64>) {
        self.keep_late(connection, lane, jobs);
    }

    fn is_late(&self, lane: LaneId, job: u64) -> bool {
        self.incoming.lock().late.contains(lane, job)
    }

    fn counts_late(self: Arc<Self>, lane: LaneId, job: u64) -> BoxFuture<'static, bool> {
        Box::pin(self.ask_if_counts(lane, job))
    }

    fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool {
        Peer::flush_at_heartbeat(self, inbox)
    }
}

#[cfg(test)]
#[path = "incoming_tests.rs"]
mod tests;
