//! The sending side of a lane: sequencing, retransmission after a reconnect, and credit-based flow control.
//!
//! This file has the state of [`Outbound`]. Its methods are grouped by the steps in the life of a message:
//!
//! 1. [`credit`] says whether the lane may accept the message.
//! 2. [`messages`] encodes the message into a frame, and [`types`] announces its type.
//! 3. [`transmit`] hands the frame to a connection, and retains it.
//! 4. [`feedback`] settles the message when the receiver acknowledges it, or [`jobs`] when a worker reports it.
//! 5. If the lane ends before that, [`close`] returns the message to the router or settles it as unknown.
//!
//! # Words
//!
//! - On each connection, the lane sends `Attach` and waits for the answer. It sends a `Want` to request or return
//!   credit, and `Fin` as its last frame.
//! - A `Volume` is a number of messages and of bytes. `accepted` and `sent` are totals since the lane began, so their
//!   difference is what waits to be sent. The number of a message is also called `seq`.
//! - The *front* is the oldest unsent frame. A *large* message has several frames, one for each chunk.
//! - A worker acknowledges a job when it arrives, and reports the outcome later. In a lane to a worker, the field
//!   `settled` therefore only counts arrivals, and the method `settled` gives the jobs with outcomes.

mod close;
mod credit;
mod feedback;
mod jobs;
mod messages;
mod transmit;
mod types;

use std::{any::TypeId, collections::VecDeque};

use self::{
    credit::Limits,
    jobs::Jobs,
    messages::RetainedMeta,
    types::{LastShape, SentTypes},
};
use super::{
    ACK_BATCH, Ledger, Volume,
    send_buffer::{SendBuffer, SentFrame},
};
use crate::{
    Boot, LaneId, Namespace, ReceiverId,
    id::{ConnectionNumber, JobOrigin},
    wire::{RECORD_HEADER, ReceiverKind, SenderFates},
};

/// The state of the lane on the current connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
enum Phase {
    /// The lane has sent no `Attach`.
    Detached,
    /// `Attach` was sent and is not answered: the lane has no credit.
    Attaching,
    /// The receiver has answered `Attach`, and the lane sends as far as its credit goes.
    Attached,
    /// The lane has ended, because its receiver or the receiver's process is gone. It holds no messages.
    Ended,
}

/// The sending side of a lane.
///
/// A message is first *accepted* (`send` returned `Ok`), then *sent* (numbered and handed to a connection), and finally
/// *settled* (its outcome is known). An unsent message can still be rerouted to another receiver without leaving a gap
/// in the sequence numbers (rule `lane-sequence`).
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
#[repr(C)]
pub(crate) struct Outbound {
    // The fields used for every message come first, so that they share cache lines: see `OutLane`.
    /// The messages and bytes in `unsent`, `retained` and `jobs`.
    held: Volume,
    /// The total that the lane has accepted. Its count of messages is the number of the next message.
    accepted: Volume,
    /// The type of the message that was accepted last.
    last_type: TypeId,
    last_shape: LastShape,
    signals: PendingSignals,
    ledger: Ledger,
    unsent: SendBuffer,
    /// The total that the lane has handed to connections, without the frames that were lost with one.
    sent: Volume,
    /// All messages below this number are settled or, with `jobs`, have arrived at the worker.
    settled: u64,
    phase: Phase,
    limits: Limits,
    /// The most that the receiver has ever allowed to be unsettled at a time.
    most_room: Volume,
    pub(crate) id: LaneId,
    pub(crate) namespace: Namespace,
    pub(crate) receiver: ReceiverId,
    /// The connection that the lane is in, or none while it is detached.
    connection: ConnectionNumber,
    /// The newest connection in which `Attach` was sent.
    newest: ConnectionNumber,
    /// `Attach` was sent in an earlier connection, too.
    resumes: bool,
    /// Sent frames with unsettled messages, oldest first. The last of them has the number `next_frame - 1`.
    retained: VecDeque<SentFrame>,
    /// The number that the next frame of messages gets when it is sent.
    next_frame: u64,
    meta: RetainedMeta,
    /// Messages at a worker. `None` if the receiver does not settle by number.
    jobs: Option<Box<Jobs>>,
    types: SentTypes,
    /// The kind of receiver, once its node has reported it.
    kind: Option<ReceiverKind>,
    /// The origin of job ids. The worker derives the same ids from it.
    job_origin: Option<JobOrigin>,
    /// It stays the default unless the channel is private.
    sender_fates: SenderFates,
}

/// The signals that the lane has sent to its receiver on the current connection, and those that are still due.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
struct PendingSignals {
    /// The lane wants credit. The receiver keeps granting some until a `Want` says otherwise, so this may stay set
    /// while the lane has enough.
    wanting: bool,
    /// A `Want` must be sent.
    want_due: bool,
    /// The receiver has granted credit for the whole large message at the front.
    large_granted: bool,
    /// The lane has requested the credit for the large message at the front.
    large_requested: bool,
    /// The lane accepts no more messages. `Fin` follows once it has nothing left to send.
    stopping: bool,
    fin_sent: bool,
    /// Messages were accepted, or waited for credit, since the receiver last reclaimed credit.
    active: bool,
    /// The receiver has reclaimed credit that permits held. It is returned when the last permit is gone.
    credit_return_due: bool,
    /// The limit in messages at which permits have last blocked a message.
    blocked_at: Option<u64>,
    /// The receiver must be told of `blocked_at`.
    blocked_notice_due: bool,
    /// The receiver must be told of the `sender_fates`, once no message is left to send.
    fates_due: bool,
    /// The message at the front has no credit, or is a broadcast whose bytes are still on their way to the receiving
    /// node through relays (see `Carrier`).
    blocked: bool,
    /// A task waits until all messages below this number are settled, so the receiver must report them at once. 0 if no
    /// task has ever waited.
    flush_below: u64,
}

impl Outbound {
    /// Creates a lane that wants credit and is in no connection.
    pub(crate) fn new(id: LaneId, namespace: Namespace, receiver: ReceiverId) -> Self {
        Self {
            id,
            namespace,
            receiver,
            connection: ConnectionNumber::NONE,
            newest: ConnectionNumber::NONE,
            resumes: false,
            phase: Phase::Detached,
            unsent: SendBuffer::default(),
            retained: VecDeque::new(),
            next_frame: 0,
            accepted: Volume::default(),
            last_type: SentTypes::no_type(),
            last_shape: LastShape::new(SentTypes::no_type()),
            sent: Volume::default(),
            settled: 0,
            held: Volume::default(),
            limits: Limits::default(),
            most_room: Volume::default(),
            signals: PendingSignals { wanting: true, ..PendingSignals::default() },
            meta: RetainedMeta::default(),
            jobs: None,
            types: SentTypes::default(),
            kind: None,
            job_origin: None,
            sender_fates: SenderFates::default(),
            ledger: Ledger::default(),
        }
    }

    // ---- the receiver and the connection ----

    /// Sets the process that sends on the lane, from which the ids of its jobs are derived. A job keeps its id if it
    /// needs another worker. The requests to a service do not, so their lanes store no origin.
    pub(crate) fn set_sender(&mut self, process: Boot) {
        self.job_origin = if self.namespace.is_service() {
            None
        } else {
            Some(JobOrigin::new(process, &[self.id.0]))
        };
    }

    /// Records the kind of receiver.
    pub(crate) fn set_kind(&mut self, kind: ReceiverKind) {
        self.kind = Some(kind);
    }

    /// Returns the kind of receiver, or `None` until it has responded.
    pub(crate) fn kind(&self) -> Option<ReceiverKind> {
        // The answer to `Attach` brings the size limit.
        let has_answered = self.largest().is_some();
        if !has_answered {
            return None;
        }

        if self.leads_to_worker() {
            Some(ReceiverKind::Worker)
        } else {
            self.kind
        }
    }

    /// Whether the receiver may miss broadcasts. Its id says so before it has answered.
    pub(crate) fn may_miss(&self) -> bool {
        self.receiver.says_may_miss()
    }

    /// The largest message that the receiver accepts, in bytes. `None` if the receiver has never answered.
    pub(crate) fn largest(&self) -> Option<u64> {
        self.unsent.largest
    }

    /// Whether the lane is over, and holds no message.
    pub(crate) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Whether the receiver has answered `Attach` in the current connection.
    pub(crate) fn is_attached(&self) -> bool {
        self.phase == Phase::Attached
    }

    /// Whether the lane is attached, and `connection` is its connection. Frames of any other connection do not count
    /// (rule `lane-reconnect`).
    fn is_attached_to(&self, connection: ConnectionNumber) -> bool {
        self.is_attached() && connection == self.connection
    }

    /// Whether `Attach` was ever sent, so that the receiver may know of the lane.
    pub(crate) fn was_announced(&self) -> bool {
        self.newest != ConnectionNumber::NONE
    }

    /// Whether the lane is neither stopping nor over. It may still lack a connection or credit.
    pub(crate) fn is_open(&self) -> bool {
        self.phase != Phase::Ended && !self.signals.stopping
    }

    /// Whether the receiver may still exist, after the peer has reported on `connection` that the lane is closed. Call
    /// this before [`on_closed`](Self::on_closed).
    ///
    /// The peer may have abandoned the lane while the link was down, which implies nothing about the receiver. If the
    /// lane was started or resumed on this connection, the receiver itself has closed it.
    pub(crate) fn may_have_live_receiver(&self, connection: ConnectionNumber) -> bool {
        if self.newest != connection {
            // The lane has sent no `Attach` on this connection, so the report is about an earlier connection.
            return self.was_announced();
        }

        // Otherwise the receiver may exist only if the report is the answer to an attempt to resume the lane.
        self.resumes && self.phase == Phase::Attaching
    }

    /// Makes the next `Want` request an immediate acknowledgement once all messages accepted so far are taken. Does
    /// nothing if all are settled, or after `Fin`.
    pub(crate) fn request_flush(&mut self) {
        let flush_below = self.accepted.messages;
        let is_requested = flush_below <= self.signals.flush_below;
        // After `Fin` the lane sends no `Want`. Its receiver reports the end as soon as all messages are taken.
        if self.unsettled() == 0 || is_requested || self.signals.fin_sent {
            return;
        }

        self.signals.flush_below = flush_below;
        // A lane that is not attached sends the request when it is resumed.
        if self.phase == Phase::Attached {
            self.signals.want_due = true;
        }
    }

    /// Whether the lane cannot go on without its receiver, or has so much in flight that it soon cannot. The silence of
    /// that receiver must then be noticed quickly.
    pub(crate) fn awaits_receiver(&self) -> bool {
        let is_flushing = self.settled < self.signals.flush_below;
        let is_opening_or_ending = !self.is_attached() || self.signals.stopping;
        is_flushing || is_opening_or_ending || self.is_overdrawn() || !self.has_few_unsettled()
    }

    // ---- contents ----

    /// Whether the lane is idle and holds more memory than an idle lane needs.
    pub(crate) fn has_spare_memory(&self) -> bool {
        self.unsettled() == 0 && self.unsent.has_spare_memory()
    }

    /// Frees the memory of the lane if it is idle.
    pub(crate) fn release_memory(&mut self) {
        if self.unsettled() == 0 {
            self.unsent.release_memory();
        }
    }

    /// The memory that unsettled messages take, in bytes. A frame is kept until its last message is settled.
    pub(crate) fn held(&self) -> u64 {
        self.held.bytes + self.held.messages * RECORD_HEADER as u64
    }

    /// How much is accepted and not sent.
    pub(crate) fn unsent(&self) -> Volume {
        self.accepted.saturating_sub(self.sent)
    }

    /// The part of [`held`](Self::held) that unsent messages take.
    pub(crate) fn unsent_memory(&self) -> u64 {
        let unsent = self.unsent();
        unsent.bytes + unsent.messages * RECORD_HEADER as u64
    }

    /// The bytes of messages that are accepted and not sent.
    pub(crate) fn unsent_bytes(&self) -> u64 {
        self.accepted.bytes.saturating_sub(self.sent.bytes)
    }

    /// Whether [`held`](Self::held) equals the sum over all frames.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn is_held_volume_exact(&self) -> bool {
        let mut sum = self.unsent.volume();
        for frame in self.frames_at_worker().chain(&self.retained) {
            sum += frame.volume();
        }
        sum == self.held
    }

    /// How many accepted messages are not settled.
    pub(crate) fn unsettled(&self) -> u64 {
        self.accepted.messages - self.settled + self.at_worker()
    }

    /// How many messages have arrived at a worker and are not settled.
    fn at_worker(&self) -> u64 {
        self.jobs.as_ref().map_or(0, |jobs| jobs.unsettled())
    }

    /// Whether the last accepted message may be the only one in flight. Receivers delay their acknowledgements, so up
    /// to an [`ACK_BATCH`] of the unsettled messages may have been taken long ago.
    pub(crate) fn has_few_unsettled(&self) -> bool {
        let unsettled = self.unsettled();
        // The bytes allow for an unacknowledged batch, and for a last message as large as that batch.
        let is_within_batch =
            unsettled <= ACK_BATCH.messages && self.held.bytes <= 2 * ACK_BATCH.bytes;
        is_within_batch || unsettled <= 1
    }

    /// How many messages were sent. Those that were lost with their connection count as unsent again.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.messages
    }

    /// How much was accepted, without the messages that [`stop`](Self::stop) has returned.
    pub(crate) fn accepted(&self) -> Volume {
        self.accepted
    }

    /// All messages below this number are settled.
    pub(crate) fn settled(&self) -> u64 {
        self.jobs.as_ref().map_or(self.settled, |jobs| jobs.settled_below())
    }

    /// Returns the outcomes of this lane's messages. A rerouted message counts as in flight in its new lane.
    pub(crate) fn ledger(&self) -> Ledger {
        Ledger { in_flight: self.unsettled(), ..self.ledger }
    }
}

#[cfg(test)]
#[path = "outbound_tests.rs"]
mod tests;
