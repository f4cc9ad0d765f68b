//! Where new subscriptions have begun among the copies of one lane (rule `summary-replay`).
//!
//! A replay reaches a little further back than its subscriptions do. But a program that gets a message and then
//! subscribes must not get that message again, or an earlier one of the same publisher.

use std::collections::VecDeque;

/// The most steps that are remembered. Without the older ones, a replay may only reach further back.
const MAX_STEPS: usize = 1024;

/// The number of the newest subscription at each of the recent copies of a lane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Starts {
    /// How many copies were taken.
    copies: u64,
    steps: VecDeque<Step>,
}

/// Consecutive copies between which no subscription has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Step {
    /// The position of the copy that follows them.
    end: u64,
    newest: u64,
}

impl Starts {
    pub(super) fn copies(&self) -> u64 {
        self.copies
    }

    /// Counts a copy. `newest` is the number of the newest subscription.
    pub(super) fn on_copy(&mut self, newest: u64) {
        self.copies += 1;
        match self.steps.back_mut() {
            Some(last) if last.newest == newest => last.end = self.copies,
            _ => self.steps.push_back(Step { end: self.copies, newest }),
        }
        if self.steps.len() > MAX_STEPS {
            self.steps.pop_front();
        }
    }

    /// Forgets what concerns only the subscriptions up to this number, which get no more replays.
    pub(super) fn forget_up_to(&mut self, number: u64) {
        while self.steps.get(1).is_some_and(|next| next.newest <= number) {
            self.steps.pop_front();
        }
    }

    /// The number of the newest subscription that had begun when the copy at `position` was taken. `None` if that copy
    /// is yet to come.
    pub(super) fn newest_at(&self, position: u64) -> Option<u64> {
        let step = self.steps.partition_point(|step| step.end <= position);
        self.steps.get(step).map(|step| step.newest)
    }
}
