//! Produces the frames that a lane sends on a connection.

use super::{Limits, Outbound, PendingSignals, Phase};
use crate::{
    Frame, FrameBatch,
    lane::{Carrier, Epoch, Volume},
    wire::{Attach, CHUNK, DataHeader, LaneFrame, Want},
};

impl Outbound {
    /// Whether the lane has frames to send in connection `epoch`. In a new one, that is an `Attach` if the lane has
    /// unsettled messages, wants credit or is stopping; an idle lane sends none.
    pub(crate) fn has_frames_for(&self, epoch: Epoch) -> bool {
        match self.phase {
            Phase::Ended => false,
            _ if epoch > self.newest => {
                self.unsettled() > 0 || self.signals.wanting || self.signals.stopping
            }
            Phase::Attached if epoch == self.epoch => {
                self.signals.want_due
                    || self.has_credit_to_return()
                    || (self.can_send() && !self.signals.blocked)
                    || (self.signals.stopping && !self.signals.fin_sent && !self.can_send())
            }
            _ => false,
        }
    }

    /// Appends frames for connection `epoch` to `out` until it holds `budget` bytes. Their messages count as sent. In a
    /// new connection this is only `Attach`, and nothing more until that is answered. Returns whether more could be
    /// sent now. `carrier` decides how shared broadcasts are sent.
    pub(crate) fn poll_with(
        &mut self,
        epoch: Epoch,
        out: &mut FrameBatch,
        budget: usize,
        carrier: &mut dyn Carrier,
    ) -> bool {
        match self.phase {
            Phase::Ended => return false,
            _ if epoch > self.newest => {
                self.attach(epoch, out);
                return false;
            }
            Phase::Attached if epoch == self.epoch => {}
            _ => return false,
        }
        if self.has_credit_to_return() {
            self.on_reclaim(epoch);
        }
        while out.bytes() < budget && !self.signals.blocked {
            self.signals.blocked = !self.send_frame(out, carrier) && self.can_send();
            if !self.can_send() {
                break;
            }
        }
        if self.signals.want_due {
            let want = LaneFrame::Want(self.want());
            self.push_frame(out, &want);
            self.signals.want_due = false;
        }
        if self.can_send() {
            return !self.signals.blocked;
        }
        if self.signals.stopping && !self.signals.fin_sent {
            self.push_frame(out, &LaneFrame::Fin);
            self.signals.fin_sent = true;
        }
        false
    }

    /// As [`poll_with`](Self::poll_with), for a lane whose frames always have their bytes.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn poll(&mut self, epoch: Epoch, out: &mut FrameBatch, budget: usize) -> bool {
        self.poll_with(epoch, out, budget, &mut crate::lane::shared::Direct)
    }

    /// Lets the next poll ask the carrier again, which has made the lane wait.
    pub(crate) fn on_carried(&mut self) {
        self.signals.blocked = false;
    }

    /// Whether there are messages to send, with or without credit for them. A lane that is stopping only completes a
    /// large message whose first part was sent.
    fn can_send(&self) -> bool {
        !self.unsent.is_empty() && (!self.signals.stopping || self.unsent.is_mid_large_message())
    }

    /// Moves the lane to connection `epoch`, and appends `Attach` to `out`. This is one step, so that nothing of an
    /// older connection counts afterwards (protocol rule 11).
    fn attach(&mut self, epoch: Epoch, out: &mut FrameBatch) {
        self.detach();
        self.resumes = self.newest != 0;
        (self.epoch, self.newest) = (epoch, epoch);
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
    /// (protocol rule 13).
    pub(crate) fn detach(&mut self) {
        if self.phase != Phase::Ended {
            self.phase = Phase::Detached;
            self.epoch = 0;
        }
        self.limits = Limits::default();
        let unsettled = self.unsettled() > 0;
        let PendingSignals { wanting, stopping, active, flush_below, .. } = self.signals;
        let wanting = wanting || unsettled;
        self.signals =
            PendingSignals { wanting, stopping, active, flush_below, ..PendingSignals::default() };
    }

    /// Appends a frame that is not data.
    fn push_frame(&self, out: &mut FrameBatch, frame: &LaneFrame) {
        if let Some(payload) = frame.encode_plain() {
            out.push(Frame::new(self.id, payload));
        }
    }

    /// The `Want` that tells the receiver what the lane needs and returns.
    fn want(&mut self) -> Want {
        // This is also sent between the chunks of a large message: the receiver has granted credit beyond its capacity
        // for that message, and must know where it ends.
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
        self.unsent.front()?.chunk?;
        Some(self.unsent.large_message_bytes())
    }

    /// Appends the next data frame to `out`, if there is credit for it. Requests credit if that is missing. Returns
    /// whether a frame was appended.
    fn send_frame(&mut self, out: &mut FrameBatch, carrier: &mut dyn Carrier) -> bool {
        let room = self.limits.total().saturating_sub(self.sent);
        if !self.can_send() {
            return false;
        }
        if room.messages == 0 {
            self.note_missing_credit();
            return false;
        }
        let Some(room) = self.fit_front_into(room) else {
            return false;
        };
        let Some(front) = self.unsent.front() else {
            return false;
        };
        let header = DataHeader {
            frame_no: self.next_frame,
            first_seq: self.sent.messages,
            count: front.count,
            settled: self.settled,
        };
        let sent = if front.is_shared() {
            self.unsent.send_shared(room, header, carrier)
        } else {
            let sent_frame = self.unsent.pop_front().map(|frame| frame.into_sent(&header));
            sent_frame.map(|frame| (frame.payload.clone(), frame))
        };
        let Some((payload, sent_frame)) = sent else {
            return false;
        };
        self.next_frame += 1;
        self.sent += sent_frame.volume();
        if sent_frame.chunk.is_some_and(|chunk| chunk.last) {
            (self.signals.large_granted, self.signals.large_requested) = (false, false);
        }
        if let Some(type_frame) =
            sent_frame.type_frame.as_ref().filter(|_| self.types.are_announced)
        {
            out.push(Frame::new(self.id, type_frame.clone()));
        }
        out.push(Frame::new(self.id, payload));
        self.retained.push_back(sent_frame);
        true
    }

    /// Splits the frame at the front if only some of its messages fit into `room`, the remaining credit. Returns how much
    /// may be sent. If nothing fits, returns `None` and requests credit.
    ///
    /// A small message may exceed the byte limit by up to a chunk, because its size is unknown when its lane is chosen.
    /// The first chunk of a large message is sent only when there is credit for all its chunks (protocol rule 16).
    fn fit_front_into(&mut self, room: Volume) -> Option<Volume> {
        if let Some(left) = self.large_bytes_at_front() {
            if !self.signals.large_granted && left > room.bytes {
                self.signals.wanting = true;
                self.signals.want_due |=
                    !std::mem::replace(&mut self.signals.large_requested, true);
                return None;
            }
            self.signals.large_granted = true;
            return Some(room);
        }
        let limit = self.limits.total().bytes + CHUNK as u64;
        let room = Volume::new(room.messages, limit.saturating_sub(self.sent.bytes));
        let front = self.unsent.front()?;
        if u64::from(front.count) <= room.messages && front.bytes <= room.bytes {
            return Some(room);
        }
        let Some(frame) = self.unsent.split_front(room) else {
            // Permits reserve messages and no bytes: these may be too few for the messages of all permits.
            self.note_missing_credit();
            return None;
        };
        self.unsent.push_front(frame);
        Some(room)
    }

    /// Requests credit for the message at the front, unless the lane has done so.
    fn note_missing_credit(&mut self) {
        self.signals.want_due |= !std::mem::replace(&mut self.signals.wanting, true);
    }
}
