//! The sender's half of credit-based flow control: how much a lane may accept, and how much its permits have reserved.
//!
//! A [permit](crate::Permit) holds the credit for one message that the application has not sent yet.
//!
//! Credit is not a balance that goes down, but a limit on the lane's total since its beginning. With a limit of 100
//! messages and 90 accepted, 10 more may be accepted. The receiver may *reclaim* unused credit for other lanes: the
//! lane then *returns* it in a `Want` frame, which lowers the limit.

use super::{Outbound, Phase};
use crate::{id::ConnectionNumber, lane::Volume};

/// The credit in the current connection, counted from the lane's beginning (rule `credit-counters`).
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Limits {
    /// All that the receiver has granted, including what the lane has returned since.
    pub(super) granted: Volume,
    /// The unused credit that the lane has given back, because the receiver reclaimed it.
    pub(super) returned: Volume,
    /// Messages of credit that permits hold.
    pub(super) reserved: u64,
}

impl Limits {
    /// How many messages and bytes may be accepted, counted from the lane's beginning.
    pub(super) fn total(&self) -> Volume {
        self.granted.saturating_sub(self.returned)
    }
}

impl Outbound {
    /// How many messages may be accepted now, besides those of permits, which have reserved their credit.
    pub(crate) fn credit(&self) -> u64 {
        if self.phase != Phase::Attached || self.signals.stopping {
            return 0;
        }

        // One byte of credit is enough: the size of a message is not known before it is encoded.
        let total = self.limits.total();
        if self.accepted.bytes >= total.bytes {
            return 0;
        }

        total.messages.saturating_sub(self.accepted.messages + self.limits.reserved)
    }

    /// Whether the receiver has at some time had room for more than the lane's unsettled messages. The present credit does
    /// not show that, because a light sender has only a little.
    pub(crate) fn has_had_room_for_more(&self) -> bool {
        self.held.is_within(self.most_room)
    }

    /// Whether the lane has returned credit for any message in this connection.
    pub(crate) fn has_returned_credit(&self) -> bool {
        self.limits.returned.messages > 0
    }

    /// Whether accepted messages wait for credit that the lane does not have.
    pub(crate) fn is_overdrawn(&self) -> bool {
        let total = self.limits.total();
        let is_beyond = self.accepted.messages + self.limits.reserved > total.messages
            || self.accepted.bytes > total.bytes;
        is_beyond && !self.unsent.is_empty()
    }

    /// Whether a message and all before it were sent, or the lane has credit for them. `end` is the total that the lane
    /// had accepted up to and including that message.
    pub(crate) fn covers(&self, end: Volume) -> bool {
        let total = self.limits.total();
        let has_credit = end.messages <= total.messages && end.bytes <= total.bytes;
        has_credit || end.messages <= self.sent.messages
    }

    /// Records that a message waits for credit, which the next `Attach` or `Want` requests. Returns `false` if the lane
    /// already wants credit, or accepts no more messages.
    pub(crate) fn request_credit(&mut self) -> bool {
        if !self.is_open() {
            return false;
        }

        // Set even if the lane already wants credit, so that credit which is reclaimed before use is still wanted.
        // Otherwise two lanes that ask at the same time would take it from each other forever.
        self.signals.active = true;
        if self.limits.reserved > 0 {
            self.check_permits();
        }
        if self.signals.wanting {
            return false;
        }

        self.signals.wanting = true;
        self.signals.want_due = self.phase == Phase::Attached;
        true
    }

    /// Has the receiver told if permits hold all credit of the lane, once for each limit. It cannot see that, and would wait
    /// for their messages.
    fn check_permits(&mut self) {
        let limit = self.limits.total().messages;
        let is_blocked = self.accepted.messages + self.limits.reserved >= limit;
        if is_blocked && !self.leads_to_worker() && self.signals.blocked_at != Some(limit) {
            self.signals.blocked_at = Some(limit);
            self.signals.blocked_notice_due = true;
        }
    }

    /// Returns the remaining byte credit. It includes the credit of permits, and excludes credit that the lane has
    /// returned.
    pub(crate) fn granted_bytes(&self) -> u64 {
        self.limits.total().bytes.saturating_sub(self.accepted.bytes)
    }

    /// Reserves one message of credit for a permit. Returns the connection that the credit belongs to. The caller has
    /// checked that there is [`credit`](Self::credit).
    pub(crate) fn reserve(&mut self) -> ConnectionNumber {
        self.limits.reserved += 1;
        self.connection
    }

    /// Releases the credit of a permit that is dropped or about to be used. `connection` is the one that the credit
    /// belongs to. Returns whether the lane has a `Want` to send: credit that the receiver has reclaimed is returned
    /// after the last permit.
    pub(crate) fn unreserve(&mut self, connection: ConnectionNumber) -> bool {
        // Credit ends with its connection, so an older permit has nothing to release.
        if connection != self.connection || self.limits.reserved == 0 {
            return false;
        }

        self.limits.reserved -= 1;
        self.has_credit_to_return()
    }

    /// Whether the receiver has reclaimed credit that permits held, and the last of those permits is gone. The credit
    /// is returned by the next [poll](Self::poll_with), and not before, as the message of the last permit may be about
    /// to use some of it.
    pub(super) fn has_credit_to_return(&self) -> bool {
        self.signals.credit_return_due && self.limits.reserved == 0 && !self.signals.fin_sent
    }
}
