//! The lost messages of a router that the application has not been told of (rule `lane-shutdown`). A shutdown reports
//! them. Of the router, this only calls `Router::update_losses_as_counted`.
//!
//! The ledger only counts losses, so they are numbered by that count. A flush reports all numbers from the opening of its
//! sender on. A receipt or a dead letter reports one loss, whose number is not known, and takes the newest one off.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rangemap::RangeSet;

use super::Router;
use crate::lane::{Lost, Outcome, ReceiptCell};

/// The losses of one router. Receipts share it, because they may outlive the router.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    router: Weak<Router>,
    unknown: Mutex<Tally>,
    dropped: Mutex<Tally>,
    /// The number of flushes that have reported a loss for the first time.
    failed_flushes: AtomicU64,
}

/// The losses of one kind.
#[derive(Debug, Default)]
struct Tally {
    /// The highest count that a ledger has shown.
    count: u64,
    unreported: RangeSet<u64>,
    /// How many losses receipts and dead letters have reported.
    reported_singly: u64,
    /// How many of those have been taken off `unreported`.
    taken_off: u64,
}

impl Losses {
    pub(super) fn new(router: Weak<Router>) -> Arc<Self> {
        Arc::new(Self { router, ..Self::default() })
    }

    /// Records that a flush has reported the losses between two counts.
    pub(crate) fn on_flushed(&self, from: Lost, to: Lost) {
        let had_unknown = self.unknown.lock().remove(from.unknown, to.unknown);
        let had_dropped = self.dropped.lock().remove(from.dropped, to.dropped);
        if had_unknown || had_dropped {
            self.failed_flushes.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn failed_flushes(&self) -> u64 {
        self.failed_flushes.load(Relaxed)
    }

    /// Records that a receipt has shown the outcome of its message. `failed_flushes` is from when that was accepted.
    pub(crate) fn on_receipt(&self, receipt: &ReceiptCell, outcome: Outcome, failed_flushes: u64) {
        let tally = match outcome {
            Outcome::Taken => return,
            Outcome::Unknown => &self.unknown,
            Outcome::Undecodable | Outcome::NoReceiver | Outcome::Failed => &self.dropped,
        };

        // A loss that is taken off twice hides another one. So in doubt, it is left for the shutdown to report again.
        let may_be_flushed = self.failed_flushes() > failed_flushes;
        if receipt.mark_reported() && !may_be_flushed {
            self.report_one(tally);
        }
    }

    /// Records that a message has become a dead letter.
    pub(super) fn on_dead_letter(&self, receipt: Option<&ReceiptCell>) {
        if receipt.is_none_or(ReceiptCell::mark_reported) {
            self.report_one(&self.dropped);
        }
    }

    /// Takes one loss off. The router's state must not be locked.
    fn report_one(&self, tally: &Mutex<Tally>) {
        tally.lock().reported_singly += 1;

        // This happens at once. If a concurrent flush has reported the same loss, a later one would be taken off instead.
        if let Some(router) = self.router.upgrade() {
            router.update_losses_as_counted();
        }
    }

    /// Returns the losses that nothing has reported, among those of the last [update](Router::update_losses).
    pub(crate) fn unreported(&self) -> Lost {
        Lost { unknown: self.unknown.lock().left(), dropped: self.dropped.lock().left() }
    }

    /// As [`unreported`](Self::unreported), for a caller that reports them.
    pub(crate) fn take_unreported(&self) -> Lost {
        Lost { unknown: self.unknown.lock().take(), dropped: self.dropped.lock().take() }
    }

    pub(super) fn reported_singly(&self) -> Lost {
        Lost {
            unknown: self.unknown.lock().reported_singly,
            dropped: self.dropped.lock().reported_singly,
        }
    }

    pub(super) fn update(&self, lost: Lost, reported_singly: Lost) {
        self.unknown.lock().update(lost.unknown, reported_singly.unknown);
        self.dropped.lock().update(lost.dropped, reported_singly.dropped);
    }
}

impl Tally {
    /// Adds the losses up to `count`, and takes off those of the first `reported_singly` reports.
    fn update(&mut self, count: u64, reported_singly: u64) {
        if count > self.count {
            self.unreported.insert(self.count..count);
            self.count = count;
        }

        while self.taken_off < reported_singly {
            self.taken_off += 1;
            if let Some(end) = self.unreported.last().map(|newest| newest.end) {
                self.remove(end - 1, end);
            }
        }
    }

    /// Takes off the losses between two counts. Returns whether any of them was unreported.
    fn remove(&mut self, from: u64, to: u64) -> bool {
        let has_any = from < to && self.unreported.overlaps(&(from..to));
        if has_any {
            self.unreported.remove(from..to);
        }
        has_any
    }

    /// The number of unreported losses. Receipts may have reported some since the last update.
    fn left(&self) -> u64 {
        let listed: u64 = self.unreported.iter().map(|run| run.end - run.start).sum();
        listed.saturating_sub(self.reported_singly - self.taken_off)
    }

    fn take(&mut self) -> u64 {
        let left = self.left();
        self.unreported.clear();
        self.taken_off = self.reported_singly;
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dropped(count: u64) -> Lost {
        Lost { unknown: 0, dropped: count }
    }

    /// Shows a ledger with `count` dropped messages, and returns how many of them are unreported.
    fn update(losses: &Losses, count: u64) -> u64 {
        losses.update(dropped(count), losses.reported_singly());
        losses.unreported().dropped
    }

    #[test]
    fn a_flush_reports_only_the_losses_since_its_sender_was_opened() {
        let losses = Losses::default();
        assert_eq!(update(&losses, 15), 15);

        for _clone in 0..2 {
            losses.on_flushed(dropped(10), dropped(15));
            assert_eq!(update(&losses, 15), 10);
        }

        losses.on_flushed(dropped(0), dropped(15));
        assert_eq!(update(&losses, 16), 1);
        assert_eq!(losses.take_unreported(), dropped(1));
        assert_eq!(update(&losses, 16), 0);
    }

    #[test]
    fn a_loss_that_is_reported_in_several_ways_hides_no_other() {
        let losses = Losses::default();
        let lettered = ReceiptCell::default();
        let flushed = ReceiptCell::default();
        let failed_flushes = losses.failed_flushes();

        losses.on_dead_letter(Some(&lettered));
        losses.on_receipt(&lettered, Outcome::Failed, failed_flushes);
        losses.on_receipt(&lettered, Outcome::Failed, failed_flushes);
        assert_eq!(update(&losses, 2), 1);

        losses.on_flushed(dropped(0), dropped(2));
        losses.on_receipt(&flushed, Outcome::Failed, failed_flushes);
        assert_eq!(update(&losses, 3), 1);
    }
}
