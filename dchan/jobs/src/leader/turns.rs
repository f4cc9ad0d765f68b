//! Chooses the next jobs to lend: by strict priority, and among the groups of one priority by round robin.
//!
//! Each priority may fill a *window* of held jobs. A group that has none of them may go beyond that, up to a second
//! window, so that it need not wait behind the jobs of a large group. The choice reads no clock and changes no job.

use std::{collections::VecDeque, iter::Peekable, mem::take};

use super::held::Held;
use crate::{
    Priority,
    entry::JobNumber,
    state::{GroupKey, QueueNumber, Ready},
};

/// What the choice for one queue depends on.
#[derive(Clone, Copy)]
pub(super) struct Turns<'a> {
    pub(super) ready: &'a Ready,
    pub(super) queue: QueueNumber,
    pub(super) held: &'a Held,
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

/// The jobs to lend in their order, and the highest priority of those that must wait for room in the window.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) turns: Vec<Turn>,
    pub(super) left: Option<Priority>,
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
            let line = |group| {
                (group, self.ready.jobs(self.queue, group).take(allowance(group)).peekable())
            };
            let mut first_round =
                self.groups(priority).map(line).chain(take(&mut lines[priority as usize]));
            loop {
                let next = first_round.next().map(|line| (line, true));
                let next = next.or_else(|| Some((lines[priority as usize].pop_front()?, false)));
                let Some(((group, mut jobs), is_first_round)) = next else {
                    break;
                };
                let ahead = self.held.ahead(priority) + choice.turns.len();
                if ahead >= 2 * self.window || (ahead >= self.window && !is_first_round) {
                    return Choice { left: Some(priority), ..choice };
                }
                if ahead >= self.window && self.held.has_group(priority, group) {
                    choice.left = Some(priority);
                    continue;
                }
                let Some((_, job)) = jobs.next() else {
                    continue;
                };
                choice.turns.push(Turn { job, priority, group });
                if is_last(job) {
                    return Choice { left: Some(priority), ..choice };
                }
                if let Some(&(next, _)) = jobs.peek() {
                    lines[next as usize].push_back((group, jobs));
                }
            }
            if choice.left.is_some() {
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
        let lacks_turn = |group| !self.held.has_group(priority, group);
        ahead <= self.window / 2
            || (ahead <= self.window * 3 / 2 && self.groups(priority).any(lacks_turn))
    }

    fn groups(self, priority: Priority) -> impl Iterator<Item = GroupKey> {
        self.ready.groups(self.queue, priority, self.last[priority as usize])
    }
}
