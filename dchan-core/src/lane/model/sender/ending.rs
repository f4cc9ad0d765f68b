//! How the model's lanes end, and the outcomes of their messages.

use super::{
    super::{
        super::{Content, LaneFault, Message, Outbound, Outcome, Returned},
        Mutation, Rules, World,
    },
    Stray, read,
};
use crate::{
    base::retry::Failure,
    wire::{Flags, LaneFrame, Skipped},
};

impl World {
    pub(in crate::lane::model) fn stop(&mut self, s: usize, lane: u64) {
        self.faults.stops -= 1;
        self.stop_lane(s, lane);
    }

    pub(super) fn stop_lane(&mut self, s: usize, lane: u64) {
        let Some(state) = self.senders[s].lanes.get_mut(&lane) else {
            return;
        };
        let requeued = state.out.stop();
        self.requeue(s, lane, requeued, None);
    }

    pub(in crate::lane::model) fn time_out(&mut self, rules: &Rules, s: usize, lane: u64) {
        self.faults.timeouts -= 1;
        self.senders[s].lanes.get_mut(&lane).unwrap().out.detach();
        self.lane_dies(rules, s, lane);
        let connection = self.links[&(s, self.senders[s].lanes[&lane].r)].sender_connection;
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        (state.stub, state.stub_said) = (true, connection);
    }

    /// Applies an acknowledgement to a lane, unless that is gone.
    pub(super) fn acknowledge(
        &mut self,
        s: usize,
        lane: u64,
        apply: impl FnOnce(&mut Outbound) -> Result<Vec<Returned>, LaneFault>,
    ) -> Result<(), LaneFault> {
        let Some(state) = self.senders[s].lanes.get_mut(&lane) else {
            return Ok(());
        };
        let returned = apply(&mut state.out)?;
        if !self.drop_unreadable(s, lane, returned).is_empty() {
            self.fail("an acknowledgement has returned a message that was not skipped");
        }
        Ok(())
    }

    /// Gives up the messages that a receiver could not decode, because no other one can. Returns the others.
    fn drop_unreadable(
        &mut self,
        s: usize,
        lane: u64,
        mut returned: Vec<Returned>,
    ) -> Vec<Returned> {
        let sender = &mut self.senders[s];
        for skipped in returned.extract_if(.., |it| it.failure == Some(Failure::Unreadable)) {
            sender.lanes.get_mut(&lane).unwrap().unreadable += 1;
            sender.done.dropped.decode += 1;
            skipped.message.meta.settle(Outcome::Undecodable);
        }
        returned
    }

    pub(super) fn lane_closed(
        &mut self,
        s: usize,
        r: usize,
        lane: u64,
        settled: u64,
        skipped: &Skipped,
    ) -> Result<(), LaneFault> {
        if let Some(state) = self.senders[s].lanes.get_mut(&lane) {
            if !state.stub {
                let returned = state.out.on_closed(settled, skipped)?;
                let requeued = self.drop_unreadable(s, lane, returned);
                self.requeue(s, lane, requeued, None);
            }
            self.forget(s, lane);
        }
        let ack = LaneFrame::ClosedAck.encode_plain().unwrap();
        self.link(s, r).push_frame(lane, ack);
        Ok(())
    }

    pub(super) fn lane_not_found(&mut self, rules: &Rules, s: usize, lane: u64) {
        let Some(state) = self.senders[s].lanes.get_mut(&lane) else {
            return;
        };
        if rules.mutation == Mutation::NotFoundReroutes {
            let requeued = state.out.on_closed(0, &Skipped::default()).unwrap();
            self.requeue(s, lane, requeued, None);
        } else if !state.stub {
            self.lane_dies(rules, s, lane);
        }
        self.forget(s, lane);
    }

    /// Aborts a lane. The outcome of messages that were sent is unknown from now on.
    pub(super) fn lane_dies(&mut self, rules: &Rules, s: usize, lane: u64) {
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        let before = state.out.ledger();
        if state.stub {
            return;
        }
        let open = state.sent.saturating_sub(before.taken + state.unreadable);
        let mut requeued = state.out.abort();
        let mut more = 0;
        if rules.mutation == Mutation::SequenceAtAccept {
            more = requeued.len() as u64;
            self.senders[s].done.unknown += more;
            requeued.clear();
        }
        let state = &self.senders[s].lanes[&lane];
        let unknown = state.out.ledger().unknown + more;
        if unknown > open {
            self.fail(format!("{unknown} messages unknown, but only {open} had been handed"));
        }
        self.requeue(s, lane, requeued, Some(unknown));
    }

    /// Queues messages that have left a lane for another one, in order. `unknown`: how many others have an unknown
    /// outcome, if the lane was aborted.
    fn requeue(&mut self, s: usize, lane: u64, requeued: Vec<Returned>, unknown: Option<u64>) {
        let mut ids = Vec::new();
        let died = unknown.is_some();
        let unknown = unknown.unwrap_or(0);
        for Returned { message, .. } in requeued {
            ids.extend(self.take_in_stray(s, message));
        }
        let state = self.senders[s].lanes.get_mut(&lane).unwrap();
        if state.out.leads_to_worker() {
            // Some may have come back before, from anywhere in the lane.
            return;
        }
        if !ids.is_empty() && std::mem::replace(&mut state.gave_back, true) {
            self.fail("messages came back after those behind them");
        }
        // A redelivered message may still be taken from the old lane, so it stays assigned there.
        let assigned = self.senders[s].assigned.get_mut(&lane).unwrap();
        let tail = &assigned[assigned.len() - ids.len().min(assigned.len())..];
        if unknown == 0 && tail != ids {
            let what = format!("{ids:?} came back where {tail:?} were the last assigned");
            self.fail(what);
        } else if !died {
            assigned.truncate(assigned.len() - ids.len());
        }
    }

    /// Queues a message that has left a lane for another one. Returns its number in the script.
    pub(in crate::lane::model) fn take_in_stray(
        &mut self,
        s: usize,
        message: Message,
    ) -> Option<u32> {
        let Message { flags, content: Content::Encoded { pieces, .. }, meta } = message else {
            panic!("a lane holds no values");
        };
        if !flags.has(Flags::REROUTED) && !flags.has(Flags::REDELIVERED) {
            self.fail("a message came back without a flag that says so");
        }
        let Some((id, ..)) = read(&pieces) else {
            self.fail("a message came back that is not as it was");
            return None;
        };
        self.senders[s]
            .requeued
            .push_back(Stray { id, flags, pieces, receipt: meta.receipt });
        Some(id)
    }

    pub(super) fn forget(&mut self, s: usize, lane: u64) {
        if let Some(state) = self.senders[s].lanes.remove(&lane) {
            let ledger = state.out.ledger();
            if ledger.in_flight > 0 {
                self.fail("a lane was forgotten with messages in it");
            }
            self.senders[s].done += ledger;
        }
    }
}
