//! Produces the frames that a lane sends on a connection.
//!
//! The writer of the connection polls the lane. On each connection, the lane sends `Attach`, and waits for the answer.
//! Then it sends its messages as far as its credit goes, a `Want` to request or return credit, and `Fin` when it stops.
//!
//! A connection whose number is above `newest` is new to the lane. The *front* is the oldest unsent frame. A *large*
//! message has one frame for each *chunk*. A *shared* frame has broadcasts that were encoded once for all lanes. Their
//! bytes may reach the receiving node through relays, so the `Carrier` decides whether the frame has the bytes, only
//! refers to them, or must wait for them to arrive.

use super::{Limits, Outbound, PendingSignals, Phase};
use crate::{
    Frame, FrameBatch,
    id::ConnectionNumber,
    lane::{Carrier, Volume},
    wire::{Attach, CHUNK, DataHeader, LaneFrame, Notice, SenderFates, Want},
};

impl Outbound {
    /// Whether the lane has frames to send in `connection`.
    pub(crate) fn has_frames_for(&self, connection: ConnectionNumber) -> bool {
        if self.has_ended() {
            return false;
        }
        if connection > self.newest {
            // In a new connection the only frame is `Attach`, which an idle lane does not send.
            let PendingSignals { wanting, stopping, fates_due, .. } = self.signals;
            return self.unsettled() > 0 || wanting || stopping || fates_due;
        }
        if !self.is_attached_to(connection) {
            return false;
        }

        if self.signals.want_due || self.signals.blocked_notice_due || self.has_credit_to_return() {
            return true;
        }
        if self.has_messages_to_send() {
            return !self.signals.blocked;
        }
        self.signals.fates_due || self.is_fin_due()
    }

    /// Appends frames for `connection` to `out` until it holds `budget` bytes. Their messages count as sent. In a new
    /// connection this is only `Attach`, and nothing more until that is answered. Returns whether more could be sent
    /// now. `carrier` decides how shared broadcasts are sent.
    pub(crate) fn poll_with(
        &mut self,
        connection: ConnectionNumber,
        out: &mut FrameBatch,
        budget: usize,
        carrier: &mut dyn Carrier,
    ) -> bool {
        if self.has_ended() {
            return false;
        }
        if connection > self.newest {
            self.attach(connection, out);
            return false;
        }
        if !self.is_attached_to(connection) {
            return false;
        }

        // The last permit is gone, so the lane can complete its answer to an earlier `Reclaim`.
        if self.has_credit_to_return() {
            self.on_reclaim(connection);
        }

        while out.bytes() < budget && !self.signals.blocked && self.has_messages_to_send() {
            let is_sent = self.send_frame(out, carrier);
            self.signals.blocked = !is_sent;
        }

        // The `Want` follows the messages, so that it can request the credit that they have just found missing.
        if self.signals.want_due {
            let want = LaneFrame::Want(self.want());
            self.push_frame(out, &want);
            self.signals.want_due = false;
        }
        if std::mem::take(&mut self.signals.blocked_notice_due)
            && let Some(limit) = self.signals.blocked_at
        {
            self.push_frame(out, &LaneFrame::Notice(Notice::BlockedByPermits { limit }));
        }

        if self.has_messages_to_send() {
            return !self.signals.blocked;
        }

        if std::mem::take(&mut self.signals.fates_due) {
            self.push_frame(out, &LaneFrame::Notice(Notice::Senders(self.sender_fates)));
        }
        if self.is_fin_due() {
            self.push_frame(out, &LaneFrame::Fin);
            self.signals.fin_sent = true;
        }
        false
    }

    /// As [`poll_with`](Self::poll_with), for a lane whose frames always have their bytes.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn poll(
        &mut self,
        connection: ConnectionNumber,
        out: &mut FrameBatch,
        budget: usize,
    ) -> bool {
        self.poll_with(connection, out, budget, &mut crate::lane::shared::Direct)
    }

    /// Unblocks a lane that its [`Carrier`] has told to wait. The next poll asks the carrier again.
    pub(crate) fn on_carried(&mut self) {
        self.signals.blocked = false;
    }

    /// Whether there are messages to send, with or without credit for them. A lane that is stopping only completes a
    /// large message whose first chunk was sent.
    fn has_messages_to_send(&self) -> bool {
        !self.unsent.is_empty() && (!self.signals.stopping || self.unsent.is_mid_large_message())
    }

    /// Whether the lane must send `Fin` once it has no more messages to send.
    fn is_fin_due(&self) -> bool {
        self.signals.stopping && !self.signals.fin_sent
    }

    /// Moves the lane to `connection`, and appends `Attach` to `out`. This is one step, so that nothing of an older
    /// connection counts afterwards (rule `lane-reconnect`).
    fn attach(&mut self, connection: ConnectionNumber, out: &mut FrameBatch) {
        self.detach();
        self.resumes = self.was_announced();
        self.connection = connection;
        self.newest = connection;
        self.phase = Phase::Attaching;

        let attach = Attach {
            namespace: self.namespace.clone(),
            receiver: self.receiver,
            fresh: self.next_frame == 0,
            settled: self.settled,
            wanting: self.signals.wanting,
        };
        self.push_frame(out, &LaneFrame::Attach(attach));
    }

    /// Takes an outgoing lane out of its connection, which is gone. Its messages stay, and its unused credit is void
    /// (rule `credit-counters`).
    pub(crate) fn detach(&mut self) {
        if self.phase != Phase::Ended {
            self.phase = Phase::Detached;
            self.connection = ConnectionNumber::NONE;
        }
        self.limits = Limits::default();

        // What the lane needs stays true. What it has told the receiver must be told again in the next connection.
        self.signals = PendingSignals {
            // Unsettled messages may have to be sent again, which takes credit.
            wanting: self.signals.wanting || self.unsettled() > 0,
            stopping: self.signals.stopping,
            active: self.signals.active,
            flush_below: self.signals.flush_below,
            fates_due: self.sender_fates != SenderFates::default(),
            ..PendingSignals::default()
        };
    }

    /// Appends a frame that is not data.
    fn push_frame(&self, out: &mut FrameBatch, frame: &LaneFrame) {
        if let Some(payload) = frame.encode_plain() {
            out.push(Frame::new(self.id, payload));
        }
    }

    /// The `Want` that tells the receiver what the lane needs and returns.
    fn want(&mut self) -> Want {
        // `need_bytes` is the limit in bytes at which the large message at the front ends, or 0 if there is none. It is
        // also set between the chunks of that message: the receiver has granted credit beyond its capacity for it, and
        // must know where it ends.
        let need_bytes = self.large_bytes_at_front().map_or(0, |left| self.sent.bytes + left);
        Want {
            returned_messages: self.limits.returned.messages,
            returned_bytes: self.limits.returned.bytes,
            wanting: self.signals.wanting,
            need_bytes,
            flush_below: self.signals.flush_below,
        }
    }

    /// The unsent bytes of the large message at the front. `None` if the message there is not large.
    fn large_bytes_at_front(&mut self) -> Option<u64> {
        let is_large = self.unsent.front()?.chunk.is_some();
        if !is_large {
            return None;
        }
        Some(self.unsent.large_message_bytes())
    }

    /// Appends the next data frame to `out`, or requests the credit that is missing for it. Returns whether a frame was
    /// appended. The lane must have [messages to send](Self::has_messages_to_send).
    fn send_frame(&mut self, out: &mut FrameBatch, carrier: &mut dyn Carrier) -> bool {
        let credit = self.limits.total().saturating_sub(self.sent);
        if credit.messages == 0 {
            self.request_missing_credit();
            return false;
        }
        let Some(allowed) = self.fit_front_into(credit) else {
            return false;
        };
        let Some(front) = self.unsent.front() else {
            return false;
        };

        // The messages get their numbers here (rule `lane-sequence`).
        let header = DataHeader {
            frame_no: self.next_frame,
            first_seq: self.sent.messages,
            count: front.count,
            settled: self.settled,
        };
        let next = if front.is_shared() {
            self.unsent.send_shared(allowed, header, carrier)
        } else {
            self.unsent.send_unshared(&header)
        };
        let Some((payload, frame)) = next else {
            // The carrier makes the lane wait, and wakes it later.
            return false;
        };

        self.next_frame += 1;
        self.sent += frame.volume();
        if frame.chunk.is_some_and(|chunk| chunk.last) {
            // The next large message needs a grant of its own.
            self.signals.large_granted = false;
            self.signals.large_requested = false;
        }

        if let Some(type_frame) = &frame.type_frame {
            out.push(Frame::new(self.id, type_frame.clone()));
        }
        out.push(Frame::new(self.id, payload));
        self.retained.push_back(frame);
        true
    }

    /// Makes the frame at the front fit into the remaining `credit`, and splits it if only some of its messages fit.
    /// Returns how much may be sent. If nothing fits, returns `None` and requests credit.
    fn fit_front_into(&mut self, credit: Volume) -> Option<Volume> {
        // The first chunk of a large message is sent only when there is credit for all its chunks
        // (rule `credit-large-messages`).
        if let Some(large_bytes) = self.large_bytes_at_front() {
            if !self.signals.large_granted && large_bytes > credit.bytes {
                self.request_large_credit();
                return None;
            }
            self.signals.large_granted = true;
            return Some(credit);
        }

        // Small messages may exceed the byte limit by up to a chunk, because the size of a message is unknown when its
        // lane is chosen.
        let byte_limit = self.limits.total().bytes + CHUNK as u64;
        let allowed = Volume::new(credit.messages, byte_limit.saturating_sub(self.sent.bytes));
        let front = self.unsent.front()?;
        if u64::from(front.count) <= allowed.messages && front.bytes <= allowed.bytes {
            return Some(allowed);
        }

        let Some(head) = self.unsent.split_front(allowed) else {
            // Permits reserve messages but no bytes, so the bytes may not suffice for the messages of all permits.
            self.request_missing_credit();
            return None;
        };
        // The messages that fit become a frame of their own, in front of the rest.
        self.unsent.push_front(head);
        Some(allowed)
    }

    /// Requests credit for the whole large message at the front, once. A lane that already wants credit sends another
    /// `Want` too, because only that tells the receiver how many bytes the message needs.
    fn request_large_credit(&mut self) {
        self.signals.wanting = true;
        if !self.signals.large_requested {
            self.signals.large_requested = true;
            self.signals.want_due = true;
        }
    }

    /// Requests credit for the message at the front, unless the lane has done so.
    fn request_missing_credit(&mut self) {
        if !self.signals.wanting {
            self.signals.wanting = true;
            self.signals.want_due = true;
        }
    }
}
