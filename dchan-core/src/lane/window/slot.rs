//! The flow control state of one lane in a receiver's window.

use crate::lane::{ACK_BATCH, Volume};

/// The credit counters of one lane. All are cumulative from the start of the lane.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Slot {
    /// The lane is attached to a connection, or belongs to a sender in this process.
    pub(super) live: bool,
    /// How much the lane was granted, including what it has returned.
    pub(super) granted: Volume,
    pub(super) returned: Volume,
    pub(super) received: Volume,
    pub(super) taken: Volume,
    /// The bytes that have arrived of a large message that is not complete.
    pub(super) partial: u64,
    /// The lane wants credit.
    pub(super) wanting: bool,
    /// The lane is in the queue for credit.
    pub(super) is_waiting: bool,
    /// The sending node was asked to return credit, and has not answered.
    pub(super) reclaiming: bool,
    /// The limit in bytes that the lane needs for a large message. 0 if it has none.
    pub(super) need_bytes: u64,
    /// The tick of the window at which the lane was last active.
    pub(super) active: u64,
    /// The taken messages that have been acknowledged to the sending node.
    pub(super) acked: Volume,
    /// The sending node waits for a report that all messages below this number are taken.
    pub(super) flush_below: u64,
    /// The lane leads to a worker, and may have one job slot at a time.
    pub(super) has_one_place: bool,
    /// The sending node was asked to return unused job slots, but keeps them for waiting messages.
    pub(super) keeps: bool,
    /// The number of heartbeats for which the lane has had unused job slots.
    pub(super) rested: u8,
}

impl Slot {
    /// How much the lane may send in total, counted from its beginning. Credit that it has returned is not included.
    pub(super) fn limit(&self) -> Volume {
        self.granted.saturating_sub(self.returned)
    }

    /// Raises the limit. A message may exceed the limit in bytes by up to a chunk, so new credit counts from the end of
    /// that message: otherwise the excess would use it up. If no bytes are granted, the limit in bytes stays: otherwise
    /// each granted message could exceed it by another chunk.
    pub(super) fn grant(&mut self, more: Volume) {
        let mut limit = self.reach();
        if more.bytes == 0 {
            limit.bytes = self.limit().bytes;
        }
        self.granted = limit + more + self.returned;
    }

    /// The [limit](Self::limit) or, if that is more, what has arrived since the lane's beginning.
    pub(super) fn reach(&self) -> Volume {
        self.limit().max(self.received)
    }

    /// The credit that other lanes cannot have: nothing was sent with it yet, or the message sent with it is not taken.
    pub(super) fn used(&self) -> Volume {
        self.reach().saturating_sub(self.taken)
    }

    /// The bytes of complete messages that have arrived since the lane's beginning. The next message begins there.
    pub(super) fn whole(&self) -> u64 {
        self.received.bytes - self.partial
    }

    /// Returns the size of the large message that the lane needs credit for.
    pub(super) fn large(&self) -> u64 {
        self.need_bytes.saturating_sub(self.whole())
    }

    /// Whether the limit is too low for the large message of the lane.
    pub(super) fn is_short_of_bytes(&self) -> bool {
        self.need_bytes > self.reach().bytes
    }

    /// Whether the lane has too few bytes for its large message, or has credit in only one of the two units.
    pub(super) fn has_insufficient_credit(&self) -> bool {
        let Volume { messages, bytes } = self.unused();
        self.is_short_of_bytes() || (messages == 0) != (bytes == 0)
    }

    /// The credit for which nothing has arrived yet. Messages in flight may be using it.
    pub(super) fn unused(&self) -> Volume {
        self.limit().saturating_sub(self.received)
    }

    /// The unused credit that the lane can return. A lane that wants credit keeps its share: it would otherwise get the
    /// same credit again, and be asked for it again, without end.
    pub(super) fn to_spare(&self, share: Volume) -> Volume {
        let above = self.used().saturating_sub(share);
        if self.wanting {
            self.unused().min(above)
        } else {
            self.unused()
        }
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
