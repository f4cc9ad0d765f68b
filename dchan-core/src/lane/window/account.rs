//! The flow control state of one lane in a receiver's window.
//!
//! The counters of a lane advance in this order: credit is *granted*, a message is *received* with it, the application
//! *takes* the message, and the receiver *acknowledges* that. Credit that no message has used may be *returned*
//! instead.
//!
//! An example, in messages: 10 granted, 2 returned, 5 received and 3 taken. The `limit` is 8, of which 3 are `unused`,
//! and `used` is 5: the 3 unused ones and the 2 that wait to be taken. So *used* is all that the lane keeps from other
//! lanes, and includes the *unused* credit.
//!
//! A *large* message arrives in chunks, and needs the credit for all of them in advance. A *slot* is one message of a
//! worker's credit.

use crate::{
    lane::{ACK_BATCH, LaneFault, Volume},
    wire::{CHUNK, Want},
};

/// The credit counters of one lane. They count from the start of the lane, unless stated otherwise.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Account {
    /// The lane is attached to a connection, or belongs to a sender in this process.
    pub(super) is_attached: bool,
    /// How much the lane was granted, including what it has returned.
    pub(super) granted: Volume,
    /// The credit that the lane has returned in its current connection.
    pub(super) returned: Volume,
    pub(super) received: Volume,
    pub(super) taken: Volume,
    /// The bytes that have arrived of a large message that is not complete.
    pub(super) partial_bytes: u64,
    /// The messages of its used credit that the lane has got beyond the capacity, for its [permits](super::permits).
    pub(super) overdraft: u64,
    /// The lane wants more than its standing credit.
    pub(super) wanting: bool,
    /// The lane gets no further credit for now.
    pub(super) is_held_back: bool,
    /// The lane is in the queue for credit.
    pub(super) is_queued: bool,
    pub(super) reclaim: Reclaim,
    /// The sending node has been asked to return credit in this connection.
    pub(super) was_ever_asked: bool,
    /// The limit in bytes that the lane needs for a large message: the total at which that message ends. 0 if it has
    /// none.
    pub(super) need_bytes: u64,
    /// The tick of the window at which the lane last received something, or began or ceased to want credit. The window
    /// ticks once for each waiting lane that it serves.
    pub(super) last_active: u64,
    /// The taken messages that have been acknowledged to the sending node.
    pub(super) acked: Volume,
    /// The sending node waits for a report that all messages below this number are taken.
    pub(super) flush_below: u64,
    /// The sending node was asked to return unused slots, but keeps them for waiting messages.
    pub(super) keeps_slots: bool,
    /// The lane leads to a server, and gets standing slots.
    pub(super) is_holder: bool,
    /// The lane is in the server's queue for standing slots.
    pub(super) is_short_holder: bool,
    /// The number of heartbeats for which the lane has owed slots to a server.
    pub(super) owing_heartbeats: u8,
}

/// The state of a request to return unused credit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Reclaim {
    /// There is none, or the sender has answered it.
    #[default]
    None,
    /// It must be sent behind the lane's next credit.
    Due,
    Sent,
}

impl Account {
    /// How much the lane may send in total, counted from its beginning. Credit that it has returned is not included.
    pub(super) fn limit(&self) -> Volume {
        self.granted.saturating_sub(self.returned)
    }

    /// Raises the limit by `more`.
    pub(super) fn grant(&mut self, more: Volume) {
        // A message may exceed the limit in bytes by up to a chunk, so new credit counts from the end of that message.
        // Otherwise the excess would use it up.
        let mut base = self.reach();
        // If no bytes are granted, the limit in bytes stays. Otherwise each granted message could exceed it by another
        // chunk.
        if more.bytes == 0 {
            base.bytes = self.limit().bytes;
        }

        self.granted = base + more + self.returned;
    }

    /// Counts the content of a frame that has arrived at the window's time `tick`, and returns the volume of the messages
    /// that it completes. Returns an error, and changes nothing, if the lane had no credit for it.
    pub(super) fn on_received(&mut self, volume: Volume, tick: u64) -> Result<Volume, LaneFault> {
        let limit = self.limit();
        let received = self.received + volume;
        if received.messages > limit.messages {
            return Err(LaneFault::Credit {
                what: "messages",
                expected: limit.messages,
                found: received.messages,
            });
        }
        // The sending node chooses a lane before it knows the size of the message, so it may exceed the limit by a
        // chunk.
        let max_bytes = limit.bytes + CHUNK as u64;
        if received.bytes > max_bytes {
            return Err(LaneFault::Credit {
                what: "bytes",
                expected: max_bytes,
                found: received.bytes,
            });
        }

        self.received = received;
        self.last_active = tick;
        // A frame in which no message ends is a chunk of a large message, and not its last.
        if volume.messages == 0 {
            self.partial_bytes += volume.bytes;
            return Ok(Volume::default());
        }
        Ok(volume + Volume::new(0, std::mem::take(&mut self.partial_bytes)))
    }

    /// Returns an error if no correct node can have sent `want`. `largest` is the size of the largest message that it
    /// may request credit for.
    pub(super) fn check_want(&self, want: &Want, largest: u64) -> Result<(), LaneFault> {
        // A lane cannot return credit that it has used, but it may repeat what it has returned before.
        let returnable = self.granted.messages.saturating_sub(self.received.messages);
        if want.returned_messages > returnable.max(self.returned.messages) {
            return Err(LaneFault::Credit {
                what: "messages given back",
                expected: returnable,
                found: want.returned_messages,
            });
        }
        if want.returned_bytes > self.granted.bytes {
            return Err(LaneFault::Credit {
                what: "bytes given back",
                expected: self.granted.bytes,
                found: want.returned_bytes,
            });
        }

        // All data that was sent before the `Want` has arrived, so the large message begins behind the complete ones.
        let max_need = self.complete_bytes() + largest;
        if want.need_bytes > max_need {
            return Err(LaneFault::Credit {
                what: "bytes needed",
                expected: max_need,
                found: want.need_bytes,
            });
        }
        Ok(())
    }

    /// Ends the lane's connection, and voids its unused credit. The bytes of an incomplete large message count as never
    /// received.
    pub(super) fn detach(&mut self) {
        self.received.bytes -= std::mem::take(&mut self.partial_bytes);

        // A lane that has exceeded its limit in bytes stays above it.
        self.granted = self.received.min(self.limit());
        self.returned = Volume::default();

        self.need_bytes = 0;
        self.reclaim = Reclaim::None;
        self.was_ever_asked = false;
        self.is_attached = false;
    }

    /// The messages that have arrived and are not taken, and the bytes of an incomplete one.
    pub(super) fn untaken(&self) -> Volume {
        self.received.saturating_sub(self.taken)
    }

    /// How far the lane has got or may get, counted from its beginning: its [limit](Self::limit), or what has arrived
    /// if the lane has exceeded that limit.
    pub(super) fn reach(&self) -> Volume {
        self.limit().max(self.received)
    }

    /// The credit that other lanes cannot have: nothing was sent with it yet, or the message sent with it is not taken.
    pub(super) fn used(&self) -> Volume {
        self.reach().saturating_sub(self.taken)
    }

    /// The bytes of complete messages that have arrived since the lane's beginning. The next message begins there.
    pub(super) fn complete_bytes(&self) -> u64 {
        self.received.bytes - self.partial_bytes
    }

    /// Returns the size of the large message that the lane needs credit for.
    pub(super) fn large_message_bytes(&self) -> u64 {
        self.need_bytes.saturating_sub(self.complete_bytes())
    }

    /// The bytes of credit that the lane lacks for its large message. 0 if it has no such message.
    pub(super) fn missing_bytes(&self) -> u64 {
        self.need_bytes.saturating_sub(self.reach().bytes)
    }

    /// Whether the limit is too low for the large message of the lane.
    pub(super) fn is_short_of_bytes(&self) -> bool {
        self.need_bytes > self.reach().bytes
    }

    /// Whether the lane has too few bytes for its large message, or has credit in only one of the two units.
    pub(super) fn has_insufficient_credit(&self) -> bool {
        let unused = self.unused();
        let has_only_one_unit = (unused.messages == 0) != (unused.bytes == 0);
        self.is_short_of_bytes() || has_only_one_unit
    }

    /// The credit for which nothing has arrived yet. Messages in flight may be using it.
    pub(super) fn unused(&self) -> Volume {
        self.limit().saturating_sub(self.received)
    }

    /// The unused credit that the lane can return. It keeps what it is `entitled` to: it would otherwise get the same
    /// credit again, and be asked for it again, without end.
    pub(super) fn to_spare(&self, entitled: Volume) -> Volume {
        self.unused().min(self.used().saturating_sub(entitled))
    }

    /// Whether the lane can be granted credit. Even one that is held back gets the bytes for a large message that its
    /// sender has accepted, because the sender cannot return that message's slot.
    pub(super) fn can_use_credit(&self) -> bool {
        self.is_attached && (!self.is_held_back || self.is_short_of_bytes())
    }

    /// Whether the lane has a share of the capacity, and not only its standing credit.
    pub(super) fn has_share(&self) -> bool {
        self.wanting && !self.is_held_back
    }

    /// Whether the sender was asked to return credit, or is about to be, and has not answered.
    pub(super) fn is_asked(&self) -> bool {
        self.reclaim != Reclaim::None
    }

    /// Whether the lane may be granted credit now. A lane that was asked to return some must answer first, unless it has
    /// used its last message meanwhile.
    pub(super) fn may_get_credit(&self) -> bool {
        self.can_use_credit() && (!self.is_asked() || self.used().messages == 0)
    }

    /// Whether the lane may be granted credit, and is not queued for it yet.
    pub(super) fn may_join_queue(&self) -> bool {
        self.may_get_credit() && !self.is_queued
    }

    /// Whether the lane has unused slots of a worker, and was neither asked for them nor may keep them for now.
    pub(super) fn may_be_asked_for_slots(&self) -> bool {
        let is_idle = self.is_attached && !self.is_queued && self.unused().messages > 0;
        is_idle && !self.keeps_slots && !self.is_asked()
    }

    /// Whether the lane has slots that it was asked for, and has neither used nor returned them.
    pub(super) fn owes_slots(&self) -> bool {
        (self.is_asked() || self.keeps_slots) && self.unused().messages > 0
    }

    /// Whether the lane has owed slots for a whole heartbeat interval, which the second heartbeat shows.
    pub(super) fn is_late(&self) -> bool {
        self.owing_heartbeats > 1 && self.owes_slots()
    }

    /// Whether all messages that have arrived are taken.
    pub(super) fn is_drained(&self) -> bool {
        self.received.messages == self.taken.messages
    }

    /// Whether some taken messages have not been acknowledged to the sending node.
    pub(super) fn has_unsent_ack(&self) -> bool {
        self.acked.messages != self.taken.messages
    }

    /// Whether enough taken messages are unacknowledged to send an acknowledgement before the next heartbeat.
    pub(super) fn has_full_ack_batch(&self) -> bool {
        let unacked = self.taken.saturating_sub(self.acked);
        self.has_unsent_ack()
            && (unacked.messages >= ACK_BATCH.messages || unacked.bytes >= ACK_BATCH.bytes)
    }
}
