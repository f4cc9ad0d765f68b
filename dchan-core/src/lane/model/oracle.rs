//! The model's oracle: the invariants after each step, and the conditions on the final, quiescent state.

use super::{Rules, World};
use crate::wire::CHUNK;

impl World {
    /// Checks the invariants, which must hold after each step.
    pub(super) fn check(&mut self, rules: &Rules) {
        for s in 0..self.senders.len() {
            if let Err(what) = self.check_ledger(rules, s) {
                self.fail(what);
            }
        }
        for r in 0..self.receivers.len() {
            if let Err(what) = self.check_room(rules, r) {
                self.fail(what);
            }
        }
    }

    /// Compares the ledger of a sending node with what the applications have really taken.
    fn check_ledger(&self, rules: &Rules, s: usize) -> Result<(), String> {
        let sender = &self.senders[s];
        if !sender.alive {
            return Ok(());
        }
        let ledger = sender.ledger();
        if !ledger.balances() || ledger.accepted != sender.next as u64 {
            return Err(format!("the ledger of sender {s} does not balance: {ledger}"));
        }
        let really = self.took.keys().filter(|(from, _)| *from == s).count() as u64;
        let most = ledger.taken + ledger.unknown + ledger.in_flight;
        if ledger.taken > really || really > most {
            return Err(format!("{really} taken from sender {s}, whose ledger says {ledger}"));
        }
        let skipped = self.skipped.keys().filter(|(from, _)| *from == s).count() as u64;
        if ledger.dropped.decode > skipped {
            return Err(format!("{skipped} skipped of sender {s}, whose ledger says {ledger}"));
        }
        // A worker that stops while it has no connection cannot report the outcomes of its jobs.
        let mute = rules.workers && rules.faults.hand_backs > 0 && rules.faults.cuts > 0;
        let broken = rules.faults.receiver_deaths > 0 || rules.faults.timeouts > 0 || mute;
        if ledger.unknown > 0 && !broken {
            return Err(format!("unknown although no process died: {ledger}"));
        }
        if !sender.lanes.values().all(|lane| lane.out.is_held_volume_exact()) {
            return Err(format!("a lane of sender {s} miscounts what it holds"));
        }
        for (id, cell) in &sender.receipts {
            use super::super::Outcome::*;
            let really = match cell.outcome() {
                Some(Taken) => self.took.contains_key(&(s, *id)),
                Some(Undecodable) => self.skipped.contains_key(&(s, *id)),
                _ => true,
            };
            if !really {
                return Err(format!("receipt {id} says {:?}, which is not so", cell.outcome()));
            }
        }
        Ok(())
    }

    /// Checks that a receiver holds no more than its capacity allows.
    fn check_room(&self, rules: &Rules, r: usize) -> Result<(), String> {
        let receiver = &self.receivers[r];
        let (used, lanes) = (receiver.window.used(), receiver.most_lanes);
        let mut messages = rules.capacity.messages.max(if rules.workers { 0 } else { lanes });
        if rules.servers {
            // Each lane may be late, and its slots are then lent again. Such requests wait before they begin.
            messages *= lanes + 1;
        }
        messages += receiver.window.overdrafts().min(rules.capacity.messages);
        let bytes = rules.capacity.bytes + lanes * (CHUNK as u64 + 1) + 2 * rules.largest();
        if used.messages > messages || used.bytes > bytes {
            return Err(format!("receiver {r} promises {used:?} of {:?}", rules.capacity));
        }
        let stored: u64 = receiver.inbox.iter().map(|entry| entry.len).sum();
        if receiver.inbox.len() as u64 > messages || stored > bytes {
            let len = receiver.inbox.len();
            return Err(format!("receiver {r} holds {len} messages of {stored} bytes"));
        }
        Ok(())
    }

    /// Checks that each attached lane can send at once, as its receiver is empty and nothing is under way.
    fn check_standing_credit(&mut self, rules: &Rules) {
        let mut without_credit = Vec::new();
        for (s, sender) in self.senders.iter().enumerate().filter(|(_, sender)| sender.alive) {
            for (id, lane) in &sender.lanes {
                let receiver = &self.receivers[lane.r];
                let has_two_slots_each = rules.capacity.messages >= 2 * receiver.most_lanes;
                let is_promised = !rules.workers || (rules.servers && has_two_slots_each);
                let is_attached = lane.out.is_attached() && lane.out.is_open();
                if is_promised && is_attached && receiver.is_open() && lane.out.credit() == 0 {
                    without_credit.push((s, *id));
                }
            }
        }

        if !without_credit.is_empty() {
            self.fail(format!("the lanes {without_credit:?} have no standing credit"));
        }
    }

    /// Checks the state in which no step is possible any more.
    pub(super) fn check_rest(&mut self, rules: &Rules) {
        self.check_standing_credit(rules);

        let some_open = self.receivers.iter().any(super::Receiver::is_open);
        for s in 0..self.senders.len() {
            let sender = &self.senders[s];
            let ledger = sender.ledger();
            let stuck = ledger.in_flight - sender.requeued.len() as u64;
            let waits = some_open && sender.waits(rules);
            let stubs = sender.lanes.values().filter(|lane| lane.stub).count();
            let permits = sender.lanes.values().any(|lane| !lane.permits.is_empty());
            let open = |cell: &std::sync::Arc<super::super::ReceiptCell>| cell.outcome().is_none();
            let waiting = sender.receipts.values().filter(|cell| open(cell)).count();
            if sender.alive && (stuck > 0 || (waits && !permits) || stubs > 0) {
                self.fail(format!("sender {s} stands still: {ledger}, {stubs} stubs"));
            } else if sender.alive && waiting > sender.requeued.len() {
                self.fail(format!("{waiting} receipts of sender {s} are not settled"));
            }
        }
    }
}
