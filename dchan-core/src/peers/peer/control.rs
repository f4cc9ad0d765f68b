//! The calls that a peer gets from the tasks of its connection: frames, control messages and requests, heartbeats, and
//! the periodic work.
//!
//! A peer is *suspect* once it has been silent for `times.suspect`: its lanes then accept no new messages. A connection
//! is *idle* while it has no busy lanes and few requests. If both nodes say so, heartbeats are less frequent.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use tokio::sync::oneshot;
use tracing::debug;

use super::Peer;
use crate::{
    Breach, Frame, LaneId, Question, Version,
    id::ConnectionNumber,
    link::{Alert, Endpoint, PeerHealth, ProtocolError},
    peers::{SenderRequest, call_back::CallBackRequest, relay::RelayRequest, requests::Responder},
    wire::{Control, Heartbeat, Update},
};

/// The maximum number of request frames between two heartbeats on a connection that still counts as idle. A node that
/// only renews its lease stays below that, whereas Raft sends ten requests per second.
const MAX_IDLE_FRAMES: u32 = 8;

impl Peer {
    /// Handles a control message that came in `connection`.
    pub(super) fn on_control(
        self: &Arc<Self>,
        connection: ConnectionNumber,
        control: Control,
    ) -> Result<(), ProtocolError> {
        // A message about a lane that has ended may have crossed that end, but no correct peer invents a lane.
        if let Some(lane) = control.outgoing_lane()
            && !self.shared.has_opened(lane)
        {
            let what = format!("a control message about lane {lane}, which was never opened");
            return Err(ProtocolError::new(Breach::UnknownLane, what));
        }

        match control {
            // About the connection.
            Control::Heartbeat(heartbeat) => self.on_heartbeat(connection, &heartbeat),
            Control::Received(total) => self.on_received(connection, total)?,
            Control::Bye => self.on_bye(connection),
            Control::View(version) => self.shared.view_sync.on_required(version),

            // From the receivers of outgoing lanes.
            Control::Kind(id, kind) => self.on_kind(id, kind),
            Control::Load(id, load) => self.on_load(connection, id, load),
            Control::Summary(id, part) => self.on_summary(connection, id, *part)?,
            Control::Resumed(resumed) => self.on_resumed(connection, &resumed)?,
            Control::Credit(credit) => self.on_credit(connection, &credit)?,
            Control::Reclaim(id) => self.on_reclaim(connection, id)?,
            Control::Report(report) => self.on_report(connection, &report)?,
            Control::LateDone(late) => self.on_late_done(connection, &late)?,
            Control::Stop(id) => self.on_stop(id),
            Control::Closed(closed) => self.on_closed(connection, &closed)?,
            Control::NotFound(id) => self.on_not_found(connection, id),

            // From the sending side of incoming lanes.
            Control::ReportAck(ack) => self.incoming.on_report_ack(connection, &ack),
            Control::Counted(counted) => self.incoming.on_counted(connection, &counted),

            Control::Tree(note) => self.streams.on_note(connection, note),

            // The dialling node refuses a welcome when this node has already established the connection.
            Control::Refuse(refusal, _) => {
                let kind = refusal.breach().unwrap_or(Breach::Untimely);
                let what = format!("refused by the peer: {}", refusal.mirrored());
                return Err(ProtocolError::new(kind, what));
            }
            Control::Hello(_) | Control::Welcome(_) => {
                let what = "a handshake message after the handshake";
                return Err(ProtocolError::new(Breach::Untimely, what));
            }
        }
        Ok(())
    }

    /// Handles `Received`: the peer has got `total` bytes of data in this connection, which moves the send window.
    fn on_received(&self, connection: ConnectionNumber, total: u64) -> Result<(), ProtocolError> {
        let Some(outbox) = self.current.outbox_of(connection) else {
            return Ok(());
        };

        let is_plausible = outbox.on_received(total);
        if !is_plausible {
            let what = format!("{total} bytes confirmed, which is more than were sent");
            return Err(ProtocolError::new(Breach::Future, what));
        }
        Ok(())
    }

    /// Handles `Bye`: the peer's process shuts down, and has sent everything. [Aborts](Self::abort_lane) the lanes to
    /// it, and ends those from it.
    pub(super) fn on_bye(&self, connection: ConnectionNumber) {
        let _transition = self.transition_lock.lock();
        if !self.incoming.is_current(connection) {
            // The message is from an earlier process of the peer.
            return;
        }
        debug!(peer = %self.id, "the peer is shutting down");

        let mut state = self.state.lock();
        state.on_bye(connection);
        let lanes = state.lanes_to_last_process();
        drop(state);

        for lane in lanes {
            self.abort_lane(&lane);
        }
        self.retire_incoming();
    }

    /// Records the contents of a heartbeat. The round-trip time and the view version are published to the
    /// membership. Heartbeats of earlier connections are ignored.
    pub(super) fn on_heartbeat(&self, connection: ConnectionNumber, heartbeat: &Heartbeat) {
        let now = self.shared.now_micros();
        let round_trip = heartbeat.round_trip(now);

        let mut state = self.state.lock();
        if state.link().connection() != connection {
            // The heartbeat may be from another process, with another clock.
            return;
        }
        let has_become_used = state.on_heartbeat_received(heartbeat, now);
        if has_become_used {
            // The peer has begun to use the connection, and expects frequent heartbeats again.
            self.alert.wake_monitor();
        }
        drop(state);

        if let Some(round_trip) = round_trip {
            if let Some(outbox) = self.current.outbox_of(connection) {
                outbox.on_heartbeat(round_trip);
            }
            self.counters.round_trips.lock().record(round_trip);
        }
        self.publish();
    }

    /// Answers a request in the connection that has brought it. This node handles requests to dial, to relay and about
    /// senders, and the membership all others. The request is rejected if the queue of the membership is full.
    fn answer_request(self: &Arc<Self>, body: Bytes, responder: Responder) {
        let (reply, answer) = oneshot::channel();
        if let Some(request) = CallBackRequest::decode(&body) {
            request.handle(self, reply);
        } else if let Some(request) = RelayRequest::decode(&body) {
            self.relay_requests.handle(self, request, reply);
        } else if let Some(request) = SenderRequest::decode(&body) {
            self.on_sender_request(&request, reply);
        } else {
            let queued = self.shared.questions.try_send(Question { from: self.id, body, reply });
            if queued.is_err() {
                return responder.refuse();
            }
        }

        self.requests.begin_answer();
        let peer = self.clone();
        self.spawn(async move {
            let answer = tokio::select! {
                biased;
                answer = answer => answer.ok(),
                () = peer.shared.stopping.cancelled() => None,
            };
            peer.requests.finish_answer(responder, answer);
        });
    }

    /// Answers a request of the peer about the senders of this node.
    fn on_sender_request(&self, request: &SenderRequest, reply: oneshot::Sender<Bytes>) {
        if let Some(host) = self.shared.sender_host.get().and_then(Weak::upgrade) {
            let answer = u8::from(host.answer(self.id, request));
            let _gone = reply.send(Bytes::copy_from_slice(&[answer]));
        }
    }

    /// The version for a [`Control::View`] in `connection`. `None` if the peer was told of it.
    fn take_view_announcement(&self, connection: ConnectionNumber) -> Option<Version> {
        let outbox = self.current.outbox_of(connection)?;
        let version = self.shared.view_sync.announcement(outbox.told_view())?;
        outbox.on_view_told(version);
        Some(version)
    }

    /// The earliest time that the clock of the peer in `connection` can have shown at `time` on this node's.
    fn earliest_at_peer(&self, connection: ConnectionNumber, time: u64) -> u64 {
        let state = self.state.lock();
        if state.link().connection() != connection {
            return 0;
        }
        state.heartbeats().earliest_at_peer(time)
    }

    /// Records whether the peer is silent in `connection`. On a change, suspends or resumes the lanes to it.
    fn set_suspect(&self, connection: ConnectionNumber, suspect: bool) {
        let mut state = self.state.lock();
        let has_changed = state.set_suspect(connection, suspect, self.shared.config.times.suspect);
        if !has_changed {
            return;
        }
        debug!(peer = %self.id, suspect, "the peer became silent or was heard again");
        let lanes = state.outgoing().all();
        drop(state);

        for lane in lanes {
            lane.suspend(connection, suspect);
        }
        self.publish();
    }

    /// Closes the connection of a silent peer if that frees credit for which another sender waits, such as a new leader of
    /// the queues. The peer would otherwise keep it until `times.silence` has passed. Its lanes resume if it returns.
    fn free_withheld_credit(&self, connection: ConnectionNumber) {
        if self.incoming.withholds_credit() {
            self.disconnect(connection);
        }
    }
}

impl Endpoint for Arc<Peer> {
    /// Passes the frame on by its lane: control messages, requests, parts of streams, or messages of a channel. Only
    /// the last kind counts as messages in the result.
    fn on_frame(&self, connection: ConnectionNumber, frame: Frame) -> Result<u64, ProtocolError> {
        match frame.lane {
            LaneId::CONTROL => {
                let mut payload = frame.payload;
                while let Some(control) = Control::decode_next(&mut payload)? {
                    self.on_control(connection, control)?;
                }
                Ok(0)
            }
            LaneId::REQUESTS => {
                if let Some((body, responder)) =
                    self.requests.on_frame(connection, &frame.payload)?
                {
                    self.answer_request(body, responder);
                }
                Ok(0)
            }
            LaneId::STREAMS => self.streams.on_part(&frame.payload).map(|()| 0),
            lane if lane.is_data() => self.on_lane_frame(connection, lane, frame.payload),
            lane => {
                let what = format!("a frame on lane {lane}, which is reserved");
                Err(ProtocolError::new(Breach::UnknownLane, what))
            }
        }
    }

    /// Called by this node's own check of the connection, after each heartbeat period. Suspends the lanes to the peer
    /// while it is silent, and does all other periodic work for it. Fails if the peer was asked to return credit or to
    /// end a lane, and has not done so in time.
    fn on_peer_health(
        &self,
        connection: ConnectionNumber,
        health: PeerHealth,
    ) -> Result<(), ProtocolError> {
        self.set_suspect(connection, health != PeerHealth::Alive);
        // This may dial the peer, to see whether its process still listens.
        self.probe_if_needed(connection);
        if health == PeerHealth::Suspect {
            self.free_withheld_credit(connection);
        }

        self.deferred.flush_inboxes();
        self.deferred.release_idle_lanes();
        self.deferred.replace_lanes();
        // Incoming lanes with jobs end if the peer has not resumed them long after reconnecting.
        self.give_up_forgotten(connection);

        // If this process was frozen, the peer's time to answer begins again before it is checked.
        self.incoming.on_heartbeat();
        self.incoming.check_answers_in_time(connection)
    }

    fn is_idle(&self) -> bool {
        let are_both_idle = self.state.lock().heartbeats().are_both_idle();
        are_both_idle && !self.alert.is_raised()
    }

    fn alert(&self) -> &Alert {
        &self.alert
    }

    /// Creates the next heartbeat. It echoes the time in the last heartbeat of the peer, which measures the round trip
    /// by it.
    fn heartbeat(&self) -> Heartbeat {
        // The alert is lowered first, so that a lane which becomes busy after the check raises it again.
        let is_alert = self.alert.take();
        let request_frames = self.requests.take_recent_frames();
        let is_idle = !is_alert && request_frames <= MAX_IDLE_FRAMES && !self.has_busy_lanes();

        let mut state = self.state.lock();
        state.on_heartbeat_sent(is_idle);
        // The clock is read under the lock: a heartbeat that arrives meanwhile would otherwise seem to be from the
        // future.
        let now = self.shared.now_micros();
        let echo = state.heartbeats().echo(now);
        drop(state);

        Heartbeat { sent: now, echo, version: self.shared.view.borrow().version, is_idle }
    }

    fn credit(
        &self,
        connection: ConnectionNumber,
        lanes: &[LaneId],
        controls: &mut VecDeque<Control>,
    ) {
        for mut control in self.incoming.take_all_updates(connection, lanes) {
            if let Control::Summary(_, part) = &mut control
                && let Some(Update { began: Some(began), .. }) = &mut part.update
            {
                began.time = self.earliest_at_peer(connection, began.time);
            }
            controls.push_back(control);
        }

        // Other senders wait for the credit that a lane is asked to return.
        if controls.iter().any(|control| matches!(control, Control::Reclaim(_))) {
            self.alert.raise();
        }

        // A job's handler may have opened a receiver, and the job's outcome may cause a broadcast
        // (rule `broadcast-view-version`).
        let has_outcomes = controls.iter().any(|control| matches!(control, Control::Report(_)));
        if has_outcomes && let Some(version) = self.take_view_announcement(connection) {
            controls.push_front(Control::View(version));
        }
    }
}

#[cfg(test)]
#[path = "control_tests.rs"]
mod tests;
