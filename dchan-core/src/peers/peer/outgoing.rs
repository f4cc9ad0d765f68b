//! Opens and ends the lanes on which this node sends to a peer, and applies what their receivers say.
//!
//! A lane ends in order when its receiver answers `Closed`. Without that answer, this node *aborts* the lane: it takes
//! the messages out, and tells the peer nothing. To *give up* a lane is to abort it and to tell the peer so.
//!
//! A lane's *owner* is the router of its channel. `notify_giving_up` tells it that the lane's end says nothing about
//! the receiver, and `notify_lost` makes it open a new lane if the view still has the receiver. A message is *settled*
//! when its outcome is final.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use super::{Peer, state::GivenUpLane};
use crate::{
    Breach, Frame, LaneId, Namespace, ReceiverId,
    id::ConnectionNumber,
    lane::{LaneFault, Outbound, Returned},
    link::ProtocolError,
    peers::{LaneOwner, OutLane, late::MAX_JOBS_PER_MESSAGE},
    summary::TooManyEntries,
    wire::{
        Closed, Control, Counted, Credit, LaneFrame, LateDone, Load, ReceiverKind, Report,
        ReportAck, Resumed, UpdatePart,
    },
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
        let mut outbound = Outbound::new(self.shared.next_lane(), namespace.clone(), receiver);
        outbound.set_sender(self.shared.me.boot);
        let lane = OutLane::new(outbound, self, owner);

        // Under the lock, the lane is either attached here, or found by whoever establishes the next connection.
        let mut state = self.state.lock();
        state.add_lane(lane.clone());
        if state.link().is_connected()
            && state.link().leads_to(receiver.boot)
            && let Some(outbox) = self.outbox()
        {
            lane.attach(&outbox);
        }
        drop(state);

        self.on_lane_opened(namespace, receiver);
        lane
    }

    /// Returns a lane that has not been removed.
    pub(super) fn out_lane(&self, id: LaneId) -> Option<Arc<OutLane>> {
        self.state.lock().outgoing().get(id).cloned()
    }

    /// Applies `change` to a lane, unless it was removed. If `change` fails, aborts the lane, which its owner may
    /// replace, and returns the error.
    fn update_out_lane(
        &self,
        id: LaneId,
        change: impl FnOnce(&mut Outbound) -> Result<(), LaneFault>,
    ) -> Result<(), ProtocolError> {
        let Some(lane) = self.out_lane(id) else {
            return Ok(());
        };

        let mut has_become_idle = false;
        // `on_control` also queues the lane if it can send now, and wakes the router.
        let changed = lane.on_control(|out| {
            let changed = change(&mut out.lane);
            out.shrink_allowance();
            if out.lane.has_spare_memory() && !out.is_in_idle_list {
                out.is_in_idle_list = true;
                has_become_idle = true;
            }
            changed
        });
        if has_become_idle {
            self.deferred.add_idle_lane(&lane);
        }

        changed.map_err(|fault| self.fail_outgoing(&lane, &fault))
    }

    /// Aborts a lane whose receiver has violated the protocol, as that would otherwise recur in each connection
    /// (rule `lane-violation`). Returns the error that ends the connection.
    fn fail_outgoing(&self, lane: &Arc<OutLane>, fault: &LaneFault) -> ProtocolError {
        self.abort_and_replace_lane(lane);
        ProtocolError::in_lane(lane.id, fault)
    }

    /// Handles `Kind`, with which a receiver says whether it is a worker, or may miss broadcasts.
    pub(super) fn on_kind(self: &Arc<Self>, id: LaneId, kind: ReceiverKind) {
        let Some(lane) = self.out_lane(id) else {
            return;
        };
        lane.on_kind(kind);

        // Jobs, broadcasts and private channels may have to wait for this very receiver, so the end of its process must
        // be detected.
        let has_broadcast = || lane.owner().is_some_and(|owner| owner.has_broadcast());
        if kind == ReceiverKind::Worker || lane.is_private() || has_broadcast() {
            self.watch_port();
        }
    }

    /// Handles `Load`, with which a server says how busy it is.
    pub(super) fn on_load(&self, connection: ConnectionNumber, id: LaneId, load: Load) {
        if let Some(lane) = self.out_lane(id) {
            lane.on_load(connection, load);
        }
    }

    /// Passes a part of the summary of a receiver of subjects on to the router of its lane.
    pub(super) fn on_summary(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        part: UpdatePart,
    ) -> Result<(), ProtocolError> {
        let Some(lane) = self.out_lane(id) else {
            return Ok(());
        };
        let Some(owner) = lane.owner() else {
            return Ok(());
        };

        owner.on_summary(&lane, connection, part).map_err(|TooManyEntries| {
            ProtocolError::new(Breach::TooLarge, format!("lane {id}: a summary of more than 8 MiB"))
        })
    }

    /// Handles `Resumed`, the answer to a lane's `Attach` in this connection (rule `lane-reconnect`).
    pub(super) fn on_resumed(
        &self,
        connection: ConnectionNumber,
        resumed: &Resumed,
    ) -> Result<(), ProtocolError> {
        self.acknowledge(&resumed.credit, |lane| lane.on_resumed(connection, resumed))
    }

    /// Applies the credit and the acknowledgements of a lane's receiver.
    pub(super) fn on_credit(
        &self,
        connection: ConnectionNumber,
        credit: &Credit,
    ) -> Result<(), ProtocolError> {
        self.acknowledge(credit, |lane| lane.on_credit(connection, credit))
    }

    /// Calls `apply`, which applies `credit` to its lane, and returns the messages that the receiver could not decode.
    fn acknowledge(
        &self,
        credit: &Credit,
        apply: impl Fn(&mut Outbound) -> Result<Vec<Returned>, LaneFault>,
    ) -> Result<(), ProtocolError> {
        if credit.skipped.is_empty() {
            return self.update_out_lane(credit.lane, |outbound| apply(outbound).map(drop));
        }
        let Some(lane) = self.out_lane(credit.lane) else {
            return Ok(());
        };

        // The router takes those messages out of the lane under its own lock, so that a flush never misses them.
        let mut applied = Ok(());
        let mut take = |outbound: &mut Outbound| {
            apply(outbound).unwrap_or_else(|fault| {
                applied = Err(fault);
                Vec::new()
            })
        };
        lane.take_back(&mut take, false);
        self.update_out_lane(credit.lane, |_| applied)
    }

    /// Returns unused credit of a lane to the peer, which has asked for it. Keeps what senders have reserved and, if
    /// the receiver is a worker, what waiting messages need.
    pub(super) fn on_reclaim(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
    ) -> Result<(), ProtocolError> {
        // The router is asked first, because its lock comes before that of the lane.
        let waiting = self.messages_waiting_for(id).unwrap_or_default();
        self.update_out_lane(id, |lane| {
            if lane.leads_to_worker() {
                lane.on_reclaim_from_worker(connection, waiting);
            } else {
                lane.on_reclaim(connection);
            }
            Ok(())
        })?;

        // The last waiting message may have gone to another lane in between. The lane has then kept credit for nothing:
        // the router checked it before the request was recorded, and would not look again.
        if waiting > 0 && self.messages_waiting_for(id) == Some(0) {
            self.update_out_lane(id, |lane| {
                lane.return_unneeded_slots();
                Ok(())
            })?;
        }
        Ok(())
    }

    /// How many messages wait in the lane's router and may go to its receiver. `None` if the lane or the router is
    /// gone.
    fn messages_waiting_for(&self, id: LaneId) -> Option<u64> {
        let lane = self.out_lane(id)?;
        Some(lane.owner()?.waiting(lane.receiver))
    }

    /// Settles the jobs that a worker of the peer reports as done, and requeues those that it returned unfinished.
    /// Confirms the report, as the worker repeats it until then. If the lane was removed, only answers that the report
    /// does not count.
    pub(super) fn on_report(
        &self,
        connection: ConnectionNumber,
        report: &Report,
    ) -> Result<(), ProtocolError> {
        let Some(lane) = self.out_lane(report.lane) else {
            let ack = ReportAck { lane: report.lane, number: report.number, counted: false };
            self.current.control_in(connection, Control::ReportAck(ack));
            return Ok(());
        };

        // The lane does not apply a report from another connection, which the worker will repeat.
        let mut is_applied = false;
        if report.nacked.is_empty() {
            self.update_out_lane(report.lane, |outbound| {
                is_applied = outbound.on_report(connection, report, &mut Vec::new())?;
                Ok(())
            })?;
        } else {
            // The jobs that the worker has returned (`nacked`) go through the router, which takes them out of the lane
            // under its own lock.
            let mut applied = Ok(false);
            lane.on_returned_jobs(&mut |outbound: &mut Outbound| {
                let mut returned = Vec::new();
                applied = outbound.on_report(connection, report, &mut returned);
                returned
            });
            is_applied = applied.map_err(|fault| self.fail_outgoing(&lane, &fault))?;
        }

        // Report 0 only announces that the receiver is a worker, and needs no confirmation.
        if is_applied && report.number > 0 {
            self.send_done_elsewhere(connection, &lane, report);
            let ack = ReportAck { lane: report.lane, number: report.number, counted: true };
            self.current.control_in(connection, Control::ReportAck(ack));
        }
        Ok(())
    }

    /// Handles `Stop`: the receiver of a lane accepts no new messages. Unsent ones go to other receivers, and the lane
    /// ends once all sent ones are settled.
    pub(super) fn on_stop(&self, id: LaneId) {
        if let Some(lane) = self.out_lane(id) {
            stop_lane(&lane);
        }
    }

    /// Handles `Closed`: ends the lane, and confirms the end. Requeues the messages that the receiver has not taken.
    /// Opens another lane if the receiver may still exist.
    pub(super) fn on_closed(
        &self,
        connection: ConnectionNumber,
        closed: &Closed,
    ) -> Result<(), ProtocolError> {
        if let Some(lane) = self.remove_out_lane(closed.lane) {
            // The peer may have given the lane up while there was no connection, although its receiver is still there.
            let may_have_receiver = lane.read(|out| out.lane.may_have_live_receiver(connection));
            if may_have_receiver {
                lane.notify_giving_up();
            }

            // This comes first, as the lane's end records which jobs have counted.
            let mut fault = lane.update(|out| out.lane.settle_done_early(closed)).err();
            self.take_back_all(&lane, |outbound| {
                match outbound.on_closed(closed.settled, &closed.skipped) {
                    Ok(messages) => messages,
                    Err(found) => {
                        fault = Some(found);
                        outbound.abort()
                    }
                }
            });

            if may_have_receiver {
                lane.notify_lost();
            }
            if let Some(fault) = fault {
                return Err(ProtocolError::in_lane(closed.lane, &fault));
            }
        }

        // The end of a lane that was removed before is confirmed too, because the peer repeats `Closed` until then.
        self.confirm_lane_end(closed.lane);
        Ok(())
    }

    /// Handles `NotFound`: the peer does not know a lane, or has rejected it. Aborts the lane, which is
    /// [replaced](super::DeferredWork::replace_lanes) later.
    pub(super) fn on_not_found(&self, connection: ConnectionNumber, id: LaneId) {
        let _transition = self.transition_lock.lock();
        if self.current.outbox_of(connection).is_none() {
            // The lane is attached again in a newer connection, and gets another answer there.
            return;
        }

        if let Some(lane) = self.out_lane(id) {
            // If the receiver has ever answered, the peer has known the lane and forgotten it.
            if lane.kind().is_some() {
                lane.notify_giving_up();
            }
            self.abort_lane(&lane);
            self.deferred.add_lane_to_replace(lane);
        }
        self.confirm_lane_end(id);
    }

    /// Removes a lane to the peer, and wakes a shutdown that waits for the end of all lanes. The caller must then take
    /// the messages out of the lane.
    fn remove_out_lane(&self, id: LaneId) -> Option<Arc<OutLane>> {
        let lane = self.state.lock().remove_lane(id);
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
        lane.notify_giving_up();
        self.abort_lane(lane);
        lane.notify_lost();
    }

    /// [Aborts](Self::abort_lane) a lane whose receiver may still exist, and lets its router open a new one. If the
    /// peer may know the lane, it is notified at once if connected, and on each new connection until it responds.
    pub(crate) fn give_up_lane(&self, lane: &Arc<OutLane>) {
        let (namespace, was_announced) =
            lane.read(|out| (out.lane.namespace.clone(), out.lane.was_announced()));
        let given_up = GivenUpLane::new(lane.id, namespace, lane.receiver);

        let mut state = self.state.lock();
        let tells_peer =
            was_announced && state.add_given_up(&given_up, self.shared.config.limits.lanes);
        let is_same_process = state.link().leads_to(lane.receiver.boot);
        drop(state);

        lane.notify_giving_up();
        self.abort_lane(lane);
        if tells_peer
            && is_same_process
            && let Some(outbox) = self.outbox()
        {
            outbox.frames(given_up.into_frames());
        }
        lane.notify_lost();
    }

    /// Confirms the end of a lane to the peer, in a frame that lets the transport forget the lane. If this node had
    /// given the lane up, it stops repeating that.
    fn confirm_lane_end(&self, lane: LaneId) {
        self.state.lock().confirm_given_up(lane);
        if let Some(outbox) = self.outbox()
            && let Some(payload) = LaneFrame::ClosedAck.encode_plain()
        {
            outbox.frames([Frame { lane, payload, last: true }]);
        }
    }
}

/// Jobs that a worker of the peer held when their lane ended. They go to other workers, but it may still finish them.
impl Peer {
    /// Takes all messages out of a lane that ends, by calling `take`, and lets its owner send them through other lanes.
    /// Remembers the jobs that a worker of the peer may still finish, unless its process is gone.
    fn take_back_all(
        &self,
        lane: &Arc<OutLane>,
        mut take: impl FnMut(&mut Outbound) -> Vec<Returned>,
    ) {
        let mut at_worker = Vec::new();
        let mut settled = None;
        let mut take_and_note_jobs = |outbound: &mut Outbound| {
            // Only jobs can be settled late. The requests of calls also go to workers, but are left out.
            if !outbound.leads_to_worker() || outbound.namespace.is_service() {
                return take(outbound);
            }

            settled = Some(outbound.counted_jobs());
            let mut messages = take(outbound);
            for returned in &mut messages {
                if let Some(number) = returned.number_at_worker {
                    at_worker.push((number, returned.message.meta.ensure_receipt().clone()));
                }
            }
            messages
        };
        lane.take_back(&mut take_and_note_jobs, true);

        let Some(owner) = lane.owner() else {
            return;
        };
        let Some(settled) = settled else {
            return;
        };
        let mut state = self.state.lock();
        if state.link().leads_to(lane.receiver.boot) && !state.link().has_left() {
            state.add_lost_jobs(lane.id, &Arc::downgrade(&owner), at_worker, &settled);
        }
    }

    /// Settles jobs that a worker has finished after either node had given up their lane, and answers which of them
    /// count. Does not answer if this node still has the lane and has not resumed it in this connection: the worker's
    /// node reports the jobs again after it has resumed the lane, or has said that it has ended.
    pub(super) fn on_late_done(
        &self,
        connection: ConnectionNumber,
        late: &LateDone,
    ) -> Result<(), ProtocolError> {
        // Held so that the lane is not given up meanwhile, when its jobs are neither in the lane nor in `lost_jobs`.
        let _transition = self.transition_lock.lock();
        if self.current.outbox_of(connection).is_none() {
            return Ok(());
        }

        let jobs: BTreeSet<u64> = late.jobs.iter().copied().collect();
        // This stays `None` if the lane exists, but is not resumed in this connection.
        let mut counted = None;
        if self.out_lane(late.lane).is_some() {
            self.update_out_lane(late.lane, |lane| {
                counted = lane.on_late_done(connection, &jobs);
                Ok(())
            })?;
        } else {
            counted = Some(self.settle_lost(late.lane, &jobs));
        }

        if let Some(counted) = counted {
            let uncounted: Vec<_> = jobs.difference(&counted).copied().collect();
            self.send_verdict(connection, late.lane, &uncounted, false);
            self.send_verdict(connection, late.lane, &Vec::from_iter(counted), true);
        }
        Ok(())
    }

    /// Settles the jobs of an ended lane that no other worker has finished. Returns the jobs that count, including
    /// those that counted when the worker reported them earlier.
    fn settle_lost(&self, lane: LaneId, jobs: &BTreeSet<u64>) -> BTreeSet<u64> {
        let state = self.state.lock();
        let mut open = Vec::new();
        for &number in jobs {
            if let Some(job) = state.lost_jobs().open((lane, number)) {
                open.push((number, job));
            }
        }
        drop(state);

        // The state is not locked here, because the last reference to a receipt or to the router may be dropped. All
        // jobs of one lane have the same router.
        let owner = open.first().and_then(|(_, job)| job.owner());
        let mut numbers = Vec::new();
        let mut receipts = Vec::new();
        for (number, job) in &open {
            if let Some(receipt) = job.receipt() {
                numbers.push(*number);
                receipts.push(receipt);
            }
        }
        let verdicts = match owner {
            Some(owner) => owner.done_late(&receipts),
            None => Vec::new(),
        };

        let mut state = self.state.lock();
        for (number, counts) in numbers.into_iter().zip(verdicts) {
            state.on_lost_job_done(lane, number, counts);
        }
        jobs.iter()
            .copied()
            .filter(|number| state.lost_jobs().has_counted(lane, *number))
            .collect()
    }

    /// Tells the peer which jobs in a report do not count, as other workers had finished them before. Must precede the
    /// confirmation of the report.
    fn send_done_elsewhere(&self, connection: ConnectionNumber, lane: &OutLane, report: &Report) {
        let jobs = lane.read(|out| out.lane.done_elsewhere(report));
        self.send_verdict(connection, lane.id, &jobs, false);
    }

    /// Tells the peer whether these jobs of a lane count, in as many messages as that takes.
    fn send_verdict(&self, connection: ConnectionNumber, lane: LaneId, jobs: &[u64], counts: bool) {
        for jobs in jobs.chunks(MAX_JOBS_PER_MESSAGE) {
            let counted = Counted { lane, jobs: jobs.to_vec(), counts };
            self.current.control_in(connection, Control::Counted(counted));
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
