//! The mutable state of an inbox, which its lock guards. [`Core`] coordinates parts that own their state.
//!
//! ```text
//! peers, local senders ── open, on_data, put_local ──▶ Core ◀── next, record_taken, close ── the receiver
//!          ▲                                            │                                        ▲
//!          └── Effects ── Lanes (Window, InLane) ◀──────┼──────▶ Buffer, Senders, Wakeup ────────┘
//!                                                       └──────▶ WorkerState, in `work`
//! ```
//!
//! This file has what senders do, `receive` what a receiver does, `work` what a worker does, and `subjects` the
//! summaries of a receiver of subjects. The parts do not call each other.
//!
//! A message is counted by [`Lanes`], waits in the [`Buffer`], and is settled in [`Lanes`] again.
//! Whatever frees capacity then [balances](Core::balance) the credit, and whatever may have been the last duty of a lane
//! or of the inbox ends with [`remove_if_over`](Core::remove_if_over) or [`finish_closing`](Core::finish_closing).

mod receive;
mod subjects;
mod work;

use std::{
    sync::{Arc, Weak},
    task::Waker,
};

use self::work::WorkerState;
pub(crate) use self::{receive::Next, work::NextJob};
use super::{
    AnnouncedType, Body, InPlace, Inbox, LocalSender, LostSender, SharedSummaries, Source,
    buffer::{Buffer, LocalMessage},
    effects::Effect,
    in_lane::InLane,
    lanes::Lanes,
    senders::Senders,
    wakeup::Wakeup,
};
use crate::{
    LaneId, NodeId,
    headers::HeaderBlock,
    id::ConnectionNumber,
    lane::{AccountId, Arrival, ErasedQueue, LaneFault, Volume, Window},
    wire::{Attach, Chunk, Control, DataHeader, Flags, ReceiverKind, Records, TypeSchema, Want},
};

/// The state of an inbox. Methods queue their notifications as [`Effect`]s, which run after the lock is released.
pub(crate) struct Core {
    /// The inbox that this is the state of.
    inbox: Weak<Inbox>,
    kind: ReceiverKind,
    /// The size limit of a message in bytes, without the header entries that its sending node adds.
    max_message: u64,
    state: State,
    lanes: Lanes,
    buffer: Buffer,
    senders: Senders,
    wakeup: Wakeup,
    /// It stays empty unless the receiver is a worker.
    worker: WorkerState,
    summaries: Option<Arc<SharedSummaries>>,
}

/// Whether messages may arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    /// No new lanes are accepted, and the senders were asked to stop. Messages that were sent before still arrive.
    Closing,
    /// Nothing more arrives, and nothing is left.
    Closed,
    /// The node has stopped.
    Stopped,
}

impl Core {
    /// Creates an open inbox without lanes. `capacity` limits the buffered and in-flight messages of all lanes
    /// together. With `report_lost`, lost sending nodes are reported to the receiver.
    pub(crate) fn new(
        inbox: Weak<Inbox>,
        capacity: Volume,
        max_message: u64,
        report_lost: bool,
    ) -> Self {
        Self {
            inbox,
            kind: ReceiverKind::Plain,
            max_message,
            state: State::Open,
            lanes: Lanes::new(Window::new(capacity).largest(with_node_entries(max_message))),
            buffer: Buffer::default(),
            senders: Senders::new(report_lost),
            wakeup: Wakeup::default(),
            worker: WorkerState::default(),
            summaries: None,
        }
    }

    /// Grants no node more than half of the capacity, if it has at most `lanes_of_node` lanes. Call this before any lane
    /// is opened, and for a worker after [`set_worker`](Self::set_worker).
    pub(crate) fn keep_half_free(&mut self, lanes_of_node: u64) {
        self.lanes.window.keep_half_free(lanes_of_node);
    }

    /// Lets broadcasts skip this receiver while its buffer is full. Call this before any lane is opened.
    pub(crate) fn set_may_miss(&mut self) {
        self.kind = ReceiverKind::MayMiss;
    }

    /// Returns the kind of receiver.
    pub(crate) fn kind(&self) -> ReceiverKind {
        self.kind
    }

    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(crate) fn is_worker(&self) -> bool {
        self.kind == ReceiverKind::Worker
    }

    /// Whether messages may still arrive.
    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Returns the other nodes that have a lane to this inbox, once for each lane that has not ended.
    pub(crate) fn remote_senders(&self) -> Vec<NodeId> {
        let open = self.lanes.all().filter(|lane| !lane.has_ended());
        open.filter(|lane| matches!(lane.source(), Source::Remote { .. }))
            .map(InLane::node)
            .collect()
    }

    // ---- notifications ----

    /// Whether a sender must be notified or the receiver woken.
    #[inline]
    pub(super) fn has_effects(&self) -> bool {
        !self.lanes.effects.is_empty() || self.wakeup.is_due()
    }

    /// See [`Effects::take`](super::effects::Effects::take).
    pub(crate) fn take_effects(&mut self, is_running_thread: bool) -> Vec<Effect> {
        self.lanes.effects.take(is_running_thread)
    }

    /// Registers the waker of the receiver. Returns the waker that it replaces, to be dropped without the lock.
    #[must_use]
    pub(super) fn register_waker(&mut self, waker: &Waker) -> Option<Waker> {
        self.wakeup.register(waker)
    }

    /// Removes the waker that the caller must wake once the lock is free.
    pub(super) fn take_due_waker(&mut self) -> Option<Waker> {
        self.wakeup.take_due()
    }

    // ---- the life of a lane ----

    /// Adds a lane of another node, and answers its `Attach`. `None` if the receiver accepts no new lanes.
    pub(crate) fn open(
        &mut self,
        source: Source,
        connection: ConnectionNumber,
        attach: &Attach,
    ) -> Option<AccountId> {
        if self.state != State::Open {
            return None;
        }

        let account = self.add_lane(source);
        self.attach(account, connection, attach);
        Some(account)
    }

    /// Adds a lane of a sender in this process. `None` if the receiver accepts no new lanes.
    pub(crate) fn open_local(
        &mut self,
        node: NodeId,
        sender: Arc<dyn LocalSender>,
    ) -> Option<AccountId> {
        if self.state != State::Open {
            return None;
        }

        let account = self.add_lane(Source::Local { node, sender });
        // A plain receiver grants credit in advance. A worker lends a slot only to a lane in which a job is waiting.
        self.lanes.window.attach(account, !self.is_worker());
        self.lanes.window.offer_standing_slots(account);
        self.balance(None);
        Some(account)
    }

    /// Adds a lane that has neither a connection nor credit yet.
    fn add_lane(&mut self, source: Source) -> AccountId {
        self.senders.on_sender();
        self.lanes.add(source)
    }

    /// Moves a lane to `connection`, if that is newer than its last one, and answers its `Attach`. If this node has
    /// given the lane up, and no job of it is left, the sending node learns instead how the lane ended, as soon as the
    /// stored messages are taken.
    pub(crate) fn attach(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        attach: &Attach,
    ) {
        let is_open = self.state == State::Open;
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        lane.revive_if_awaited();
        if lane.has_ended() {
            self.remove_if_over(account);
            return;
        }

        let Source::Remote { lane: id, upstream, .. } = lane.source().clone() else {
            return;
        };
        let is_newest = lane.inbound.attach(connection, attach.settled);
        if !is_newest {
            // A newer connection has replaced this one.
            return;
        }
        lane.jobs.return_forgotten(|number| upstream.is_late(id, number));

        // A worker lends slots only to a lane in which a job is waiting: see `attach_worker`.
        let wants_credit = attach.wanting && is_open;
        self.lanes.window.attach(account, wants_credit && !self.is_worker());
        if !is_open {
            self.lanes.window.hold_back(account, true);
        }
        self.balance(Some(account));

        self.lanes.answer_attach(account, self.kind, self.max_message);
        self.attach_worker(account);
        if !is_open {
            // `Stop` follows the answer, so that messages which the last connection lost go to other receivers, too.
            self.lanes.stop(account);
        }

        // The receiver may be working through a batch that came through an earlier connection. The messages that it
        // takes are acknowledged with a heartbeat, which must now come from this connection.
        self.schedule_flush();
    }

    /// Takes an incoming lane out of its connection, which is gone. Its unused credit is free for other lanes, and
    /// messages that have arrived stay.
    pub(crate) fn detach(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.inbound.detach();
            self.lanes.window.detach(account);
            self.balance(None);
            self.finish_closing();
        }
    }

    /// Handles `Fin` from the sending node: the lane ends, and messages that have arrived are still delivered.
    pub(crate) fn on_fin(&mut self, account: AccountId, connection: ConnectionNumber) {
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        lane.inbound.on_fin(connection);
        if lane.inbound.is_finished() {
            self.end_lane(account);
        }
    }

    /// Ends a lane whose sending node is gone, was unreachable for too long, has abandoned the lane or has violated the
    /// protocol. Buffered messages are still delivered, jobs that finish from now on are [late](super::Upstream::done_late),
    /// and the loss is reported to the receiver if it asked for that.
    pub(crate) fn sender_lost(&mut self, account: AccountId, sender: LostSender) {
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        lane.give_up(sender, !self.worker.answers_calls());
        if !lane.has_ended() && !lane.sender_fates.is_final {
            self.senders.on_lost(lane.node());
        }
        self.end_lane(account);
    }

    /// Ends the lane of a sender in this process, which sends nothing more.
    pub(crate) fn finish_local(&mut self, account: AccountId) {
        if self.lanes.get(account).is_some() {
            self.end_lane(account);
        }
    }

    /// Marks a lane as ended, and frees its unused credit. It is removed when its last message is settled, and no
    /// outcome of a job must still be confirmed.
    fn end_lane(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.end();
        }
        if self.worker.answers_calls() {
            // A server delays its reports, and the lane cannot be removed before they are confirmed.
            self.lanes.send_credit(account);
        }

        self.lanes.window.detach(account);
        self.remove_if_over(account);
        self.balance(None);
        self.finish_closing();
        self.wakeup.wake();
    }

    /// Removes a lane if it [is over](InLane::is_over).
    #[inline]
    fn remove_if_over(&mut self, account: AccountId) {
        if self.lanes.get(account).is_some_and(InLane::is_over) {
            self.remove_lane(account);
        }
    }

    fn remove_lane(&mut self, account: AccountId) {
        if let Some(lane) = self.lanes.remove(account) {
            self.worker.on_lane_removed(account, &lane);

            let mut end = lane.stream_end();
            end.is_lost |= self.remove_summary(account);
            self.track_broadcasts(|missed| missed.on_lane_removed(account, end));
        }
    }

    // ---- arrival ----

    /// Stores the small messages of a frame, unless the lane is not in `connection`. Returns an error if the sending
    /// node has violated the protocol.
    pub(crate) fn on_data(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        records: Records,
        in_place: &InPlace,
    ) -> Result<(), LaneFault> {
        let has_caught_up = self.buffer.is_empty();
        let records = in_place.keep_or_copy(records, has_caught_up);
        match self.lanes.on_data(account, connection, header, records)? {
            Some((arrival, bytes)) => self.enqueue(account, arrival, bytes),
            None => Ok(()),
        }
    }

    /// As [`on_data`](Self::on_data), for a part of a large message, which is queued for the receiver after its last
    /// part.
    pub(crate) fn on_chunk(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        chunk: Chunk,
    ) -> Result<(), LaneFault> {
        // The entries that the sending node adds to the headers do not count against the size limit.
        let max = if chunk.flags.has(Flags::HEADERS) {
            with_node_entries(self.max_message)
        } else {
            self.max_message
        };
        let chunk = Chunk { body: InPlace::keep_or_copy_chunk(chunk.body), ..chunk };

        match self.lanes.on_chunk(account, connection, header, chunk, max)? {
            Some((arrival, bytes)) => self.enqueue(account, arrival, bytes),
            None => Ok(()),
        }
    }

    /// Queues messages for the receiver, or returns them if it is a worker that takes no new jobs. An error means that
    /// no correct node would have sent them now; the messages are handled regardless.
    fn enqueue(
        &mut self,
        account: AccountId,
        arrival: Arrival,
        bytes: u64,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get(account) else {
            return Ok(());
        };
        // The lane lists its undecodable messages until the sending node confirms them. A node that only goes on
        // sending would make that list grow without bound.
        let acks_confirmed = lane.inbound.check_unconfirmed(self.lanes.window.max_unconfirmed());

        let count = u64::from(arrival.count);
        self.buffer.push(lane.batch_of(account, arrival, bytes));

        let reports_confirmed = self.on_jobs(account, count);
        if !self.is_worker() && self.lanes.window.has_credit_waiters() {
            // The messages may have filled the share of their lane, which then gets the headroom.
            self.balance(None);
        }
        if self.worker.takes_no_jobs() {
            // The jobs were in transit when the worker closed, and the worker may be gone by now.
            self.return_unbegun();
        }
        self.wakeup.wake();

        acks_confirmed.and(reports_confirmed)
    }

    /// Records the type that the sending node has announced for the next messages of a lane.
    pub(crate) fn on_schema(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        schema: &TypeSchema,
    ) {
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.on_schema(connection, schema);
        }
    }

    /// Records that the sending node does not know the type of the next messages of a lane.
    pub(crate) fn on_unknown_type(&mut self, account: AccountId, connection: ConnectionNumber) {
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.on_unknown_type(connection);
        }
    }

    /// Whether the lane of a sender in this process still accepts messages: neither has the sender finished, nor has
    /// the receiver begun to close. `true` does not mean that there is credit.
    pub(crate) fn takes_local(&self, account: AccountId) -> bool {
        self.lanes.get(account).is_some_and(|lane| !lane.has_ended())
    }

    /// Stores a message of a sender in this process. The caller has checked that there is credit, and that the lane
    /// [accepts](Self::takes_local) the message. `announced_type` is the type of an encoded message, if it must be
    /// compared with the receiver's.
    ///
    /// `put` gets the body of the last batch, if that is of the same lane, and the spare queue of values. It either
    /// appends the message to that body and returns `None`, or returns the body of a new batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn put_local(
        &mut self,
        account: AccountId,
        bytes: u64,
        announced_type: Option<Arc<AnnouncedType>>,
        put: impl FnOnce(Option<&mut Body>, &mut Option<Box<dyn ErasedQueue>>) -> Option<Body>,
    ) {
        let Some(lane) = self.lanes.get_mut(account) else {
            return;
        };

        let number = lane.inbound.received();
        lane.inbound.receive_local(1);
        let from = lane.node();
        self.lanes.window.on_received_local(account, Volume::new(1, bytes));

        self.buffer
            .put_local(LocalMessage { account, from, number, bytes, announced_type }, put);

        if self.is_worker() {
            // This fails only for unconfirmed reports, and a local sender gets no reports.
            let _cannot_fail = self.on_jobs(account, 1);
        }
        if self.lanes.window.excess() > 0 {
            // The worker has more jobs than slots, because a job that can go to no other worker may be sent ahead of
            // the credit. Other lanes may have unused slots, which can be reclaimed for it.
            self.balance(None);
        }
        self.wakeup.wake();
    }

    // ---- credit, which a sender in this process reads directly ----

    /// [Distributes](Lanes::balance) free credit among the lanes that wait for it.
    fn balance(&mut self, attaching: Option<AccountId>) {
        let has_new_slot = self.lanes.balance(attaching);
        if has_new_slot {
            // The worker may begin the job that was admitted without one.
            self.wakeup.wake();
        }
        if self.lanes.window.waits_for_heartbeat() {
            self.schedule_flush();
        }
    }

    /// Returns what is [due](Lanes::due) in a lane, with the load of its server or a part of its summary.
    pub(crate) fn due(
        &mut self,
        account: AccountId,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Control> {
        let mut due = self.lanes.due(account, id, connection);
        if let Some(load) = self.worker.load_reports.take_due(account, connection) {
            // The client must know the load when the credit lets it choose a server.
            due.insert(0, Control::Load(id, load));
        }
        if let Some(part) = self.next_update_part(account, connection) {
            due.push(Control::Summary(id, Box::new(part)));
        }
        due
    }

    /// Handles a `Want`: the sending node returns credit, requests some, or asks for an early acknowledgement.
    /// Returns an error if no correct node can have sent it.
    pub(crate) fn on_want(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        want: &Want,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get(account) else {
            return Ok(());
        };
        // A lane that has ended has no credit to return.
        if !lane.inbound.is_attached(connection) || lane.has_ended() {
            return Ok(());
        }

        self.lanes.window.on_want(account, want)?;
        self.balance(None);
        if self.lanes.window.is_ack_awaited(account) {
            self.lanes.send_credit(account);
        }
        Ok(())
    }

    /// Handles the notice that the permits of a sending node hold all that is left of its `limit`.
    pub(crate) fn on_blocked_by_permits(&mut self, account: AccountId, limit: u64) {
        self.lanes.window.on_blocked_by_permits(account, limit);
        self.balance(None);
    }

    /// Whether another lane waits for credit that this one has not used.
    pub(crate) fn withholds_credit(&self, account: AccountId) -> bool {
        self.lanes.window.withholds_credit(account)
    }

    /// Requests credit for a sender in this process that waits for it. The lane may have some as soon as this returns.
    pub(crate) fn request_local_credit(&mut self, account: AccountId) {
        self.lanes.window.request_credit(account);
        let permits = self.lanes.local_permits(account);
        self.lanes.window.check_local_permits(account, permits);
        self.balance(None);
    }

    /// Requests credit for a local sender that found none and moved on to another receiver. Does nothing if its lane
    /// already wants credit, and has no permits that could block it.
    pub(crate) fn request_local_credit_if_idle(&mut self, account: AccountId) {
        if self.lanes.window.wants_no_credit(account) || self.lanes.local_permits(account) > 0 {
            self.request_local_credit(account);
        }
    }

    /// Distributes credit again, as a sender in this process has dropped a permit, whose credit others may be waiting
    /// for.
    pub(crate) fn on_local_permit_released(&mut self) {
        self.lanes.window.on_permit_released();
        self.balance(None);
    }

    /// How many messages a sender in this process has unused credit for, including credit that permits have reserved.
    pub(crate) fn local_credit(&self, account: AccountId) -> u64 {
        self.lanes.window.unused(account)
    }

    /// How much a sender in this process has sent.
    pub(crate) fn local_received(&self, account: AccountId) -> Volume {
        self.lanes.window.received(account)
    }

    /// Whether a sender in this process has credit for its messages up to `received`, which is an earlier result of
    /// [`local_received`](Self::local_received).
    pub(crate) fn covers_local(&self, account: AccountId, received: Volume) -> bool {
        self.lanes.window.covers(account, received)
    }

    /// Whether a sender in this process has sent more messages than it had credit for, and these wait.
    pub(crate) fn is_local_overdrawn(&self, account: AccountId) -> bool {
        self.lanes.window.is_overdrawn(account)
    }
}

/// Returns the maximum size of a message in a frame, given the limit `max` for its value and the application's headers.
/// The sending node adds header entries of its own, such as the id of a job, which do not count against that limit.
fn with_node_entries(max: u64) -> u64 {
    max.saturating_add(HeaderBlock::NODE as u64)
}
