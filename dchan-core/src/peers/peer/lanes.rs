//! Manages the lanes on which this node sends to a peer.

use std::sync::{Arc, Weak};

use super::Peer;
use crate::{
    Frame, LaneId, Namespace, ReceiverId,
    lane::{Epoch, LaneFault, Outbound},
    link::ProtocolError,
    peers::{LaneOwner, OutLane},
    wire::{Closed, Control, Credit, Features, LaneFrame, Report, ReportAck, Skipped},
};

impl Peer {
    /// Opens a lane to a receiver of the peer. `owner`: the router that assigns messages to the lane. Does not connect
    /// to the peer: call [`dial_if_wanted`](Self::dial_if_wanted) after this.
    pub(crate) fn open(
        self: &Arc<Self>,
        namespace: &Namespace,
        receiver: ReceiverId,
        owner: Weak<dyn LaneOwner>,
    ) -> Arc<OutLane> {
        let id = self.shared.next_lane();
        let mut lane = Outbound::new(id, namespace.clone(), receiver);
        lane.set_sender(self.shared.me.boot);
        let lane = OutLane::new(lane, self, owner);
        let mut state = self.state.lock();
        state.outs.insert(id, lane.clone());
        let up = state.connection.is_some()
            && state.hello.as_ref().is_some_and(|hello| hello.boot == receiver.boot);
        if up && let Some(outbox) = self.outbox() {
            lane.attach(&outbox);
        }
        drop(state);
        self.on_used();
        lane
    }

    /// Returns a lane that has not been removed.
    pub(super) fn out_lane(&self, id: LaneId) -> Option<Arc<OutLane>> {
        self.state.lock().outs.get(&id).cloned()
    }

    /// Applies `change` to a lane, unless it was removed. If `change` fails, aborts the lane, which its owner may
    /// replace, and returns the error.
    pub(super) fn update_out_lane(
        &self,
        id: LaneId,
        change: impl FnOnce(&mut Outbound) -> Result<(), LaneFault>,
    ) -> Result<(), ProtocolError> {
        let Some(lane) = self.out_lane(id) else {
            return Ok(());
        };
        let (changed, rests) = lane.on_control(|out| {
            let changed = change(&mut out.lane);
            out.on_less();
            (changed, out.lane.has_spare_memory() && !std::mem::replace(&mut out.resting, true))
        });
        if rests {
            self.idle_lanes.lock().push(Arc::downgrade(&lane));
        }
        changed.map_err(|fault| {
            self.abort_and_replace_lane(&lane);
            ProtocolError::in_lane(id, &fault)
        })
    }

    /// Applies the credit and the acknowledgements of a lane's receiver.
    ///
    /// In releases 0.2 and 0.3, credit can overtake older credit. That is ignored, unless it names undecodable
    /// messages: aborting the lane would run its jobs twice.
    pub(super) fn on_credit(&self, epoch: Epoch, credit: &Credit) -> Result<(), ProtocolError> {
        let is_old = || {
            let features = self.features_in(epoch);
            features.has(Features::WORK) && !features.has(Features::NOTICES)
        };
        self.update_out_lane(credit.lane, |lane| match lane.on_credit(epoch, credit) {
            Err(LaneFault::Backwards { .. })
                if is_old() && credit.skipped == Skipped::default() =>
            {
                Ok(())
            }
            applied => applied,
        })
    }

    /// Returns unused credit of a lane to the peer, which has asked for it. Keeps what permits hold and, if the
    /// receiver is a worker, what waiting messages need.
    pub(super) fn on_reclaim(&self, epoch: Epoch, id: LaneId) -> Result<(), ProtocolError> {
        let waiting = || {
            let lane = self.out_lane(id)?;
            Some(lane.owner()?.waiting(lane.receiver))
        };
        let before = waiting().unwrap_or_default();
        self.update_out_lane(id, |lane| {
            if lane.leads_to_worker() {
                lane.on_reclaim_from_worker(epoch, before);
            } else {
                lane.on_reclaim(epoch);
            }
            Ok(())
        })?;
        if before > 0 && waiting() == Some(0) {
            // The last message that waited went elsewhere meanwhile, and found nothing to return here.
            self.update_out_lane(id, |lane| {
                lane.return_unneeded_places();
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Settles the jobs that a worker of the peer reports as done, and requeues those that it returned unfinished.
    /// Confirms the report, as the worker repeats it until then. If the lane was removed, only answers that the report
    /// does not count.
    pub(super) fn on_report(&self, epoch: Epoch, report: &Report) -> Result<(), ProtocolError> {
        let (id, number) = (report.lane, report.number);
        let Some(lane) = self.out_lane(id) else {
            self.control_in(
                epoch,
                Control::ReportAck(ReportAck { lane: id, number, counted: false }),
            );
            return Ok(());
        };
        let mut heard = Ok(false);
        if report.nacked.is_empty() {
            self.update_out_lane(id, |lane| {
                heard = Ok(lane.on_report(epoch, report, &mut Vec::new())?);
                Ok(())
            })?;
        } else {
            let mut take = |lane: &mut Outbound| {
                let mut nacked = Vec::new();
                heard = lane.on_report(epoch, report, &mut nacked);
                nacked
            };
            lane.on_returned_jobs(&mut take);
        }
        match heard {
            Ok(true) if number > 0 => {
                self.say_done_elsewhere(epoch, &lane, report);
                self.control_in(
                    epoch,
                    Control::ReportAck(ReportAck { lane: id, number, counted: true }),
                );
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(fault) => {
                self.abort_and_replace_lane(&lane);
                Err(ProtocolError::in_lane(id, &fault))
            }
        }
    }

    /// Releases memory of idle lanes. Called at each heartbeat and not as soon as a lane is idle: a fast lane would
    /// allocate and release memory all the time.
    pub(super) fn release_lanes(&self) {
        let idle_lanes = std::mem::take(&mut *self.idle_lanes.lock());
        for lane in idle_lanes.iter().filter_map(Weak::upgrade) {
            if !lane.release_memory() {
                self.idle_lanes.lock().push(Arc::downgrade(&lane));
            }
        }
    }

    /// Lets the routers replace the lanes that the peer did not know or has rejected, if the membership view still has
    /// the receivers. Called at each heartbeat and not at once, as the peer may still have too many lanes.
    pub(super) fn replace_lanes(&self) {
        let not_found = std::mem::take(&mut *self.not_found.lock());
        for lane in not_found {
            if let Some(owner) = lane.owner() {
                owner.lost(&lane);
            }
        }
    }

    /// Removes a lane to the peer, and wakes a shutdown that waits for the end of all lanes. The caller must then take
    /// the messages out of the lane.
    fn remove_out_lane(&self, id: LaneId) -> Option<Arc<OutLane>> {
        let lane = self.state.lock().outs.remove(&id);
        self.fewer_lanes.notify_waiters();
        lane
    }

    /// Removes a lane without a response from its receiver, which is gone, is unreachable or does not know the lane.
    /// Unsent and at-least-once messages return to the router. The outcome of the other unsettled messages is unknown.
    /// The peer is not notified.
    pub(super) fn abort_lane(&self, lane: &Arc<OutLane>) {
        self.remove_out_lane(lane.id);
        self.take_back_all(lane, Outbound::abort);
    }

    /// As [`abort_lane`](Self::abort_lane), but the receiver may still exist: it gets a new lane if the membership view
    /// has it.
    pub(super) fn abort_and_replace_lane(&self, lane: &Arc<OutLane>) {
        lane.owner().inspect(|owner| owner.giving_up());
        self.abort_lane(lane);
        if let Some(owner) = lane.owner() {
            owner.lost(lane);
        }
    }

    /// Ends a lane that the receiving node has closed, and confirms the end. Requeues the messages that the receiver
    /// has not taken. Opens another lane if the receiver may still exist.
    pub(super) fn on_closed(&self, epoch: Epoch, closed: &Closed) -> Result<(), ProtocolError> {
        if let Some(lane) = self.remove_out_lane(closed.lane) {
            let given_up = lane.read(|out| out.lane.may_have_live_receiver(epoch));
            if given_up {
                lane.owner().inspect(|owner| owner.giving_up());
            }
            let mut fault = None;
            let take = |lane: &mut Outbound| match lane.on_closed(closed.settled, &closed.skipped) {
                Ok(messages) => messages,
                Err(found) => {
                    fault = Some(found);
                    lane.abort()
                }
            };
            self.take_back_all(&lane, take);
            if given_up && let Some(owner) = lane.owner() {
                owner.lost(&lane);
            }
            if let Some(fault) = fault {
                return Err(ProtocolError::in_lane(closed.lane, &fault));
            }
        }
        // Also if the lane is not known any more: the peer repeats `Closed` until it is confirmed.
        self.send_last_frame(closed.lane);
        Ok(())
    }

    /// Confirms the end of a lane to the peer, which needs no more frames of it. The transport can forget the lane
    /// then.
    pub(super) fn send_last_frame(&self, lane: LaneId) {
        self.state.lock().given_up.remove(&lane);
        if let (Some(outbox), Some(payload)) = (self.outbox(), LaneFrame::ClosedAck.encode_plain())
        {
            outbox.frames([Frame { lane, payload, last: true }]);
        }
    }
}

/// Stops a lane: it accepts no more messages, and its unsent ones go to other receivers. It ends when all sent messages
/// are settled, or at once if the peer does not know it yet.
pub(crate) fn stop_lane(lane: &Arc<OutLane>) {
    lane.take_back(&mut Outbound::stop, false);
    if lane.read(|out| out.lane.has_ended()) {
        match lane.peer() {
            Some(peer) => peer.abort_lane(lane),
            None => lane.take_back(&mut Outbound::abort, true),
        }
    }
}
