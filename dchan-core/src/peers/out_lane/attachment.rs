//! The attachment of an outgoing lane to its current connection.
//!
//! A connection is *full* while the lanes in its queue have too many unsent bytes: see [`Backpressure`]. Lanes are then
//! *blocked*, and accept no messages until the outbox unblocks them.
//!
//! The *outbox* is the connection's send queue. A *notice* is a frame that informs the peer in order with the lane's
//! messages. The `told_` fields keep a notice from being sent twice in one connection.

use std::sync::{Arc, Weak};

use super::{StreamPart, server_load::ServerReports};
use crate::{
    Frame, FrameBatch, LaneId, Version,
    id::ConnectionNumber,
    link::{Backpressure, Outbox, ReadyLane},
    peers::shared::ViewSync,
    wire::{LaneFrame, Notice},
};

/// An outgoing lane's state with respect to its current connection. The lane's lock guards it.
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct Attachment {
    /// The number of the connection, if there is one.
    pub(super) connection: ConnectionNumber,
    /// The lane has frames to send, and is in the queue of the outbox.
    pub(super) queued: bool,
    /// The peer has been silent for `times.suspect`: the lane accepts no new messages.
    pub(super) suspended: bool,
    /// The outbox has unblocked this lane. Its next message is accepted even if other lanes have filled the connection
    /// again.
    is_just_unblocked: bool,
    backpressure: Option<Arc<Backpressure>>,
    outbox: Weak<Outbox>,
    /// The unsent bytes of this lane that are counted in `backpressure`.
    counted_bytes: u64,
    /// The lane is waiting for the outbox to unblock it.
    pub(super) is_blocked: bool,
    /// The last [`Notice::View`] that the peer has got in this lane.
    told_view: Version,
    /// The number in the last [`Notice::Missed`], or 0 before the first.
    pub(super) told_next: u64,
    /// The peer has got [`Notice::Unlisted`].
    told_unlisted: bool,
    /// The peer has got the last request in a [`Notice::Filter`].
    pub(super) told_filter: bool,
    pub(super) server: ServerReports,
}

impl Attachment {
    /// The state of a lane that is attached to a new connection, and not queued there yet.
    pub(super) fn at(outbox: &Arc<Outbox>) -> Self {
        let backpressure = Some(outbox.backpressure());
        Self {
            connection: outbox.connection,
            outbox: Arc::downgrade(outbox),
            backpressure,
            ..Self::default()
        }
    }

    /// Whether the lane has a connection, in which the peer is not silent.
    pub(super) fn is_live(&self) -> bool {
        self.connection != ConnectionNumber::NONE && !self.suspended
    }

    /// Whether the connection is too full for the lane to accept a message. Always `false` for the first
    /// message after [`on_unblocked`](Self::on_unblocked).
    pub(super) fn is_full(&self) -> bool {
        !self.is_just_unblocked
            && self
                .backpressure
                .as_ref()
                .is_some_and(|backpressure| backpressure.is_full_for(self.queued))
    }

    /// Updates the connection's unsent bytes, by which all lanes decide whether it is full, if this lane is queued.
    /// `unsent`: the bytes that wait in this lane. Returns how many of them are counted.
    pub(super) fn count_unsent(&mut self, unsent: u64) -> u64 {
        if self.queued
            && let Some(backpressure) = &self.backpressure
        {
            backpressure.note(self.counted_bytes, unsent);
            self.counted_bytes = unsent;
        }
        self.counted_bytes
    }

    /// The outbox of the lane's connection, if there is one.
    pub(super) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.upgrade()
    }

    /// Marks the lane as queued, with `unsent` bytes. Returns the outbox that the caller must add it to. Without a
    /// connection, returns `None` and changes nothing.
    pub(super) fn queue(&mut self, unsent: u64) -> Option<Arc<Outbox>> {
        let outbox = self.outbox.upgrade()?;
        self.queued = true;
        self.count_unsent(unsent);
        Some(outbox)
    }

    /// Records that the outbox has taken frames. With `more`, the lane stays queued, with `unsent` bytes. Returns the
    /// number of bytes that were counted before.
    pub(super) fn on_polled(&mut self, more: bool, unsent: u64) -> u64 {
        self.queued = more;
        std::mem::replace(&mut self.counted_bytes, unsent)
    }

    /// The frame that must precede the next messages of the lane, so that the peer waits for a version of the membership
    /// view. A peer that has the version needs it too, to pass it on. `None` if the peer was told of it.
    #[inline]
    pub(super) fn take_view_notice(&mut self, lane: LaneId, views: &ViewSync) -> Option<Frame> {
        let version = views.announcement(self.told_view)?;
        self.told_view = version;
        notice_frame(lane, Notice::View(version))
    }

    /// The frame that must precede the `Fin` of a lane whose receiver has left the view. `None` if the peer has got it.
    pub(super) fn take_unlisted_notice(&mut self, lane: LaneId) -> Option<Frame> {
        if self.told_unlisted {
            return None;
        }

        let frame = notice_frame(lane, Notice::Unlisted)?;
        self.told_unlisted = true;
        Some(frame)
    }

    /// Appends the notices that tell the receiver where its part of a stream begins, and what it has missed since.
    pub(super) fn push_stream_notices(
        &mut self,
        lane: LaneId,
        part: StreamPart,
        batch: &mut FrameBatch,
    ) {
        let StreamPart { stream, first, next, .. } = part;
        let is_first_time = std::mem::replace(&mut self.told_next, next.number) == 0;
        let numbers =
            [is_first_time.then_some(first), (next.number > first.number).then_some(next)];
        for next in numbers.into_iter().flatten() {
            if let Some(frame) = notice_frame(lane, Notice::Missed { stream, next }) {
                batch.push(frame);
            }
        }
    }

    /// Asks the outbox to call [`ReadyLane::on_unblocked`] when the connection has capacity again.
    pub(super) fn request_unblocking(&mut self, lane: Weak<dyn ReadyLane>) {
        if self.is_blocked {
            return;
        }

        self.is_blocked = true;
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.add_blocked_lane(lane);
        }
    }

    /// Records that the connection has capacity. It will not block the next message, even if other lanes fill it first.
    pub(super) fn on_unblocked(&mut self) {
        self.is_blocked = false;
        self.is_just_unblocked = true;
    }

    /// Records that a message was accepted, or promised to a permit. A full connection blocks the next one again.
    #[inline]
    pub(super) fn on_credit_used(&mut self) {
        self.is_just_unblocked = false;
    }
}

/// Encodes a notice.
pub(super) fn notice_frame(lane: LaneId, notice: Notice) -> Option<Frame> {
    let payload = LaneFrame::Notice(notice).encode_plain()?;
    Some(Frame::new(lane, payload))
}
