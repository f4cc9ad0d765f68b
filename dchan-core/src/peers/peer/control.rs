//! Handles control messages and heartbeats from a peer.

use std::{collections::VecDeque, sync::Arc};

use tokio::{sync::Notify, time::Instant};
use tracing::debug;

use super::{Peer, Presumption, lanes::stop_lane};
use crate::{
    Breach, Frame, LaneId,
    lane::Epoch,
    link::{Endpoint, PeerHealth, ProtocolError},
    peers::OutLane,
    wire::{Control, Features, Heartbeat, ReceiverKind},
};

impl Peer {
    /// Handles a control message that came in the connection `epoch`.
    pub(super) fn on_control(
        self: &Arc<Self>,
        epoch: Epoch,
        control: Control,
    ) -> Result<(), ProtocolError> {
        if let Some(lane) = control.outgoing_lane().filter(|lane| !self.shared.has_opened(*lane)) {
            let what = format!("a control message about lane {lane}, which was never opened");
            return Err(ProtocolError::new(Breach::UnknownLane, what));
        }
        match control {
            Control::Heartbeat(heartbeat) => self.on_heartbeat(epoch, &heartbeat),
            Control::Received(total) => {
                if let Some(outbox) = self.outbox_of(epoch)
                    && !outbox.on_received(total)
                {
                    let what = format!("{total} bytes confirmed, which is more than were sent");
                    return Err(ProtocolError::new(Breach::Future, what));
                }
            }
            Control::Credit(credit) => self.on_credit(epoch, &credit)?,
            Control::Kind(id, kind) => {
                if let Some(lane) = self.out_lane(id) {
                    lane.on_kind(kind);
                    let has_broadcast = || lane.owner().is_some_and(|it| it.has_broadcast());
                    if kind == ReceiverKind::Worker || has_broadcast() {
                        self.watch_port();
                    }
                }
            }
            Control::Resumed(resumed) => {
                let features = self.outbox_of(epoch).and_then(|outbox| outbox.heard_features());
                self.update_out_lane(resumed.credit.lane, |lane| {
                    // The features are known by now: the first heartbeat precedes all other messages.
                    features.inspect(|known| {
                        lane.announce_types(known.has(Features::TYPES));
                        lane.announce_schemas(known.has(Features::TYPES | Features::SCHEMAS));
                        lane.send_headers(known.has(Features::HEADERS));
                        if !known.has(Features::KINDS) {
                            lane.set_kind(ReceiverKind::Plain);
                        }
                    });
                    lane.on_resumed(epoch, &resumed)
                })?;
            }
            Control::Reclaim(id) => self.on_reclaim(epoch, id)?,
            Control::Report(report) => self.on_report(epoch, &report)?,
            Control::ReportAck(heard) => self.on_report_ack(epoch, &heard),
            Control::LateDone(late) => self.on_late_done(epoch, &late)?,
            Control::Counted(counted) => self.on_counted(epoch, &counted),
            Control::Tree(note) => self.on_tree_note(epoch, note),
            Control::Stop(id) => self.stop(id),
            Control::Closed(closed) => self.on_closed(epoch, &closed)?,
            Control::NotFound(id) => {
                let _transition = self.transition_lock.lock();
                // In a newer connection the peer answers again.
                if self.outbox_of(epoch).is_some() {
                    if let Some(lane) = self.out_lane(id) {
                        // The peer has known the lane before, and has forgotten it.
                        if lane.kind().is_some() {
                            lane.owner().inspect(|owner| owner.giving_up());
                        }
                        self.abort_lane(&lane);
                        self.not_found.lock().push(lane);
                    }
                    self.send_last_frame(id);
                }
            }
            Control::Bye => self.on_bye(epoch),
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

    /// Handles `Stop`: the receiver of a lane to the peer accepts no new messages. Unsent ones go to other receivers,
    /// and the lane ends once all sent ones are settled.
    pub(super) fn stop(&self, id: LaneId) {
        if let Some(lane) = self.out_lane(id) {
            stop_lane(&lane);
        }
    }

    /// Handles `Bye`: the peer's process shuts down, and has sent everything. [Aborts](Self::abort_lane) the lanes to
    /// it, and ends those from it.
    pub(super) fn on_bye(&self, epoch: Epoch) {
        let _transition = self.transition_lock.lock();
        if !self.incoming.lock().is_current(epoch) {
            // The message is from an earlier process of the peer.
            return;
        }
        debug!(peer = %self.id, "the peer is shutting down");
        let lanes = {
            let mut state = self.state.lock();
            state.goodbye = epoch;
            let boot = state.hello.as_ref().map(|hello| hello.boot);
            let to_it = |lane: &&Arc<OutLane>| Some(lane.receiver.boot) == boot;
            state.outs.values().filter(to_it).cloned().collect::<Vec<_>>()
        };
        for lane in lanes {
            self.abort_lane(&lane);
        }
        self.retire_incoming();
    }

    /// Records the contents of a heartbeat. The features go to this node's workers, and the round-trip time and the
    /// view version are published to the membership. Heartbeats of earlier connections are ignored.
    pub(super) fn on_heartbeat(&self, epoch: Epoch, heartbeat: &Heartbeat) {
        let now = self.shared.now_micros();
        let round_trip = heartbeat.round_trip(now);
        let mut state = self.state.lock();
        if state.epoch != epoch {
            // A late message of an earlier connection, perhaps of another process with another clock.
            return;
        }
        let features = heartbeat.features();
        let is_idle = features.has(Features::IDLE);
        let was_idle = std::mem::replace(&mut state.last_heartbeat.is_idle.0, is_idle);
        if was_idle && !is_idle {
            self.used.notify_one();
        }
        state.last_heartbeat.version = heartbeat.version;
        state.last_heartbeat.last = Some((heartbeat.sent, now));
        state.last_heartbeat.round_trip = round_trip.or(state.last_heartbeat.round_trip);
        drop(state);
        if let Some(outbox) = self.outbox_of(epoch) {
            round_trip.inspect(|took| outbox.on_heartbeat(*took));
            outbox.on_peer_view(heartbeat.version);
            if outbox.on_features(features.without(Features::IDLE)) {
                debug!(peer = %self.id, features = ?outbox.features(), "the peer announced its features");
                self.announce_features(epoch);
            }
        }
        round_trip.inspect(|took| self.counters.round_trips.lock().record(*took));
        self.publish();
    }
}

impl Endpoint for Arc<Peer> {
    /// Passes the frame on by its lane: control messages, requests, parts of streams, or messages of a channel.
    fn on_frame(&self, epoch: Epoch, frame: Frame) -> Result<u64, ProtocolError> {
        match frame.lane {
            LaneId::CONTROL => {
                let mut payload = frame.payload;
                while let Some(control) = Control::decode_next(&mut payload)? {
                    self.on_control(epoch, control)?;
                }
                Ok(0)
            }
            LaneId::REQUESTS => self.on_request_frame(epoch, frame.payload).map(|()| 0),
            LaneId::STREAMS => self.on_part(&frame.payload).map(|()| 0),
            lane if lane.is_data() => self.on_lane_frame(epoch, lane, frame.payload),
            lane => {
                let what = format!("a frame on lane {lane}, which is reserved");
                Err(ProtocolError::new(Breach::UnknownLane, what))
            }
        }
    }

    /// Called by this node's own check of the connection, after each heartbeat period. Blocks the lanes to the peer
    /// while it is silent, and does all other periodic work for it. Fails if the peer was asked to return credit or to
    /// end a lane, and has not done so in time.
    fn on_peer_health(&self, epoch: Epoch, health: PeerHealth) -> Result<(), ProtocolError> {
        let suspect = health != PeerHealth::Alive;
        let mut state = self.state.lock();
        if state.epoch == epoch && state.suspect != suspect {
            state.suspect = suspect;
            if suspect {
                let (now, silent) = (Instant::now(), self.shared.config.times.suspect);
                state.presumption.on_silent(now.checked_sub(silent).unwrap_or(now));
            } else {
                // Its port may be closed to this node, and the process is alive all the same.
                state.presumption = Presumption::default();
            }
            debug!(peer = %self.id, suspect, "the peer became silent or was heard again");
            let lanes: Vec<_> = state.outs.values().cloned().collect();
            drop(state);
            for lane in lanes {
                lane.suspend(epoch, suspect);
            }
            self.publish();
        } else {
            drop(state);
        }
        self.probe_if_needed(epoch);
        self.flush_inboxes();
        self.release_lanes();
        self.replace_lanes();
        self.give_up_forgotten(epoch);
        self.incoming.lock().on_heartbeat(self.shared.config.times.silence);
        self.check_reclaims(epoch)
    }

    fn is_idle(&self) -> bool {
        let is_idle = self.state.lock().last_heartbeat.is_idle;
        is_idle == (true, true) && !self.has_lanes()
    }

    fn used(&self) -> &Notify {
        &self.used
    }

    /// Creates the next heartbeat. It echoes the time in the last heartbeat of the peer, which measures the round trip
    /// by it.
    fn heartbeat(&self) -> Heartbeat {
        let is_idle = !self.has_lanes() && self.requests.lock().is_calm();
        let mut state = self.state.lock();
        state.last_heartbeat.is_idle.1 = is_idle;
        // Read under the lock: a heartbeat that arrives meanwhile would otherwise seem to be from the future.
        let now = self.shared.now_micros();
        let echo = state.last_heartbeat.last.map(|(sent, came)| (sent, now - came));
        drop(state);
        let mut features = *self.shared.features.get_or_init(|| Features::OURS);
        if is_idle && features.has(Features::SCHEMAS) {
            features = features | Features::IDLE;
        }
        Heartbeat::new(now, features, echo, self.shared.view.borrow().version)
    }

    fn credit(&self, epoch: Epoch, lanes: &[LaneId], told: &mut VecDeque<Control>) {
        told.extend(self.credit_of(epoch, lanes));
    }
}

#[cfg(test)]
#[path = "control_tests.rs"]
mod tests;
