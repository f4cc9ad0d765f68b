//! Handles the receiver's feedback on a lane: the resume position, acknowledgements and new credit.
//!
//! Limits of credit count from the lane's beginning. Sent frames are *retained* until they are acknowledged, so that
//! they can be sent again. *Skipped* messages are those that the receiver could not decode. They leave the lane,
//! because another receiver may.

use super::{Limits, Outbound, Phase};
use crate::{
    id::ConnectionNumber,
    lane::{LEAST_CREDIT, LaneFault, Outcome, Returned, Volume},
    wire::{self, Skipped},
};

/// The maximum credit that a receiver may grant beyond what was sent, both in messages and in bytes. It prevents sums
/// of credit from overflowing.
const MAX_CREDIT: u64 = 1 << 42;

impl Outbound {
    /// Handles the answer to `Attach`: frames that have not arrived become unsent again, and the lane gets new credit
    /// (rule `lane-reconnect`). An answer from another connection is ignored. Returns the skipped messages.
    pub(crate) fn on_resumed(
        &mut self,
        connection: ConnectionNumber,
        resumed: &wire::Resumed,
    ) -> Result<Vec<Returned>, LaneFault> {
        if connection != self.connection || self.phase != Phase::Attaching {
            return Ok(Vec::new());
        }

        // The receiver can only lack frames that the lane retains. A frame that is settled in part has certainly
        // arrived.
        let oldest_frame = self.next_frame - self.retained.len() as u64;
        let is_oldest_settled_in_part =
            self.retained.front().is_some_and(|oldest| oldest.first_seq < self.settled);
        let earliest = oldest_frame + u64::from(is_oldest_settled_in_part);
        if resumed.next_frame > self.next_frame || resumed.next_frame < earliest {
            return Err(LaneFault::Resume {
                expected: (earliest, self.next_frame),
                found: resumed.next_frame,
            });
        }

        // Frames that have not arrived never will: the receiver drops frames of older connections.
        while self.next_frame > resumed.next_frame {
            let Some(lost) = self.retained.pop_back() else {
                break;
            };
            self.next_frame -= 1;
            self.sent = self.sent.saturating_sub(lost.volume());
            self.unsent.push_front(lost.into_unsent());
        }

        self.phase = Phase::Attached;
        self.unsent.largest = Some(resumed.largest);
        let unreadable = self.on_credit(connection, &resumed.credit)?;

        // A task still waits for a flush, and the `Want` that requested it may have been lost with the last connection.
        if self.settled < self.signals.flush_below {
            self.signals.want_due = true;
        }
        Ok(unreadable)
    }

    /// Handles a report of settled messages and new credit. A report from another connection is ignored. Returns the
    /// skipped messages.
    pub(crate) fn on_credit(
        &mut self,
        connection: ConnectionNumber,
        credit: &wire::Credit,
    ) -> Result<Vec<Returned>, LaneFault> {
        if !self.is_attached_to(connection) {
            return Ok(Vec::new());
        }

        self.check_credit(credit)?;
        let unreadable = self.settle_below(credit.settled, &credit.skipped)?;

        let limit = Volume::new(credit.limit_messages, credit.limit_bytes);
        self.limits.granted = self.limits.granted.max(limit);
        let settled = self.accepted.saturating_sub(self.held);
        self.most_room = self.most_room.max(self.limits.total().saturating_sub(settled));

        // The next poll finds out whether the message at the front has enough credit.
        self.signals.blocked = false;
        Ok(unreadable)
    }

    /// Returns an error if no correct receiver can have sent `credit`.
    fn check_credit(&self, credit: &wire::Credit) -> Result<(), LaneFault> {
        let Limits { granted, returned, .. } = self.limits;
        // Credit that was returned still counts as granted.
        let used = self.sent.saturating_add(returned);
        self.check_limit(
            "messages granted",
            credit.limit_messages,
            granted.messages,
            used.messages,
        )?;
        self.check_limit("bytes granted", credit.limit_bytes, granted.bytes, used.bytes)?;

        if credit.settled < self.settled {
            return Err(LaneFault::Backwards {
                what: "messages taken",
                expected: self.settled,
                found: credit.settled,
            });
        }
        Ok(())
    }

    /// Checks a new `limit` in one of the two units against the `previous` limit, and against the credit that the lane
    /// has `used`. All three count from the lane's beginning.
    fn check_limit(
        &self,
        what: &'static str,
        limit: u64,
        previous: u64,
        used: u64,
    ) -> Result<(), LaneFault> {
        let highest = used.saturating_add(MAX_CREDIT);
        if limit > highest {
            return Err(LaneFault::Credit { what, expected: highest, found: limit });
        }

        // A limit never falls within a connection, except after `Fin`, when the receiver frees the unused credit.
        if limit < previous && !self.signals.fin_sent {
            return Err(LaneFault::Backwards { what, expected: previous, found: limit });
        }
        Ok(())
    }

    /// Handles `Reclaim`, by which the receiver asks for unused credit: gives that up at once, and tells the receiver
    /// with the next `Want`. Credit that permits hold follows after the last permit. Returns `false`, and changes
    /// nothing, if the lane is not in `connection` or has sent `Fin`.
    pub(crate) fn on_reclaim(&mut self, connection: ConnectionNumber) -> bool {
        // After `Fin` all unused credit of the lane is free at the receiver anyway.
        if !self.is_attached_to(connection) || self.signals.fin_sent {
            return false;
        }

        let unused = self.limits.total().saturating_sub(self.accepted);
        let mut kept = Volume::for_permits(self.limits.reserved);
        if !self.leads_to_worker() {
            // A small receiver has no headroom, from which it could bridge the round trip until new credit comes.
            kept = kept.max(LEAST_CREDIT);
        }
        let given_back = unused.saturating_sub(kept);
        self.limits.returned = self.limits.returned.saturating_add(given_back);
        self.signals.credit_return_due = self.limits.reserved > 0;
        // New credit may bring the limit back to where permits have blocked the lane before.
        if given_back.messages > 0 {
            self.signals.blocked_at = None;
        }

        // A busy lane goes on wanting credit, and gets its share again. A lane that has been idle since the last
        // `Reclaim` does not, so that the shares of the other lanes grow.
        self.signals.wanting = self.signals.active || !self.unsent.is_empty();
        self.signals.active = false;
        self.signals.want_due = true;
        true
    }

    /// Settles all messages below the number `settled`. The receiver has taken them, except those in `skipped`, which
    /// it could not decode, and which are returned. In a lane to a worker the messages have only arrived, and stay
    /// unsettled.
    pub(super) fn settle_below(
        &mut self,
        settled: u64,
        skipped: &Skipped,
    ) -> Result<Vec<Returned>, LaneFault> {
        if settled > self.sent.messages {
            return Err(LaneFault::Settled { expected: self.sent.messages, found: settled });
        }
        if let Some(last_skipped) = skipped.last()
            && last_skipped >= settled
        {
            return Err(LaneFault::Skipped { expected: settled, found: last_skipped });
        }
        if settled <= self.settled {
            return Ok(Vec::new());
        }
        if self.leads_to_worker() {
            self.move_to_worker(settled)?;
            return Ok(Vec::new());
        }

        // The receiver repeats a skipped message until the lane confirms it, so only the newly settled ones count.
        let has_skipped = skipped.last().is_some_and(|last| last >= self.settled);
        let unreadable = if has_skipped {
            self.take_skipped(settled, skipped)
        } else {
            Vec::new()
        };
        self.ledger.taken += settled - self.settled - unreadable.len() as u64;

        for (_, receipt) in self.meta.settle(self.settled..settled) {
            receipt.settle(Outcome::Taken);
        }
        self.settled = settled;

        while let Some(oldest) = self.retained.pop_front_if(|oldest| oldest.ends_before(settled)) {
            self.held = self.held.saturating_sub(oldest.volume());
        }
        // The dropped frames may have been the last ones in their buffers, which can then be reused.
        self.unsent.reclaim_buffers();
        Ok(unreadable)
    }

    /// Restores the unsettled messages in `skipped`, with their receipts. All of them are below the number `end`.
    #[cold]
    fn take_skipped(&mut self, end: u64, skipped: &Skipped) -> Vec<Returned> {
        let first = self.settled;
        let is_wanted = |seq| seq >= first && skipped.contains(seq);

        // The frames are cloned, because they may have other messages that stay in the lane.
        let mut frames = Vec::new();
        for frame in self.retained.iter().take_while(|frame| frame.first_seq < end) {
            if frame.chunk.is_none() || is_wanted(frame.first_seq) {
                frames.push(frame.clone());
            }
        }
        let mut messages = Vec::new();
        self.unpack(frames, is_wanted, &mut messages);

        let mut unreadable = Vec::with_capacity(messages.len());
        for (_, mut message) in messages {
            if !message.flags.is_copy() {
                // The message may wait long for a new receiver, and must not keep its whole frame in memory.
                message.content.unshare();
                self.ledger.rerouted += 1;
            }
            unreadable.push(Returned::skipped(message, self.receiver));
        }
        unreadable
    }
}
