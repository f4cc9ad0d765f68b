//! Chooses the next jobs to lend: by strict priority, and among the groups of one priority by round robin.
//!
//! Each priority may fill a *window* of held jobs. A group that has no held job may go beyond that, up to a second
//! window, so that it need not wait behind the jobs of a large group. The choice reads no clock and changes no job.
//!
//! A *held* job is lent, but not handed out to a worker yet. `held.ahead(priority)` counts those that begin before a
//! further job of that priority. The jobs without a group take turns like one more group.

use std::{collections::VecDeque, iter::Peekable, mem};

use super::round_robin::RoundRobin;
use crate::{
    Priority,
    entry::JobNumber,
    state::{GroupKey, QueueNumber, Ready},
};

/// What the choice for one queue depends on.
#[derive(Clone, Copy)]
pub(super) struct Turns<'a> {
    /// The waiting jobs that the limits of their groups allow to be lent.
    pub(super) ready: &'a Ready,
    pub(super) queue: QueueNumber,
    pub(super) held: &'a RoundRobin,
    /// The size of one window, in jobs.
    pub(super) window: usize,
    /// For each priority, the group of the last job that was lent.
    pub(super) last: [GroupKey; 3],
}

/// A job whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) job: JobNumber,
    pub(super) priority: Priority,
    pub(super) group: GroupKey,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    /// The jobs to lend, in their order.
    pub(super) turns: Vec<Turn>,
    /// The priority at which the choice was cut short. Jobs of this priority and of lower ones may be left waiting.
    pub(super) best_unlent: Option<Priority>,
}

/// The remaining jobs of a group.
type Line<I> = (GroupKey, Peekable<I>);

impl Turns<'_> {
    /// Returns the next jobs, and of each group at most its `allowance`.
    /// The choice ends with the first job for which `is_last` returns true.
    pub(super) fn choose(
        self,
        allowance: impl Fn(GroupKey) -> usize,
        mut is_last: impl FnMut(JobNumber) -> bool,
    ) -> Choice {
        let mut choice = Choice::default();
        // For each priority, the groups that have had a turn, and whose next job has that priority.
        let mut lines: [VecDeque<Line<_>>; 3] = Default::default();

        for priority in Priority::ALL {
            // In the first round, each group gets its first turn at this priority: those whose best job has this priority,
            // and then those that have run out of higher jobs. Later rounds go through `lines`.
            let ready_lines = self.groups(priority).map(|group| {
                let jobs = self.ready.jobs(self.queue, group).take(allowance(group));
                (group, jobs.peekable())
            });
            let from_higher = mem::take(&mut lines[priority as usize]);
            let mut first_round = ready_lines.chain(from_higher);

            loop {
                let first_turn = first_round.next();
                let is_first_round = first_turn.is_some();
                let line = first_turn.or_else(|| lines[priority as usize].pop_front());
                let Some((group, mut jobs)) = line else {
                    break;
                };

                // The second window is only for the first turns of groups that have no held job.
                let ahead = self.held.ahead(priority) + choice.turns.len();
                if ahead >= 2 * self.window || (ahead >= self.window && !is_first_round) {
                    return Choice { best_unlent: Some(priority), ..choice };
                }
                if ahead >= self.window && self.held.has_group(priority, group) {
                    choice.best_unlent = Some(priority);
                    continue;
                }

                let Some((_, job)) = jobs.next() else {
                    continue;
                };
                choice.turns.push(Turn { job, priority, group });
                if is_last(job) {
                    return Choice { best_unlent: Some(priority), ..choice };
                }

                // The group gets in line again, at the priority of its next job.
                if let Some(&(next_priority, _)) = jobs.peek() {
                    lines[next_priority as usize].push_back((group, jobs));
                }
            }

            // Lower priorities must not overtake the groups that were passed over.
            if choice.best_unlent.is_some() {
                break;
            }
        }

        choice
    }

    /// Returns whether so many jobs could be lent that this is worth an entry of its own.
    pub(super) fn is_running_low(self) -> bool {
        let Some(priority) = self.ready.best(self.queue) else {
            return false;
        };

        let ahead = self.held.ahead(priority);
        if ahead <= self.window / 2 {
            return true;
        }

        // A group without a held job gets its loan sooner, as long as half of the second window is free.
        ahead <= self.window * 3 / 2
            && self.groups(priority).any(|group| !self.held.has_group(priority, group))
    }

    /// Iterates over the groups whose next job has this priority, beginning with the one whose turn it is.
    fn groups(self, priority: Priority) -> impl Iterator<Item = GroupKey> {
        self.ready.groups(self.queue, priority, self.last[priority as usize])
    }
}
