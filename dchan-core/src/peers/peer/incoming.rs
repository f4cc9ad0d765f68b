//! Those steps of an incoming lane that need more of the peer than its [`IncomingLanes`](super::IncomingLanes), and the
//! calls that a peer gets from inboxes, through [`Upstream`].

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use rangemap::RangeSet;
use tokio::time::{Instant, timeout_at};

use super::Peer;
use crate::{
    LaneId,
    id::{ConnectionNumber, JobOrigin},
    inbox::{Inbox, Upstream},
    link::ProtocolError,
    peers::incoming::Attached,
    wire::{Attach, Closed, Control, Credit, LaneFrame, ReceiverKind, Reference, Report, Resumed},
};

impl Peer {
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
            // put back as its body (rule `tree-streams`). There are none if the connection has ended.
            let is_chunk = matches!(frame, LaneFrame::Chunk(..));
            let Some(body) = self.streams.resolve(connection, &reference, is_chunk)? else {
                return Ok(0);
            };
            frame.fill(body);
        }

        if let LaneFrame::Attach(attach) = &frame {
            self.on_attach(connection, id, attach);
            return Ok(0);
        }
        let messages = frame.messages();
        self.incoming.on_frame(connection, id, frame)?;
        Ok(messages)
    }

    /// Handles `Attach`, and opens its lane if that is new.
    fn on_attach(self: &Arc<Self>, connection: ConnectionNumber, id: LaneId, attach: &Attach) {
        match self.incoming.on_attach(connection, id, attach) {
            Ok(Attached::Answered) => {}
            Ok(Attached::New) => self.open_incoming(connection, id, attach),
            Err(error) => {
                self.count_breach(error.kind);
                self.incoming.reject(connection, id, &error);
            }
        }
    }

    /// Opens a new lane in the inbox of its receiver. If there is no such receiver, or it is closing, the peer is told
    /// that the lane has ended.
    fn open_incoming(self: &Arc<Self>, connection: ConnectionNumber, id: LaneId, attach: &Attach) {
        let Some(inbox) = self.incoming.find_inbox(connection, id, attach) else {
            return;
        };
        let is_watched = inbox.tracks_senders();
        // Both nodes derive the ids of the lane's jobs from this, so the ids need not be sent.
        let origin = self.boot().map(|sender| JobOrigin::new(sender, &[id.0])).unwrap_or_default();

        let is_open =
            self.incoming.open(connection, id, attach, inbox.clone(), self.clone(), origin);
        if !is_open {
            return;
        }
        inbox.lane_opened.notify_one();

        self.on_lane_opened(&attach.namespace, attach.receiver);
        if is_watched {
            // The receiver must learn when the peer's process ends. A closed port shows that only if it was open to
            // this node before, so the peer may be dialled once.
            self.watch_port();
        }
    }

    /// Detaches all incoming lanes from their connection, which is gone. If workers have jobs in them, another
    /// connection is wanted: the peer may have given this node up, and would not dial it.
    pub(super) fn detach_incoming(&self) {
        let has_jobs = self.incoming.detach();
        if has_jobs {
            let until = Instant::now() + self.shared.config.times.lane;
            self.state.lock().await_verdict(until);
        }
    }

    /// Gives up the lanes with jobs that the peer has not resumed within `times.lane` of reconnecting, because it has
    /// forgotten them. A worker that finishes such a job then learns that it does not count.
    pub(super) fn give_up_forgotten(&self, connection: ConnectionNumber) {
        if !self.incoming.has_detached_jobs() {
            return;
        }

        // Held so that no lane is attached to another connection meanwhile.
        let _transition = self.transition_lock.lock();
        let state = self.state.lock();
        let connected_for = state.link().connected_at().map(|at| at.elapsed());
        let is_overdue = connected_for.is_some_and(|time| time > self.shared.config.times.lane);
        if state.link().connection() != connection || !is_overdue {
            return;
        }
        drop(state);

        self.incoming.give_up_detached_jobs();
    }

    /// Ends all lanes from the peer's last process, because that has left, or because the peer is evicted to make space
    /// for others. No tombstones are kept.
    pub(in crate::peers) fn retire_incoming(&self) {
        let last = self.connection();
        let lanes = self.incoming.retire_up_to(last);
        self.incoming.end_retired(lanes);
    }

    /// Waits for the peer's verdict on whether a late job counts, and dials the peer if necessary. After a timeout the
    /// job does not count, and is not reported again.
    async fn ask_if_counts(self: Arc<Self>, lane: LaneId, job: u64) -> bool {
        if !self.incoming.is_decided(lane, job) {
            let deadline = self.state.lock().begin_verdict_wait(self.shared.config.times.lane);
            self.dial_if_wanted();
            let answered = timeout_at(deadline, self.incoming.wait_until_decided(lane, job));
            let _in_time = self.shared.stopping.run_until_cancelled(answered).await;
        }

        self.incoming.take_verdict(lane, job)
    }
}

impl Upstream for Peer {
    fn kind(&self, connection: ConnectionNumber, lane: LaneId, kind: ReceiverKind) {
        self.current.control_in(connection, Control::Kind(lane, kind));
    }

    fn resumed(&self, connection: ConnectionNumber, resumed: Resumed) {
        let lane = resumed.credit.lane;
        self.current.control_in(connection, Control::Resumed(resumed));
        self.incoming.repeat_late(connection, lane);
    }

    fn credit(&self, connection: ConnectionNumber, credit: Credit) {
        self.current.control_in(connection, Control::Credit(credit));
    }

    fn send_credit(&self, connection: ConnectionNumber, lane: LaneId) {
        if let Some(outbox) = self.current.outbox_of(connection) {
            outbox.send_credit(lane);
        }
    }

    fn piggyback_credit(&self, connection: ConnectionNumber, lane: LaneId) {
        if let Some(outbox) = self.current.outbox_of(connection) {
            outbox.piggyback_credit(lane);
        }
    }

    fn stop(&self, connection: ConnectionNumber, lane: LaneId) {
        self.alert.raise();
        self.incoming.stop(connection, lane);
    }

    fn report(&self, connection: ConnectionNumber, report: Report) {
        self.current.control_in(connection, Control::Report(report));
    }

    fn closed(&self, connection: ConnectionNumber, closed: Closed) {
        self.incoming.closed(connection, closed);
    }

    fn done_late(&self, connection: ConnectionNumber, lane: LaneId, jobs: &RangeSet<u64>) {
        self.incoming.keep_late(connection, lane, jobs);
    }

    fn is_late(&self, lane: LaneId, job: u64) -> bool {
        self.incoming.is_late(lane, job)
    }

    fn counts_late(self: Arc<Self>, lane: LaneId, job: u64) -> BoxFuture<'static, bool> {
        Box::pin(self.ask_if_counts(lane, job))
    }

    fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool {
        let is_added = self.deferred.add_inbox(inbox, &self.current);
        // The flush also serves the inbox's lanes from other nodes, which must not wait for the heartbeat of an idle
        // connection.
        self.alert.raise();
        is_added
    }
}

#[cfg(test)]
#[path = "late_tests.rs"]
mod late_tests;
#[cfg(test)]
#[path = "incoming_tests.rs"]
mod tests;
