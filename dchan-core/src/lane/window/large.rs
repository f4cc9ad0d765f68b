//! The large messages that a window has granted credit for, until they have arrived (rule `credit-large-messages`).
//!
//! A large message may take long to arrive, and must not hold up the other lanes meanwhile. Two kinds therefore do not
//! count against the capacity before they are complete:
//!
//! - An *oversize* message needs more credit than is free. It is granted beyond the capacity.
//! - A *slow* message has been arriving for a whole heartbeat interval.

use super::AccountId;

/// The second heartbeat shows that a message has taken a whole interval.
const SLOW_HEARTBEATS: u8 = 2;

/// The large messages that are arriving at one receiver, at most one in each lane.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LargeMessages(Vec<LargeMessage>);

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct LargeMessage {
    lane: AccountId,
    bytes: u64,
    is_oversize: bool,
    heartbeats: u8,
}

impl LargeMessage {
    fn is_slow(&self) -> bool {
        self.heartbeats >= SLOW_HEARTBEATS
    }

    fn is_uncounted(&self) -> bool {
        self.is_oversize || self.is_slow()
    }
}

impl LargeMessages {
    /// Records that a lane was granted the credit for a message of `bytes`.
    pub(super) fn add(&mut self, lane: AccountId, bytes: u64, is_oversize: bool) {
        self.remove(lane);
        self.0.push(LargeMessage { lane, bytes, is_oversize, heartbeats: 0 });
    }

    /// Whether the lane's large message is known.
    pub(super) fn contains(&self, lane: AccountId) -> bool {
        self.0.iter().any(|message| message.lane == lane)
    }

    /// Forgets the message of a lane, if it has one. The message has arrived, or never will.
    #[inline]
    pub(super) fn remove(&mut self, lane: AccountId) {
        if !self.0.is_empty() {
            self.0.retain(|message| message.lane != lane);
        }
    }

    /// Returns the bytes that do not count against the capacity.
    #[inline]
    pub(super) fn uncounted_bytes(&self) -> u64 {
        let uncounted = self.0.iter().filter(|message| message.is_uncounted());
        uncounted.map(|message| message.bytes).sum()
    }

    /// Whether another oversize message may be granted. They take turns, except that none waits for slow ones.
    ///
    /// `largest` is the size limit of a message. All that does not count is at most twice that.
    pub(super) fn admits_oversize(&self, largest: u64) -> bool {
        let is_turn_taken = self.0.iter().any(|message| message.is_oversize && !message.is_slow());
        !is_turn_taken && self.uncounted_bytes() <= largest
    }

    /// Whether a heartbeat can bring any message closer to being slow.
    pub(super) fn may_become_slow(&self, largest: u64) -> bool {
        self.0.iter().any(|message| self.may_age(message, largest))
    }

    /// Counts a heartbeat for each message.
    pub(super) fn age(&mut self, largest: u64) {
        for index in 0..self.0.len() {
            if self.may_age(&self.0[index], largest) {
                self.0[index].heartbeats += 1;
            }
        }
    }

    /// Whether a message is not slow, and becoming slow would keep the bytes that do not count within their bound.
    fn may_age(&self, message: &LargeMessage, largest: u64) -> bool {
        !message.is_slow() && (message.is_oversize || self.uncounted_bytes() <= largest)
    }
}
