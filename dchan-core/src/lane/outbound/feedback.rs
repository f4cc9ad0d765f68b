//! Handles the receiver's feedback on a lane: the resume position, acknowledgements and new credit.

use super::{Limits, Outbound, Phase};
use crate::{
    lane::{Epoch, LaneFault, Outcome, Volume},
    wire::{self, Skipped},
};

/// The maximum credit that a receiver may grant beyond what was sent, both in messages and in bytes. It prevents sums
/// of credit from overflowing.
const MAX_CREDIT: u64 = 1 << 42;

impl Outbound {
    /// Handles the answer to `Attach`: frames that have not arrived become unsent again, and the lane gets new credit
    /// (protocol rule 10). An answer from another connection is ignored.
    pub(crate) fn on_resumed(
        &mut self,
        epoch: Epoch,
        resumed: &wire::Resumed,
    ) -> Result<(), LaneFault> {
        if epoch != self.epoch || self.phase != Phase::Attaching {
            return Ok(());
        }
        // A frame that is settled in part has certainly arrived.
        let settled_in_part =
            self.retained.front().is_some_and(|oldest| oldest.first_seq < self.settled);
        let first_kept = self.next_frame - self.retained.len() as u64 + u64::from(settled_in_part);
        if resumed.next_frame > self.next_frame || resumed.next_frame < first_kept {
            return Err(LaneFault::Resume {
                expected: (first_kept, self.next_frame),
                found: resumed.next_frame,
            });
        }
        // Frames that have not arrived never will: the receiver drops frames of older connections.
        while self.next_frame > resumed.next_frame {
            let Some(sent_frame) = self.retained.pop_back() else {
                break;
            };
            self.next_frame -= 1;
            self.sent = self.sent.saturating_sub(sent_frame.volume());
            self.unsent.push_front(sent_frame.into_unsent());
        }
        self.phase = Phase::Attached;
        self.unsent.largest = Some(resumed.largest);
        self.on_credit(epoch, &resumed.credit)?;
        // The last connection may have lost the `Want` that had this number.
        self.signals.want_due |= self.settled < self.signals.flush_below;
        Ok(())
    }

    /// Handles a report of settled messages and new credit. A report from another connection is ignored.
    pub(crate) fn on_credit(
        &mut self,
        epoch: Epoch,
        credit: &wire::Credit,
    ) -> Result<(), LaneFault> {
        if epoch != self.epoch || self.phase != Phase::Attached {
            return Ok(());
        }
        self.check(credit)?;
        self.settle_below(credit.settled, &credit.skipped)?;
        let limit = Volume::new(credit.limit_messages, credit.limit_bytes);
        self.limits.granted = self.limits.granted.max(limit);
        self.signals.blocked = false;
        Ok(())
    }

    /// Returns an error if no correct receiver can have sent this. Limits count from the lane's beginning, and never
    /// fall within a connection, except after `Fin`.
    fn check(&self, credit: &wire::Credit) -> Result<(), LaneFault> {
        let Limits { granted, returned, .. } = self.limits;
        // Credit that was returned still counts as granted.
        let used = self.sent.saturating_add(returned);
        let limits = [
            ("messages granted", credit.limit_messages, granted.messages, used.messages),
            ("bytes granted", credit.limit_bytes, granted.bytes, used.bytes),
        ];
        for (what, found, before, used) in limits {
            let expected = used.saturating_add(MAX_CREDIT);
            if found > expected {
                return Err(LaneFault::Credit { what, expected, found });
            }
            if found < before && !self.signals.fin_sent {
                return Err(LaneFault::Backwards { what, expected: before, found });
            }
        }
        if credit.settled < self.settled {
            let (expected, found) = (self.settled, credit.settled);
            return Err(LaneFault::Backwards { what: "messages taken", expected, found });
        }
        Ok(())
    }

    /// Returns unused credit with the next `Want`, as the receiver has asked for it. Credit that permits hold follows
    /// after the last permit. Returns `false`, and changes nothing, if the lane is not in connection `epoch` or has
    /// sent `Fin`.
    pub(crate) fn on_reclaim(&mut self, epoch: Epoch) -> bool {
        // After `Fin` all unused credit of the lane is free at the receiver anyway.
        if epoch != self.epoch || self.phase != Phase::Attached || self.signals.fin_sent {
            return false;
        }
        let unused = self.limits.total().saturating_sub(self.accepted);
        let given_back = unused.saturating_sub(Volume::for_permits(self.limits.reserved));
        self.limits.returned = self.limits.returned.saturating_add(given_back);
        self.signals.credit_return_due = self.limits.reserved > 0;
        let active = std::mem::take(&mut self.signals.active);
        self.signals.wanting = active || !self.unsent.is_empty();
        self.signals.want_due = true;
        true
    }

    /// Settles all messages below the number `settled`. Those in `skipped` could not be decoded. In a lane to a worker
    /// the messages have only arrived.
    pub(super) fn settle_below(
        &mut self,
        settled: u64,
        skipped: &Skipped,
    ) -> Result<(), LaneFault> {
        if settled > self.sent.messages {
            return Err(LaneFault::Settled { expected: self.sent.messages, found: settled });
        }
        if let Some(found) = skipped.last().filter(|last| *last >= settled) {
            return Err(LaneFault::Skipped { expected: settled, found });
        }
        if settled <= self.settled {
            return Ok(());
        }
        if self.leads_to_worker() {
            return self.move_to_worker(settled);
        }
        let failed = skipped.count_from(self.settled);
        self.ledger.dropped.decode += failed;
        self.ledger.taken += settled - self.settled - failed;
        for (seq, receipt) in self.meta.settle(self.settled..settled) {
            let failed = skipped.contains(seq);
            receipt.settle(if failed { Outcome::Undecodable } else { Outcome::Taken });
        }
        self.settled = settled;
        while self.retained.front().is_some_and(|oldest| oldest.is_settled_by(settled)) {
            let Some(oldest) = self.retained.pop_front() else {
                break;
            };
            self.held = self.held.saturating_sub(oldest.volume());
        }
        self.unsent.reclaim_buffers();
        Ok(())
    }
}
