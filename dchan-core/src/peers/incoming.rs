//! Connects a peer's incoming lanes with the inboxes of this node's receivers. The frames of a lane go to its inbox,
//! and what the inbox says about the lane goes to the sending node.
//!
//! - An *account* is the key under which an inbox keeps a lane, and `core` is the inbox's state under its lock.
//! - *Credit* is how much the receiver allows the lane to send.
//! - A *tombstone* is the `Closed` message of an ended lane, kept until the peer confirms it. `LostSender::MayAsk`
//!   leaves one, and `LostSender::NeverAsks` does not.
//! - A job is *late* if a worker here has finished it after its lane was given up. It is reported until the peer says
//!   whether it still counts.

use std::sync::Arc;

use parking_lot::Mutex;
use rangemap::RangeSet;
use tokio::sync::Notify;
use tracing::warn;

use super::{
    Shared,
    current::CurrentConnection,
    in_lanes::{InEntry, InLanes, PendingRequest},
    late::LateOutcomes,
    log::PeerLog,
};
use crate::{
    Breach, LaneId, NodeId, ReceiverId,
    changes::Changes,
    id::{ConnectionNumber, JobOrigin},
    inbox::{AckUrgency, Inbox, LostSender, Source, Upstream},
    lane::{AccountId, LaneFault},
    link::ProtocolError,
    wire::{Attach, Closed, Control, Counted, LaneFrame, LateDone, Notice, ReportAck, Skipped},
};

/// The lanes on which one peer sends to this node. It touches their inboxes, the outbox of the current connection and
/// the peer's log limit, and knows nothing else of the peer.
///
/// Inboxes call it under their own lock, so it releases the table before it locks an inbox.
pub(super) struct IncomingLanes {
    /// The sending node.
    id: NodeId,
    shared: Arc<Shared>,
    current: Arc<CurrentConnection>,
    log: Arc<PeerLog>,
    /// Notified when a lane is removed.
    fewer_lanes: Arc<Notify>,
    table: Mutex<Table>,
    /// Notified when the peer says whether late jobs count.
    late_answered: Changes,
}

/// What belongs to the peer's current process.
#[derive(Default)]
struct Table {
    lanes: InLanes,
    /// Jobs that workers here have finished after their lane was given up.
    late: LateOutcomes,
    /// Workers have jobs in lanes that the peer must resume in this connection.
    has_detached_jobs: bool,
}

/// How many incoming lanes there are.
pub(super) struct LaneCounts {
    pub(super) open: usize,
    pub(super) tombstones: usize,
}

/// What is left to do after an `Attach`.
pub(super) enum Attached {
    /// Nothing.
    Answered,
    /// The lane is new, and must be [opened](IncomingLanes::open).
    New,
}

/// Lanes that have left the table, and are still open in their inboxes.
#[derive(Default)]
#[must_use]
pub(super) struct RetiredLanes(Vec<(Arc<Inbox>, AccountId)>);

impl IncomingLanes {
    pub(super) fn new(
        id: NodeId,
        shared: Arc<Shared>,
        current: Arc<CurrentConnection>,
        log: Arc<PeerLog>,
        fewer_lanes: Arc<Notify>,
    ) -> Self {
        Self {
            id,
            shared,
            current,
            log,
            fewer_lanes,
            table: Mutex::default(),
            late_answered: Changes::default(),
        }
    }

    /// Whether there are neither open lanes nor tombstones.
    pub(super) fn is_empty(&self) -> bool {
        self.table.lock().lanes.is_empty()
    }

    pub(super) fn counts(&self) -> LaneCounts {
        let table = self.table.lock();
        LaneCounts { open: table.lanes.open_count(), tombstones: table.lanes.tombstone_count() }
    }

    /// Whether an open lane leads to a receiver that meets `condition`.
    pub(super) fn has_lane_to(&self, condition: impl Fn(ReceiverId) -> bool) -> bool {
        self.table.lock().lanes.receivers().any(condition)
    }

    /// Whether `connection` has led to the peer's present process, even if that connection has ended.
    pub(super) fn is_current(&self, connection: ConnectionNumber) -> bool {
        self.table.lock().lanes.is_current(connection)
    }

    /// Handles `Attach`, with which a lane begins in each connection (rule `lane-attach`). Resumes a known lane, or
    /// answers that the lane has ended or is unknown.
    ///
    /// # Errors
    ///
    /// The lane is new, and beyond the limit. The caller must [reject](Self::reject) it.
    pub(super) fn on_attach(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        attach: &Attach,
    ) -> Result<Attached, ProtocolError> {
        let entry = self.table.lock().lanes.get(connection, id).cloned();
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
                self.current.control_in(connection, Control::Closed(closed))
            }
            // A fresh lane has never sent a message, so nothing is lost if this node does not know it.
            None if attach.fresh => {
                let limit = self.shared.config.limits.lanes;
                self.table.lock().lanes.check_limits(attach.receiver, limit)?;
                return Ok(Attached::New);
            }
            None => self.current.control_in(connection, Control::NotFound(id)),
        }
        Ok(Attached::Answered)
    }

    /// Rejects a new lane beyond the limit, but keeps the connection: the next one would bring the same lanes.
    pub(super) fn reject(&self, connection: ConnectionNumber, id: LaneId, error: &ProtocolError) {
        if let Some(held) = self.log.pass("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, %error, suppressed, "lane rejected");
        }
        self.current.control_in(connection, Control::NotFound(id));
    }

    /// Returns the inbox of a new lane's receiver. If there is no such receiver, the peer is told that the lane has
    /// ended.
    pub(super) fn find_inbox(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        attach: &Attach,
    ) -> Option<Arc<Inbox>> {
        let inbox = self.shared.demand_inbox(&attach.receiver);
        let inbox = inbox.filter(|inbox| inbox.namespace == attach.namespace);
        if inbox.is_none() {
            self.send_never_opened(connection, id);
        }
        inbox
    }

    /// Opens a new lane in `inbox`, which answers through `upstream`. If the receiver is closing, tells the peer that
    /// the lane has ended, and returns `false`.
    pub(super) fn open(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        attach: &Attach,
        inbox: Arc<Inbox>,
        upstream: Arc<dyn Upstream>,
        origin: JobOrigin,
    ) -> bool {
        let source = Source::Remote { node: self.id, lane: id, upstream };
        let is_open = inbox.with(|core| {
            // The last frames of an old connection may be handled while the next one exists already. If both bring
            // the same lane, it must stay one lane: a second one would keep its credit for ever.
            let known = match self.table.lock().lanes.get(connection, id) {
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
            let is_current = self.table.lock().lanes.begin(connection, id, inbox.clone(), account);
            if !is_current {
                core.sender_lost(account, LostSender::NeverAsks);
            }
            true
        });
        drop(inbox);

        if !is_open {
            self.send_never_opened(connection, id);
        }
        is_open
    }

    /// Tells the peer that a new lane has ended before its first message.
    fn send_never_opened(&self, connection: ConnectionNumber, id: LaneId) {
        let closed = Closed { lane: id, settled: 0, skipped: Skipped::default() };
        self.current.control_in(connection, Control::Closed(closed));
    }

    /// Handles a frame of a lane. `Attach` goes to [`on_attach`](Self::on_attach) instead.
    #[inline]
    pub(super) fn on_frame(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        frame: LaneFrame,
    ) -> Result<(), ProtocolError> {
        // These frames are valid without an open lane.
        match frame {
            LaneFrame::ClosedAck => {
                self.table.lock().lanes.confirm(connection, id);
                self.fewer_lanes.notify_waiters();
                return Ok(());
            }
            LaneFrame::Notice(notice) => {
                self.on_notice(connection, id, notice);
                return Ok(());
            }
            _ => {}
        }

        let mut table = self.table.lock();
        table.lanes.on_sender_frame(connection, id, &frame);
        let (inbox, account) = match table.lanes.get(connection, id) {
            Some(InEntry::Open(inbox, account)) => (inbox.clone(), *account),
            // The lane was closed while this frame was in flight. The sending node still has the messages.
            Some(InEntry::Tombstone(_)) => return Ok(()),
            None => {
                drop(table);
                return self.on_unknown_lane(connection, id, &frame);
            }
        };
        drop(table);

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
            // Handled above, and by `on_attach`.
            LaneFrame::Attach(_) | LaneFrame::ClosedAck | LaneFrame::Notice(_) => Ok(()),
        });

        handled.map_err(|fault| self.fail(connection, id, &inbox, account, &fault))
    }

    /// Handles a notice in a lane. Notices that concern the lane's receiver are ignored if the lane has ended.
    fn on_notice(&self, connection: ConnectionNumber, id: LaneId, notice: Notice) {
        if let Notice::View(version) = notice {
            return self.shared.view_sync.on_required(version);
        }
        let Some((inbox, account)) = self.table.lock().lanes.open_lane(connection, id) else {
            return;
        };

        let mut needs_load_task = false;
        inbox.with(|core| match notice {
            Notice::Missed { stream, next } => core.on_next_broadcast(account, stream, next),
            Notice::Unlisted => {
                core.expect_new_lane(account);
                core.on_unlisted(self.id);
            }
            Notice::BlockedByPermits { limit } => core.on_blocked_by_permits(account, limit),
            Notice::Senders(fates) => core.on_sender_fates(account, fates),
            Notice::FollowLoad => needs_load_task = core.follow_load(account, connection),
            Notice::Filter(state) => core.on_filter_state(account, connection, state),
            // Handled above.
            Notice::View(_) => {}
        });

        if needs_load_task {
            self.shared.spawn_until_stopped(inbox.report_load());
        }
    }

    /// Handles a frame of a lane that is not in the table. That is a violation, unless the frame has merely come late.
    fn on_unknown_lane(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        frame: &LaneFrame,
    ) -> Result<(), ProtocolError> {
        let has_data = matches!(frame, LaneFrame::Data(..) | LaneFrame::Chunk(..));
        let table = self.table.lock();
        let was_removed = table.lanes.was_removed(id);
        // In a transport with several streams, the peer's `Bye` can overtake other frames.
        let is_overtaken_by_bye = !table.lanes.is_current(connection) && !has_data;
        drop(table);

        let is_of_old_connection = self.current.outbox_of(connection).is_none();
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
    fn fail(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
        inbox: &Arc<Inbox>,
        account: AccountId,
        fault: &LaneFault,
    ) -> ProtocolError {
        if let Some(held) = self.log.pass("lane") {
            let suppressed = held.lines();
            warn!(peer = %self.id, lane = %id, namespace = %inbox.namespace, %fault, suppressed, "lane removed after a protocol error");
        }

        self.table.lock().lanes.forget(connection, id);
        self.fewer_lanes.notify_waiters();
        inbox.with(|core| core.sender_lost(account, LostSender::NeverAsks));
        ProtocolError::in_lane(id, fault)
    }

    /// Tells the inbox of a worker that the peer has received outcomes of jobs. A lane that has waited only for this is
    /// removed. Does nothing if the lane has ended.
    pub(super) fn on_report_ack(&self, connection: ConnectionNumber, ack: &ReportAck) {
        let lane = self.table.lock().lanes.open_lane(connection, ack.lane);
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
        let lane = self.table.lock().lanes.open_lane(connection, id);
        let Some((inbox, account)) = lane else {
            return Vec::new();
        };

        let due = inbox.with(|core| core.due(account, id, connection));
        if due.contains(&Control::Reclaim(id)) {
            // The peer's time to return the credit begins now.
            self.table.lock().lanes.add_request(connection, id, PendingRequest::Credit);
        }
        due
    }

    /// Asks the sending node to end the lane, and records the request, as that node must do so in time. Does nothing if
    /// the process that opened the lane is gone.
    pub(super) fn stop(&self, connection: ConnectionNumber, lane: LaneId) {
        let mut table = self.table.lock();
        // Sent under the lock, so that the peer's next process gets no message about these lanes.
        if table.lanes.is_current(connection) {
            table.lanes.add_request(connection, lane, PendingRequest::End);
            self.current.control(Control::Stop(lane));
        }
    }

    /// Tells the sending node that the lane has ended, and keeps a tombstone until that node confirms it.
    pub(super) fn closed(&self, connection: ConnectionNumber, closed: Closed) {
        let lane = closed.lane;
        let mut table = self.table.lock();
        let is_current = table.lanes.end(connection, closed.clone());
        if is_current {
            // Sent under the lock, so that the peer's next process gets no message about these lanes.
            self.current.control(Control::Closed(closed));
        }
        drop(table);

        self.repeat_late(connection, lane);
        if !self.current.is_up() {
            // This lane may have been the last reason to keep the peer.
            self.shared.may_forget_peer.notify_one();
        }
    }

    /// Called after each heartbeat period. If this process was frozen, the peer's time to answer begins again.
    pub(super) fn on_heartbeat(&self) {
        self.table.lock().lanes.on_heartbeat(self.shared.config.times.silence);
    }

    /// Checks that the peer has answered requests to return credit or to close a lane in time: other lanes wait for
    /// that credit.
    pub(super) fn check_answers_in_time(
        &self,
        connection: ConnectionNumber,
    ) -> Result<(), ProtocolError> {
        self.table.lock().lanes.check_answers(connection, self.shared.config.times.lane)
    }

    /// Whether a lane holds credit for which another sender waits.
    pub(super) fn withholds_credit(&self) -> bool {
        let lanes = self.table.lock().lanes.open_lanes();
        lanes
            .iter()
            .any(|(inbox, account)| inbox.read(|core| core.withholds_credit(*account)))
    }

    /// Whether workers here owe the peer outcomes in any lane.
    pub(super) fn owes_outcomes(&self) -> bool {
        let lanes = self.table.lock().lanes.open_lanes();
        lanes
            .iter()
            .any(|(inbox, account)| inbox.read(|core| core.must_report(*account)))
    }

    /// Detaches all lanes from their connection, which is gone. Returns whether workers have jobs in them.
    pub(super) fn detach(&self) -> bool {
        let mut table = self.table.lock();
        table.lanes.detach();
        let lanes = table.lanes.open_lanes();
        drop(table);

        let mut has_jobs = false;
        for (inbox, account) in lanes {
            has_jobs |= inbox.with(|core| {
                core.detach(account);
                core.must_report(account)
            });
        }

        self.table.lock().has_detached_jobs = has_jobs;
        has_jobs
    }

    /// Whether workers have jobs in lanes that the peer must resume in this connection.
    pub(super) fn has_detached_jobs(&self) -> bool {
        self.table.lock().has_detached_jobs
    }

    /// Gives up the lanes with jobs that the peer has not resumed.
    pub(super) fn give_up_detached_jobs(&self) {
        let mut table = self.table.lock();
        table.has_detached_jobs = false;
        let lanes = table.lanes.open_lanes();
        drop(table);

        for (inbox, account) in lanes {
            inbox.with(|core| core.give_up_detached_jobs(account));
        }
    }

    /// Ends all lanes from the peer, because it is lost or was unreachable for too long, or this node is stopping.
    pub(super) fn give_up(&self, sender: LostSender) {
        let lanes = self.table.lock().lanes.open_lanes();
        for (inbox, account) in lanes {
            inbox.with(|core| core.sender_lost(account, sender));
        }
    }

    /// Removes the lanes and late jobs of a process that is gone, without tombstones. `last` is its last connection.
    /// Locks no inbox: the caller must [end](Self::end_retired) the lanes.
    pub(super) fn retire_up_to(&self, last: ConnectionNumber) -> RetiredLanes {
        let mut table = self.table.lock();
        table.late = LateOutcomes::default();
        table.has_detached_jobs = false;
        RetiredLanes(table.lanes.retire_up_to(last))
    }

    /// Ends retired lanes in their inboxes. Complete messages that have arrived on them are still delivered
    /// (rule `lane-sender-lost`).
    pub(super) fn end_retired(&self, retired: RetiredLanes) {
        self.fewer_lanes.notify_waiters();
        for (inbox, account) in retired.0 {
            inbox.with(|core| core.sender_lost(account, LostSender::NeverAsks));
        }
    }
}

/// [Late](super::late) jobs.
impl IncomingLanes {
    /// Keeps finished jobs of a lane, and reports them in this connection and in later ones until the peer has
    /// answered. Does nothing if the process that opened the lane is gone. `connection`: the last connection of the
    /// lane.
    pub(super) fn keep_late(
        &self,
        connection: ConnectionNumber,
        lane: LaneId,
        jobs: &RangeSet<u64>,
    ) {
        let mut table = self.table.lock();
        if table.lanes.is_current(connection) {
            let reports = table.late.add(lane, jobs);
            // Sent under the lock, so that the peer's next process gets no message about these lanes.
            self.report_late(reports);
        }
    }

    /// Reports the late jobs of a lane again. Called when the lane was resumed, closed, or given up by the peer, which
    /// may have ignored the reports until then.
    pub(super) fn repeat_late(&self, connection: ConnectionNumber, lane: LaneId) {
        let table = self.table.lock();
        if table.lanes.is_current(connection) {
            self.report_late(table.late.unanswered(lane));
        }
    }

    /// Returns the messages about incoming lanes with which a connection begins. The late jobs precede the ends of
    /// their lanes, at which the peer would otherwise give them another attempt.
    pub(super) fn late_jobs_and_ends(&self) -> Vec<Control> {
        let table = self.table.lock();
        let mut controls = Vec::new();
        controls.extend(table.late.all_unanswered().into_iter().map(Control::LateDone));

        for closed in table.lanes.tombstones() {
            // A peer that still has the lane gives its verdicts only after the end, so it is asked again.
            let repeated = table.late.unanswered(closed.lane);
            controls.push(Control::Closed(closed));
            controls.extend(repeated.into_iter().map(Control::LateDone));
        }
        controls
    }

    /// Sends the reports in the current connection, if there is one.
    fn report_late(&self, reports: Vec<LateDone>) {
        if let Some(outbox) = self.current.outbox() {
            for report in reports {
                outbox.control(Control::LateDone(report));
            }
        }
    }

    /// Handles the peer's verdict on whether jobs that local workers have finished count.
    pub(super) fn on_counted(&self, connection: ConnectionNumber, counted: &Counted) {
        let mut table = self.table.lock();
        if !table.lanes.is_current(connection) {
            return;
        }
        let not_late = table.late.answer(counted.lane, &counted.jobs, counted.counts);
        let lane = table.lanes.open_lane(connection, counted.lane);
        drop(table);
        self.late_answered.on_change();

        // Jobs that are not late were in an ordinary report. If they do not count, other workers finished them first.
        if !counted.counts
            && let Some((inbox, account)) = lane
        {
            inbox.with(|core| core.on_done_elsewhere(account, &not_late));
        }
    }

    pub(super) fn has_late_jobs(&self) -> bool {
        !self.table.lock().late.is_empty()
    }

    /// Whether the job was finished after its lane was given up, and its verdict has not been taken.
    pub(super) fn is_late(&self, lane: LaneId, job: u64) -> bool {
        self.table.lock().late.contains(lane, job)
    }

    /// Whether a late job has a verdict, or was forgotten and can get none.
    pub(super) fn is_decided(&self, lane: LaneId, job: u64) -> bool {
        self.table.lock().late.is_decided(lane, job)
    }

    /// Waits until a late job [is decided](Self::is_decided).
    pub(super) async fn wait_until_decided(&self, lane: LaneId, job: u64) {
        self.late_answered.wait_until(|| self.is_decided(lane, job)).await;
    }

    /// Forgets a late job, so that it is not reported again. Returns whether it counts.
    pub(super) fn take_verdict(&self, lane: LaneId, job: u64) -> bool {
        self.table.lock().late.take(lane, job)
    }
}

#[cfg(test)]
impl IncomingLanes {
    pub(super) fn lanes(&self) -> parking_lot::MappedMutexGuard<'_, InLanes> {
        parking_lot::MutexGuard::map(self.table.lock(), |table| &mut table.lanes)
    }

    /// The lanes that have late jobs.
    pub(super) fn late_lanes(&self) -> Vec<LaneId> {
        self.table.lock().late.lanes()
    }
}
