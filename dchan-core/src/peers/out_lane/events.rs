//! The events that reach a lane from its peer, its connection and the memory budget.
//!
//! Each one that may unblock the router also notifies it, so no caller has to. The caller holds no lock of a lane, of a
//! router or of the peer's state.

use std::sync::Arc;

use super::{Attachment, Missing, OutLane, OutLaneState, TakeBack};
use crate::{
    FrameBatch,
    budget::{BudgetWaiter, MemoryReservation},
    id::ConnectionNumber,
    link::{Outbox, Polled, ReadyLane},
    peers::stop_lane,
    wire::{Load, ReceiverKind},
};

impl OutLane {
    /// Applies a control message of the receiver, which may settle messages or grant credit.
    pub(in crate::peers) fn on_control<R>(
        self: &Arc<Self>,
        apply: impl FnOnce(&mut OutLaneState) -> R,
    ) -> R {
        let (result, has_stranded_jobs) = self.update(|out| {
            let result = apply(out);
            (result, out.lane.has_stranded_jobs())
        });

        // The lane was stopped while it could not return its unsent jobs, for example in the middle of a large message.
        // Stopping it again sends them to other workers.
        if has_stranded_jobs {
            stop_lane(self);
        }
        self.notify_changed();
        result
    }

    /// Applies a worker's report with `take`, which removes the unfinished jobs. The owner sends them again.
    pub(in crate::peers) fn on_returned_jobs(self: &Arc<Self>, take: TakeBack<'_>) {
        self.take_back(take, false);
        self.notify_changed();
    }

    /// Records the kind of the receiver, for which broadcasts and messages with keys may wait.
    pub(in crate::peers) fn on_kind(self: &Arc<Self>, kind: ReceiverKind) {
        self.update(|out| out.lane.set_kind(kind));
        self.notify_changed();
    }

    /// Records the load that the lane's server has reported in `connection`. A request may wait for it.
    pub(in crate::peers) fn on_load(self: &Arc<Self>, connection: ConnectionNumber, load: Load) {
        let mut state = self.state.lock();
        if state.attachment.connection == connection {
            state.attachment.server.newest = Some(load);
        }
        drop(state);
        self.notify_changed();
    }

    /// Attaches the lane to a new connection of its peer.
    pub(in crate::peers) fn on_connected(self: &Arc<Self>, outbox: &Arc<Outbox>) {
        self.attach(outbox);
        self.notify_changed();
    }

    /// Detaches the lane from its connection, which has ended.
    pub(in crate::peers) fn on_disconnected(self: &Arc<Self>) {
        self.lock_for_change().move_to(Attachment::default());
        self.notify_changed();
    }

    /// Suspends the lane while the peer is silent in `connection`, or resumes it. A lane that is attached to a newer
    /// connection stays as it is.
    pub(in crate::peers) fn suspend(
        self: &Arc<Self>,
        connection: ConnectionNumber,
        suspended: bool,
    ) {
        let mut state = self.lock_for_change();
        if state.attachment.connection == connection {
            state.attachment.suspended = suspended;
        }
        drop(state);
        self.notify_changed();
    }

    /// Calls [`LaneOwner::giving_up`](super::LaneOwner::giving_up), unless the owner was dropped.
    pub(in crate::peers) fn notify_giving_up(&self) {
        if let Some(owner) = self.owner() {
            owner.giving_up();
        }
    }

    /// Calls [`LaneOwner::lost`](super::LaneOwner::lost), unless the owner was dropped.
    pub(in crate::peers) fn notify_lost(&self) {
        if let Some(owner) = self.owner() {
            owner.lost(self);
        }
    }

    /// Calls [`LaneOwner::changed`](super::LaneOwner::changed), unless the owner was dropped.
    fn notify_changed(self: &Arc<Self>) {
        if let Some(owner) = self.owner() {
            owner.changed(self);
        }
    }
}

impl BudgetWaiter for OutLane {
    fn on_reserved(self: Arc<Self>, memory: MemoryReservation) {
        let mut state = self.lock_for_change();
        // Messages may have been settled while the lane waited. The memory then goes back to the budget.
        let needed = state.admission() == Err(Missing::Memory);
        state.allowance.on_reserved(memory, needed);
        drop(state);
        self.notify_changed();
    }
}

impl ReadyLane for OutLane {
    fn poll(&self, connection: ConnectionNumber, batch: &mut FrameBatch, budget: usize) -> Polled {
        let Some(mut state) = self.lock_unless_encoding() else {
            return Polled { more: true, is_busy: true, ..Polled::default() };
        };
        if state.attachment.connection != connection {
            // The lane has left the connection whose writer is polling it.
            return Polled::default();
        }

        // Notices go ahead of the frames that they concern: the next messages, or the `Fin`.
        if state.lane.is_attached()
            && state.lane.unsent().messages > 0
            && let Some(notice) = state.attachment.take_view_notice(self.id, &self.view_sync)
        {
            batch.push(notice);
        }
        state.push_stream_notices(batch);
        if state.lane.is_attached() {
            state.push_filter_notice(batch);
        }
        if state.is_unlisted
            && state.lane.is_attached()
            && let Some(notice) = state.attachment.take_unlisted_notice(self.id)
        {
            batch.push(notice);
        }

        // For shared broadcasts, the carrier decides whether a frame has the bytes or a reference to them.
        let sent_before = state.lane.sent();
        let OutLaneState { lane, source, me, .. } = &mut *state;
        let mut carrier = source.as_ref().map(|source| source.carrier(self, me, connection));
        let more = lane.poll_with(connection, batch, budget, &mut carrier);
        drop(carrier);

        // These notices follow the `Attach` without waiting for its answer.
        state.push_load_notice(batch);
        state.push_filter_notice(batch);

        // Only bytes that the lane could send now count towards the connection's limit.
        let unsent_after = if more { state.lane.unsent_bytes() } else { 0 };
        let unsent_before = state.attachment.on_polled(more, unsent_after);
        Polled {
            more,
            messages: state.lane.sent() - sent_before,
            unsent_before,
            unsent_after,
            is_busy: false,
        }
    }

    fn on_unblocked(self: Arc<Self>) {
        self.lock_for_change().attachment.on_unblocked();
        self.notify_changed();
    }
}
