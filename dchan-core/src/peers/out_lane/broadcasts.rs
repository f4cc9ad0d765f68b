//! The broadcasts in a lane: which copies it holds for a receiver that may miss them, and what it tells of those that it has
//! left out (rules `broadcast-may-miss` and `broadcast-gaps`).

use std::sync::Arc;

use super::OutLaneState;
use crate::{
    FrameBatch,
    budget::{Allowance, Budget, MemoryReservation},
    lane::{Copied, DEFAULT_CAPACITY, Volume},
    wire::{NextBroadcast, ReceiverKind},
};

/// The state of a lane's broadcasts.
#[derive(Debug)]
pub(super) struct LaneBroadcasts {
    /// Where the last copies are among the lane's messages.
    pub(super) copied: Copied,
    /// `None` on channels that have no broadcasts.
    stream: Option<StreamPart>,
    /// The memory of the unsent copies that the receiver may miss, beyond what each lane may use.
    waiting: MemoryReservation,
    /// The replays since the lane last had none unsettled, and the number of the message that follows the last one.
    replays: Volume,
    end_of_replays: u64,
}

/// The part of a router's broadcasts that one receiver is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamPart {
    pub(super) stream: u64,
    pub(super) first: NextBroadcast,
    /// The receiver is told that it has missed all before this one, since its last copy.
    pub(super) next: NextBroadcast,
    /// The receiver has had an earlier lane.
    is_resumed: bool,
}

impl StreamPart {
    /// The broadcasts of `stream` from `first` on.
    pub(crate) fn new(stream: u64, first: NextBroadcast) -> Self {
        Self { stream, first, next: first, is_resumed: false }
    }

    /// The same part for a lane that replaces another, when the next broadcast is `next`.
    pub(crate) fn resumed_at(self, next: NextBroadcast) -> Self {
        Self { next, is_resumed: true, ..self }
    }
}

impl LaneBroadcasts {
    /// `budget` is for the copies that all lanes hold for receivers that may miss them.
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self {
            copied: Copied::default(),
            stream: None,
            waiting: MemoryReservation::new(budget),
            replays: Volume::default(),
            end_of_replays: 0,
        }
    }
}

impl OutLaneState {
    /// The broadcasts that the receiver is due.
    pub(crate) fn stream(&self) -> Option<StreamPart> {
        self.broadcasts.stream
    }

    pub(crate) fn set_stream(&mut self, stream: StreamPart) {
        self.broadcasts.stream = Some(stream);
    }

    /// Records that the broadcast before `first` has begun before the lane was opened, so that a new receiver does not
    /// miss it.
    pub(crate) fn begin_at(&mut self, first: NextBroadcast) {
        if let Some(part) = &mut self.broadcasts.stream
            && !part.is_resumed
        {
            *part = StreamPart::new(part.stream, first);
        }
    }

    /// Returns whether the lane may accept a copy that the receiver may miss, and requests what it lacks to send that.
    ///
    /// The receiver need not be slow if the lane has no credit, because a light sender has little. So the lane holds as much
    /// as a default buffer, and its [replays](Self::on_replayed) beyond that.
    pub(crate) fn admit_missable_or_ask(&mut self) -> bool {
        if self.admit_or_ask() {
            return true;
        }

        let unsent = self.lane.unsent();
        let has_memory = self.unsent_beyond_minimum() == 0 || !self.broadcasts.waiting.is_used_up();
        self.lane.is_open()
            && unsent.is_within(DEFAULT_CAPACITY + self.room_for_replays())
            && has_memory
            && self.allowance.has_capacity(self.lane.held())
    }

    /// Records that the message which was accepted last is a copy of a broadcast.
    pub(crate) fn on_copied(&mut self) {
        self.broadcasts.copied.on_copy(self.lane.accepted());
        if self.lane.may_miss() {
            let bytes = self.unsent_beyond_minimum();
            if bytes > 0 {
                self.broadcasts.waiting.cover(bytes);
            }
        }
    }

    /// Records that the lane has accepted a replay, after so much `before` it. A replay can repeat all that the lane holds,
    /// and must not take the room of other subscriptions' messages (rule `summary-replay`).
    pub(crate) fn on_replayed(&mut self, before: Volume) {
        let accepted = self.lane.accepted();
        let replays = self.room_for_replays() + accepted.saturating_sub(before);

        // That is as much as the lane and its receiver's buffer hold together.
        self.broadcasts.replays = replays.min(DEFAULT_CAPACITY * 2);
        self.broadcasts.end_of_replays = accepted.messages;
    }

    fn room_for_replays(&self) -> Volume {
        if self.lane.settled() < self.broadcasts.end_of_replays {
            self.broadcasts.replays
        } else {
            Volume::default()
        }
    }

    /// Releases the memory of the copies that no longer wait.
    pub(super) fn release_sent_copies(&mut self) {
        let bytes = self.unsent_beyond_minimum();
        self.broadcasts.waiting.shrink_to(bytes);
    }

    fn unsent_beyond_minimum(&self) -> u64 {
        self.lane.unsent_memory().saturating_sub(Allowance::MINIMUM)
    }

    /// Returns the number that follows the last message other than a broadcast copy.
    pub(crate) fn end_of_others(&self) -> u64 {
        self.broadcasts.copied.end_of_others(self.lane.accepted().messages)
    }

    /// Has the receiver told that it has missed the broadcasts between its last one and `next`. Does nothing, and
    /// returns `false`, while copies are unsettled, because the receiver must first have counted them.
    pub(crate) fn tell_missed(&mut self, next: NextBroadcast) -> bool {
        let end_of_copies = self.broadcasts.copied.end().messages;
        let are_settled = self.lane.unsettled() == 0 || self.lane.settled() >= end_of_copies;
        if are_settled && let Some(part) = &mut self.broadcasts.stream {
            part.next = next;
        }
        are_settled
    }

    /// The stream, if the receiver gets broadcasts and has not been told all of it in this connection.
    pub(super) fn untold_stream(&self) -> Option<StreamPart> {
        let part = self
            .broadcasts
            .stream
            .filter(|part| part.next.number > self.attachment.told_next)?;
        let gets_broadcasts = self.lane.kind().is_some_and(|kind| kind != ReceiverKind::Worker);
        (gets_broadcasts && self.lane.is_attached()).then_some(part)
    }

    /// Appends what the receiver must be told of the stream.
    pub(super) fn push_stream_notices(&mut self, batch: &mut FrameBatch) {
        if let Some(part) = self.untold_stream() {
            self.attachment.push_stream_notices(self.lane.id, part, batch);
        }
    }
}
