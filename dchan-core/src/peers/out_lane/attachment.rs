//! The attachment of an outgoing lane to its current connection.
//!
//! The connection's *backlog* is the unsent bytes of all lanes in its queue. While it is too large, lanes are
//! *blocked*, and accept no messages until the outbox has *room* for them again.

use std::sync::{Arc, Weak};

use crate::{
    Frame, LaneId, Version,
    lane::Epoch,
    link::{Backlog, Outbox, ReadyLane},
    wire::{Features, LaneFrame, Notice},
};

/// An outgoing lane's state with respect to its current connection. The lane's lock guards it.
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct Attachment {
    /// The number of the connection. 0 if there is none.
    pub(super) epoch: Epoch,
    /// The lane has frames to send, and is in the queue of the outbox.
    pub(super) queued: bool,
    /// The peer has been silent for `times.suspect`: the lane accepts no new messages.
    pub(super) suspended: bool,
    /// The outbox has unblocked this lane. Its next message is accepted even if other lanes have filled the backlog
    /// again.
    admitted: bool,
    backlog: Option<Arc<Backlog>>,
    outbox: Weak<Outbox>,
    /// The unsent bytes of this lane that are counted in `backlog`.
    counted: u64,
    /// The lane is waiting for the outbox to unblock it.
    pub(super) waits_for_room: bool,
    /// The last [`Notice::View`] that the peer has got in this lane, or has not needed.
    told_view: Version,
    /// The last [`Notice::Missed`].
    told_missed: Option<Notice>,
    /// The peer has got [`Notice::Unlisted`].
    told_unlisted: bool,
}

impl Attachment {
    /// The state of a lane that is attached to a new connection, and not queued there yet.
    pub(super) fn at(outbox: &Arc<Outbox>) -> Self {
        let backlog = Some(outbox.backlog());
        Self { epoch: outbox.epoch, outbox: Arc::downgrade(outbox), backlog, ..Self::default() }
    }

    /// Whether the connection's backlog is too large for the lane to accept a message. Always `false` for the first
    /// message after [`on_room`](Self::on_room).
    pub(super) fn is_full(&self) -> bool {
        !self.admitted
            && self.backlog.as_ref().is_some_and(|backlog| backlog.is_full_for(self.queued))
    }

    /// Updates the backlog of the connection, by which all lanes decide whether it is full, if this lane is queued.
    /// `unsent`: the bytes that wait in this lane. Returns how many of them are counted.
    pub(super) fn count_unsent(&mut self, unsent: u64) -> u64 {
        if self.queued
            && let Some(backlog) = &self.backlog
        {
            backlog.note(self.counted, unsent);
            self.counted = unsent;
        }
        self.counted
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
        std::mem::replace(&mut self.counted, unsent)
    }

    /// The frame that must precede the next messages of the lane, so that the peer waits for this version of the
    /// membership view. `None` if the peer has that version, was told of it, or does not understand notices.
    #[inline]
    pub(super) fn take_view_notice(&mut self, lane: LaneId, version: Version) -> Option<Frame> {
        let told = std::mem::replace(&mut self.told_view, version);
        if told >= version {
            return None;
        }

        let outbox = self.outbox.upgrade()?;
        if outbox.peer_view() >= version {
            return None;
        }
        notice_frame(&outbox, lane, Notice::View(version))
    }

    /// The frame that must precede the `Fin` of a lane whose receiver has left the view. `None` if the peer has got it,
    /// or does not understand notices.
    pub(super) fn take_unlisted_notice(&mut self, lane: LaneId) -> Option<Frame> {
        if self.told_unlisted {
            return None;
        }

        let outbox = self.outbox.upgrade()?;
        let frame = notice_frame(&outbox, lane, Notice::Unlisted)?;
        self.told_unlisted = true;
        Some(frame)
    }

    /// Queues a notice of missed broadcasts, unless it repeats the last one or the peer does not understand notices.
    pub(super) fn tell_missed(&mut self, lane: LaneId, missed: Notice) {
        if self.told_missed == Some(missed) {
            return;
        }

        self.told_missed = Some(missed);
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.frames(notice_frame(&outbox, lane, missed));
        }
    }

    /// Asks the outbox to call [`ReadyLane::on_room`] when the backlog has shrunk.
    pub(super) fn wait_for_room(&mut self, lane: Weak<dyn ReadyLane>) {
        if self.waits_for_room {
            return;
        }

        self.waits_for_room = true;
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.add_blocked_lane(lane);
        }
    }

    /// Records that the backlog has shrunk. It will not block the next message, even if other lanes fill it first.
    pub(super) fn on_room(&mut self) {
        self.waits_for_room = false;
        self.admitted = true;
    }

    /// Records that a message was accepted, or promised to a permit. The backlog limit applies again to the next one.
    #[inline]
    pub(super) fn on_credit_used(&mut self) {
        self.admitted = false;
    }
}

/// Encodes a notice. `None` if the peer does not understand it.
fn notice_frame(outbox: &Outbox, lane: LaneId, notice: Notice) -> Option<Frame> {
    if !outbox.features().has(Features::NOTICES) {
        return None;
    }

    let payload = LaneFrame::Notice(notice).encode_plain()?;
    Some(Frame::new(lane, payload))
}
