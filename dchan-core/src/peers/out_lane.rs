//! The sending side of a lane to another process, with its lock and its ties to the router, the memory budget and the
//! connection.
//!
//! - The lane's *owner* is the router of its channel, which chooses a lane for each message.
//! - *Credit* is how much the receiver allows the lane to accept. A *permit* has reserved the credit for one message.
//! - An accepted message is *held* in memory until it is *settled*, which means that its outcome is final.
//! - The *outbox* is the send queue of a connection. A lane with frames to send is *queued* there, and the connection's
//!   writer then fetches the frames.
//!
//! Messages are encoded under the lane's lock, so the user's `Serialize` implementation runs under it too. If that
//! implementation sends another message, the send fails instead of risking a deadlock on the same lock.

mod admission;
mod ahead;
mod attachment;
mod broadcasts;
mod events;
mod filter;
mod load;
mod server_load;

use std::{
    fmt,
    sync::{Arc, Weak, atomic::AtomicUsize},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use self::{
    admission::CountedCredit, attachment::Attachment, broadcasts::LaneBroadcasts, load::KnownLoad,
};
pub(crate) use self::{
    admission::Missing,
    ahead::Ahead,
    broadcasts::StreamPart,
    server_load::{ServerLoad, Slot},
};
use super::{Peer, Source, shared::ViewSync};
use crate::{
    LaneId, NodeId, ReceiverId,
    budget::{Allowance, Budget},
    id::ConnectionNumber,
    lane::{Outbound, ReceiptCell, Returned},
    link::{Alert, DueWrite, Outbox},
    summary::TooManyEntries,
    wire::{FilterState, ReceiverKind, UpdatePart},
};

/// How long the writer and the monitor of a connection wait for the lock of a lane.
const MAX_LOCK_WAIT: Duration = Duration::from_millis(20);

/// The callbacks from a lane to the router of its channel, which assigns messages to it.
pub(crate) trait LaneOwner: Send + Sync {
    /// Called when messages of the lane may have been settled, or when it may have gained or lost credit, memory, or
    /// capacity in its connection.
    fn changed(&self, lane: &Arc<OutLane>);
    /// Removes messages from the lane by calling `take`, and sends them through other lanes. `ended`: the lane has
    /// ended, and is removed. The messages are accounted for at any time.
    fn take_back(&self, lane: &Arc<OutLane>, take: TakeBack<'_>, ended: bool);
    /// Returns how many messages wait for credit and may go to `receiver`.
    fn waiting(&self, receiver: ReceiverId) -> u64;
    /// Called when workers have finished jobs after their lane had ended. `receipts`: those of the jobs, which may have
    /// gone to other workers. Settles each, and returns whether it was not settled before.
    fn done_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool>;
    /// Called before a lane is removed that either node has given up. Its end says nothing about its receiver.
    fn giving_up(&self) {}
    /// Called when the lane has ended although its receiver may still be there: the owner may open another one.
    fn lost(&self, lane: &OutLane);
    /// Called on the first failed dial of the receiver's node since the last connection.
    fn unreachable(&self, lane: &OutLane);
    /// Called when the receiver's process is presumed gone: it is silent, and its port is closed
    /// (rule `link-presumed-gone`). The presumption may be wrong, so the owner gives the lane up only if it has
    /// requests, or messages that may be delivered twice or hold up their keys (rule `lane-failover`).
    fn presumed_gone(&self, lane: &Arc<OutLane>);
    /// Whether the owner has sent broadcasts. The next one may then have to wait for any of its lanes.
    fn has_broadcast(&self) -> bool {
        false
    }
    /// Whether the owner chooses among servers by their busy slots, which these must then report (rule `call-load`).
    fn follows_load(&self) -> bool {
        false
    }
    /// Called with a part of the summary of a receiver of subjects, which has come in `connection`.
    fn on_summary(
        &self,
        _lane: &Arc<OutLane>,
        _connection: ConnectionNumber,
        _part: UpdatePart,
    ) -> Result<(), TooManyEntries> {
        Ok(())
    }
}

/// Removes messages from the sending side of a lane.
pub(crate) type TakeBack<'a> = &'a mut dyn FnMut(&mut Outbound) -> Vec<Returned>;

/// The sending side of a lane to a receiver in another process.
///
/// The fields used for every message come first, here and in the types below, so that they share cache lines. A task
/// that sends on ten thousand lanes finds none of them in the CPU cache.
#[repr(C)]
pub(crate) struct OutLane {
    state: Mutex<OutLaneState>,
    pub(crate) id: LaneId,
    pub(crate) receiver: ReceiverId,
    /// The node of the receiver.
    pub(crate) node: NodeId,
    /// Weak, as the peer holds its lanes.
    peer: Weak<Peer>,
    owner: Weak<dyn LaneOwner>,
    /// The number of unanswered calls in the lane.
    pub(crate) open_calls: AtomicUsize,
    /// The router's state for messages that only this receiver may get, and that may exceed the credit.
    pub(crate) ahead: Ahead,
    known_load: KnownLoad,
    /// Gives the version of the view that the lane announces before its next message, so that the peer's broadcasts do
    /// not miss a new receiver that has caused the message (rule `broadcast-view-version`).
    view_sync: Arc<ViewSync>,
    /// The peer's alert, if the lane leaves its connection idle (rule `link-alert`).
    alert: Option<Arc<Alert>>,
}

/// The part of a lane that its lock guards.
#[repr(C)]
pub(crate) struct OutLaneState {
    /// A cache of how much the lane may still accept.
    counted: CountedCredit,
    attachment: Attachment,
    /// The lane itself, as a state machine without I/O.
    pub(crate) lane: Outbound,
    /// The part of the node's memory budget that the lane has reserved.
    allowance: Allowance,
    me: Weak<OutLane>,
    broadcasts: LaneBroadcasts,
    /// Set once the lane has had a broadcast whose encoded bytes it shares with other lanes. It decides whether the
    /// lane sends those bytes, or only a reference to them.
    pub(crate) source: Option<Arc<Source>>,
    /// The lane is in the peer's list of idle lanes, whose memory is released at the next heartbeat.
    pub(super) is_in_idle_list: bool,
    /// The receiver has left the view, which is why the lane ends.
    pub(crate) is_unlisted: bool,
    /// See [`LaneOwner::follows_load`].
    follows_load: bool,
    /// Set if the lane leads from a publisher to a receiver of subjects.
    filter: Option<FilterState>,
}

impl fmt::Debug for OutLane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutLane")
            .field("id", &self.id)
            .field("node", &self.node)
            .finish()
    }
}

impl OutLaneState {
    /// Reserves memory if the messages that were accepted need more.
    #[inline]
    pub(crate) fn grow_allowance(&mut self) {
        let held = self.lane.held();
        // Below this bound the allowance is known to suffice. It is not read then, as it is in another cache line.
        if held >= self.counted.valid_below {
            self.allowance.grow_for(held);
        }
    }

    /// Releases reserved memory that the lane no longer needs, after messages of it were settled or removed.
    pub(crate) fn shrink_allowance(&mut self) {
        self.allowance.shrink_for(self.lane.held());
        self.release_sent_copies();
    }

    /// Reserves the memory of the lane from the budget for jobs. Called for lanes to workers: their messages may stay
    /// for long, and must not use up the memory of other channels.
    pub(crate) fn hold_as_jobs(&mut self, jobs: &Arc<Budget>) {
        self.allowance.move_to(jobs, self.lane.held());
    }

    /// Whether the receiver has answered in this connection, and its node is not silent.
    pub(crate) fn is_answered(&self) -> bool {
        !self.attachment.suspended && self.lane.is_attached()
    }

    /// Returns whether the lane was blocked by its full connection, and clears that state.
    #[cfg(test)]
    pub(crate) fn stops_waiting(&mut self) -> bool {
        std::mem::take(&mut self.attachment.is_blocked)
    }

    /// Takes the lane out of its connection, and gives it a new `attachment`.
    fn move_to(&mut self, attachment: Attachment) {
        self.lane.detach();
        self.attachment = attachment;
    }

    /// Whether the lane has a connection and frames to send, and is not in the queue of that connection.
    #[inline]
    fn is_to_be_queued(&self) -> bool {
        !self.attachment.queued
            && self.attachment.connection != ConnectionNumber::NONE
            && (self.lane.has_frames_for(self.attachment.connection)
                || self.untold_stream().is_some()
                || self.must_ask_for_load()
                || self.must_tell_filter())
    }
}

impl OutLane {
    /// Creates a lane without a connection: [`attach`](Self::attach) attaches it.
    pub(super) fn new(lane: Outbound, peer: &Arc<Peer>, owner: Weak<dyn LaneOwner>) -> Arc<Self> {
        let shared = &peer.shared;
        let follows_load = owner.upgrade().is_some_and(|owner| owner.follows_load());
        Arc::new_cyclic(|me: &Weak<Self>| Self {
            id: lane.id,
            receiver: lane.receiver,
            node: peer.id,
            peer: Arc::downgrade(peer),
            owner,
            open_calls: AtomicUsize::new(0),
            ahead: Ahead::default(),
            known_load: KnownLoad::default(),
            view_sync: shared.view_sync.clone(),
            alert: lane.receiver.serves_subjects().then(|| peer.alert.clone()),
            state: Mutex::new(OutLaneState {
                counted: CountedCredit::default(),
                attachment: Attachment::default(),
                lane,
                allowance: Allowance::new(shared.budget.clone(), me.clone()),
                me: me.clone(),
                broadcasts: LaneBroadcasts::new(shared.missable_budget.clone()),
                source: None,
                is_in_idle_list: false,
                is_unlisted: false,
                follows_load,
                filter: None,
            }),
        })
    }

    /// The peer that the lane leads to. `None` when the node stops.
    pub(crate) fn peer(&self) -> Option<Arc<Peer>> {
        self.peer.upgrade()
    }

    /// Whether the last attempt to connect to the receiver's node has failed, and there was no connection since.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.peer().is_some_and(|peer| peer.has_failed())
    }

    /// Whether the receiver's process has ended: it is silent, and its port, which this node could dial before, is
    /// closed (rule `link-presumed-gone`).
    pub(crate) fn is_lost(&self) -> bool {
        self.peer().is_some_and(|peer| peer.is_lost())
    }

    /// Whether the lane [waits](Outbound::awaits_receiver) for its receiver, or may do so as it is busy with encoding.
    pub(super) fn awaits_receiver(&self) -> bool {
        self.state.try_lock().is_none_or(|state| state.lane.awaits_receiver())
    }

    /// Whether the lane leads to the receiver of a private channel.
    pub(super) fn is_private(&self) -> bool {
        self.read(|out| out.lane.namespace.is_private())
    }

    /// Returns the kind of receiver, or `None` if it has not responded yet.
    pub(crate) fn kind(&self) -> Option<ReceiverKind> {
        self.read(|out| out.lane.kind())
    }

    /// The router that assigns messages to the lane. `None` if it was dropped.
    pub(crate) fn owner(&self) -> Option<Arc<dyn LaneOwner>> {
        self.owner.upgrade()
    }

    /// Removes messages from the lane by calling `take`. Its owner sends them through other lanes. Without an owner,
    /// they are dropped. `ended`: the lane has ended.
    pub(crate) fn take_back(self: &Arc<Self>, take: TakeBack<'_>, ended: bool) {
        match self.owner() {
            Some(owner) => owner.take_back(self, take, ended),
            None => self.update(|state| {
                let _ownerless = take(&mut state.lane);
                state.shrink_allowance();
            }),
        }
    }

    /// Calls `read` with the state of the lane.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&OutLaneState) -> R) -> R {
        read(&self.state.lock())
    }

    /// Calls `update` with the state of the lane. Afterwards, queues the lane at its connection if it has frames to
    /// send.
    pub(crate) fn update<R>(self: &Arc<Self>, update: impl FnOnce(&mut OutLaneState) -> R) -> R {
        let mut state = self.lock_for_change();
        let result = update(&mut state);
        self.alert_if_waiting(&state);
        self.queue(&mut state);
        result
    }

    /// As [`update`](Self::update), for a sender that adds one message under the lock of its router. It may have to write
    /// that message itself, once it has released the lock.
    pub(crate) fn update_with_message<R>(
        self: &Arc<Self>,
        update: impl FnOnce(&mut OutLaneState) -> R,
    ) -> (R, Option<DueWrite>) {
        let mut state = self.lock_for_change();
        let result = update(&mut state);
        self.alert_if_waiting(&state);

        if !state.is_to_be_queued() || !state.lane.has_few_unsettled() {
            self.queue(&mut state);
            return (result, None);
        }
        let unsent = state.lane.unsent_bytes();
        let outbox = state.attachment.queue(unsent);
        (result, outbox.and_then(|outbox| outbox.ready_or_due(self.clone())))
    }

    fn alert_if_waiting(&self, state: &OutLaneState) {
        if let Some(alert) = &self.alert
            && state.lane.awaits_receiver()
        {
            alert.raise();
        }
    }

    /// Calls `accept`, which adds a message if the lane has credit, and must not change that credit in any other way.
    /// If little else is in flight, this thread may then write it to the connection; otherwise the lane is queued
    /// there.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn send_with_credit<R>(
        self: &Arc<Self>,
        accept: impl FnOnce(&mut OutLaneState) -> R,
    ) -> R {
        self.send(self.state.lock(), accept)
    }

    /// As [`send_with_credit`](Self::send_with_credit), for a permit. `accept` releases the credit that the permit had
    /// reserved, so the credit must be counted again.
    pub(crate) fn send_with_permit<R>(
        self: &Arc<Self>,
        accept: impl FnOnce(&mut OutLaneState) -> R,
    ) -> R {
        self.send(self.lock_for_change(), accept)
    }

    /// Calls `accept`. If the lane then has frames to send, queues it at its connection, or writes them on this thread.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send<R>(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, OutLaneState>,
        accept: impl FnOnce(&mut OutLaneState) -> R,
    ) -> R {
        let result = accept(&mut state);
        if state.is_to_be_queued() {
            self.queue_or_write(state);
        }
        result
    }

    /// Locks the state for a change after which the credit must be counted again.
    fn lock_for_change(&self) -> MutexGuard<'_, OutLaneState> {
        let mut state = self.state.lock();
        self.forget_credit(&mut state);
        state
    }

    /// Like [`lock_for_change`](Self::lock_for_change), but gives up if a slow `Serialize` holds the lock. The tasks
    /// that send heartbeats must not wait for that.
    fn lock_unless_encoding(&self) -> Option<MutexGuard<'_, OutLaneState>> {
        let mut state = self.state.try_lock_for(MAX_LOCK_WAIT)?;
        self.forget_credit(&mut state);
        Some(state)
    }

    /// Clears the two caches that spare each message from counting the credit and the load.
    fn forget_credit(&self, state: &mut OutLaneState) {
        state.counted = CountedCredit::default();
        self.known_load.forget();
    }

    /// Releases the spare memory of an idle lane. Returns `false` if the lane is busy with encoding.
    pub(super) fn try_release_memory(&self) -> bool {
        let Some(mut state) = self.lock_unless_encoding() else {
            return false;
        };
        state.is_in_idle_list = false;
        state.lane.release_memory();
        true
    }

    /// Adds the lane to the queue of its connection if it has frames to send, and is not there yet.
    fn queue(self: &Arc<Self>, state: &mut OutLaneState) {
        if state.is_to_be_queued()
            && let Some(outbox) = state.attachment.queue(state.lane.unsent_bytes())
        {
            outbox.ready(self.clone());
        }
    }

    /// As [`queue`](Self::queue), and writes to the connection on this thread if the outbox allows that.
    #[inline(never)]
    fn queue_or_write(self: &Arc<Self>, mut state: MutexGuard<'_, OutLaneState>) {
        let unsent = state.lane.unsent_bytes();
        let Some(outbox) = state.attachment.queue(unsent) else {
            return;
        };
        let must_write = outbox.ready_from_sender(self.clone(), state.lane.has_few_unsettled());

        // The writer polls this lane, and needs its lock for that.
        drop(state);
        if must_write {
            outbox.drive();
        }
    }

    /// The outbox of the lane's connection, if there is one.
    pub(crate) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.state.lock().attachment.outbox()
    }

    /// Attaches the lane to a connection of its peer.
    pub(super) fn attach(self: &Arc<Self>, outbox: &Arc<Outbox>) {
        let mut state = self.lock_for_change();
        if state.attachment.connection == outbox.connection {
            // The lane was opened while the connection was being established, and both steps attach it.
            return;
        }
        state.move_to(Attachment::at(outbox));
        self.queue(&mut state);
    }

    /// Starts a task that gives the lane up if it gets no connection within `times.lane`, unless it has one. For a
    /// receiver that is not in the membership view: nothing else ends a lane whose process was gone before it was
    /// opened.
    pub(crate) fn give_up_without_connection(self: &Arc<Self>) {
        let Some(peer) = self.peer.upgrade() else {
            return;
        };
        let has_connection = self.lock_for_change().attachment.connection != ConnectionNumber::NONE;
        if has_connection {
            return;
        }

        let lane = Arc::downgrade(self);
        let timeout = peer.shared.config.times.lane;
        peer.shared.spawn_until_stopped(async move {
            sleep(timeout).await;
            // A lane that was announced (has sent `Attach`) has had a connection, whose end gives it up like any other
            // lane.
            if let Some(lane) = lane.upgrade()
                && let Some(peer) = lane.peer.upgrade()
                && !lane.read(|out| out.lane.was_announced())
            {
                peer.give_up_lane(&lane);
            }
        });
    }
}

#[cfg(test)]
#[path = "out_lane_tests.rs"]
mod tests;
