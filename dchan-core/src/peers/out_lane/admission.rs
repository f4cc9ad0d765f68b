//! Admission control: decides whether a lane may accept another message, and which resource it lacks if not.
//!
//! - *Credit* is how many messages and bytes the receiver allows. A lane is *overdrawn* while it has accepted messages
//!   that its credit does not cover yet.
//! - The *held* bytes are the memory of the lane's messages, until their outcome is final. The *allowance* limits them.
//! - The *unsent* bytes are those that the connection has not fetched yet.
//! - A *copy* is this lane's instance of a broadcast.
//!
//! The methods that end in `_or_ask` accept nothing themselves: after `true`, the caller adds the message.

use super::OutLaneState;

/// A lane reports its unsent bytes to its connection once they have grown by this much, or by half if that is more.
const UNSENT_UPDATE_BYTES: u64 = 4096;

/// The result of [`OutLaneState::count_credit`], which lets most messages skip the full check. Messages that use this
/// credit keep it up to date. Any other change of the lane clears it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CountedCredit {
    /// How many more messages the lane may accept.
    pub(super) messages: u64,
    /// The count is valid only while the lane holds fewer bytes than this.
    pub(super) valid_below: u64,
}

/// The resource that a lane lacks to accept a new message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Credit of the receiver. A lane to a silent node counts as having none.
    Credit,
    /// Memory of this node.
    Memory,
    /// Capacity in the connection, which limits the unsent bytes of all its lanes.
    Connection,
}

impl OutLaneState {
    /// Returns the number of new messages that the lane has credit for, or the missing resource if it cannot accept one
    /// now. Memory or the connection's capacity may run out before that credit does.
    pub(crate) fn admission(&self) -> Result<u64, Missing> {
        let credit = if self.attachment.suspended {
            0
        } else {
            self.lane.credit()
        };
        if credit == 0 {
            Err(Missing::Credit)
        } else if !self.allowance.has_capacity(self.lane.held()) {
            Err(Missing::Memory)
        } else if self.attachment.is_full() {
            Err(Missing::Connection)
        } else {
            Ok(credit)
        }
    }

    /// Returns whether the lane may accept a message now. If not, requests the missing resource;
    /// [`LaneOwner::changed`](super::LaneOwner::changed) is called when it arrives.
    ///
    /// One call of [`admission`](Self::admission) decides both, because the writer can free space at any time. With two
    /// calls, a sender could be refused, then skip the request because space had become free, and never be woken.
    pub(crate) fn admit_or_ask(&mut self) -> bool {
        match self.admission() {
            Ok(_) => return true,
            Err(Missing::Credit) => {
                self.lane.request_credit();
            }
            Err(Missing::Memory) => self.allowance.wait(),
            Err(Missing::Connection) => self.attachment.request_unblocking(self.me.clone()),
        }
        false
    }

    /// Returns whether the lane may accept a message that only this receiver may get, and that may exceed the credit by
    /// one message. If not, requests what the lane lacks, as [`admit_or_ask`](Self::admit_or_ask).
    pub(crate) fn admit_ahead_or_ask(&mut self) -> bool {
        let lacks_credit = self.admission() == Err(Missing::Credit);
        if lacks_credit && self.lane.is_open() && !self.lane.is_overdrawn() {
            // The message waits in the lane until the requested credit covers it.
            self.lane.request_credit();
            return true;
        }
        self.admit_or_ask()
    }

    /// As [`admit_ahead_or_ask`](Self::admit_ahead_or_ask), for a copy of a broadcast. A copy waits only until credit
    /// covers the previous copy. Other messages may keep the lane overdrawn all the time, and must not starve it.
    pub(crate) fn admit_copy_or_ask(&mut self) -> bool {
        let lacks_credit = self.admission() == Err(Missing::Credit);
        if lacks_credit && self.lane.is_open() && self.lane.covers(self.broadcasts.copied.end()) {
            self.lane.request_credit();
            return true;
        }
        self.admit_or_ask()
    }

    /// Returns whether the lane may hold a copy of a broadcast for a receiver that is silent or not connected: the
    /// receiver has had room for as much, and this node has the memory. The copy is sent with the next credit.
    pub(crate) fn may_hold_copy(&self) -> bool {
        let is_out_of_reach = !self.lane.is_attached() || self.attachment.suspended;
        is_out_of_reach
            && self.lane.has_had_room_for_more()
            && self.allowance.has_capacity(self.lane.held())
    }

    /// Whether the lane has credit for more than `others` messages, as far as [`count_credit`](Self::count_credit) has
    /// found. Cheap: called for each message. `false` may mean that the credit must be counted again.
    #[inline]
    pub(crate) fn has_counted_credit(&self, others: u64) -> bool {
        self.counted.messages > others && self.lane.held() < self.counted.valid_below
    }

    /// Counts the messages that the lane may accept, and remembers the result for the next ones.
    pub(crate) fn count_credit(&mut self) -> u64 {
        let counted_unsent = self.attachment.count_unsent(self.lane.unsent_bytes());

        // The count holds until the lane runs out of credit in bytes or of memory, or must report its unsent bytes.
        let held = self.lane.held();
        let credit_bound = held.saturating_add(self.lane.granted_bytes());
        let memory_bound = self.allowance.limit();
        let update_bound = held + UNSENT_UPDATE_BYTES.max(counted_unsent / 2);
        let valid_below = credit_bound.min(memory_bound).min(update_bound);

        let messages = self.admission().unwrap_or(0);
        self.counted = CountedCredit { messages, valid_below };
        messages
    }

    /// Uses the credit of one message that was accepted, or promised to a permit.
    #[inline]
    pub(crate) fn on_credit_used(&mut self) {
        self.counted.messages = self.counted.messages.saturating_sub(1);
        self.attachment.on_credit_used();
    }
}
