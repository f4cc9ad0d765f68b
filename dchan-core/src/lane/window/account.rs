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
    /// The lane wants credit.
    pub(super) wanting: bool,
    /// The lane is in the queue for credit.
    pub(super) is_queued: bool,
    /// The sending node was asked to return credit, and has not answered.
    pub(super) reclaiming: bool,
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
    /// The lane leads to a worker, and may have one slot at a time.
    pub(super) has_one_slot: bool,
    /// The sending node was asked to return unused slots, but keeps them for waiting messages.
    pub(super) keeps_slots: bool,
    /// The number of heartbeats for which the lane has had unused slots.
    pub(super) idle_heartbeats: u8,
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

    /// Counts the content of a frame that has arrived at the window's time `tick`. Returns an error, and changes
    /// nothing, if the lane had no credit for it.
    pub(super) fn on_received(&mut self, volume: Volume, tick: u64) -> Result<(), LaneFault> {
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
        } else {
            self.partial_bytes = 0;
        }
        Ok(())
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

    /// Ends the lane's connection, and voids its unused credit. Returns the bytes of an incomplete large message, which
    /// count as never received.
    pub(super) fn detach(&mut self) -> u64 {
        let discarded = std::mem::take(&mut self.partial_bytes);
        self.received.bytes -= discarded;

        // A lane that has exceeded its limit in bytes stays above it.
        self.granted = self.received.min(self.limit());
        self.returned = Volume::default();

        self.need_bytes = 0;
        self.reclaiming = false;
        self.is_attached = false;
        discarded
    }

    /// Counts all messages that have arrived as taken. Returns the bytes of those that were not taken before.
    pub(super) fn take_all(&mut self) -> u64 {
        let untaken = self.received.bytes - self.taken.bytes;
        self.taken = self.received;
        untaken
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

    /// The unused credit that the lane can return. A lane that wants credit keeps its share: it would otherwise get the
    /// same credit again, and be asked for it again, without end.
    pub(super) fn to_spare(&self, share: Volume) -> Volume {
        if !self.wanting {
            return self.unused();
        }

        let above_share = self.used().saturating_sub(share);
        self.unused().min(above_share)
    }

    /// Whether the lane wants credit, and is attached so that it can be granted some.
    pub(super) fn can_use_credit(&self) -> bool {
        self.is_attached && self.wanting
    }

    /// Whether the lane wants credit and is not queued for it yet. A lane that was asked to return credit must answer
    /// before it is queued.
    pub(super) fn may_join_queue(&self) -> bool {
        self.can_use_credit() && !self.is_queued && !self.reclaiming
    }

    /// Whether the lane is limited to one slot of a worker, and has that slot, with or without a job in it.
    pub(super) fn holds_its_only_slot(&self) -> bool {
        self.has_one_slot && self.used().messages > 0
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
