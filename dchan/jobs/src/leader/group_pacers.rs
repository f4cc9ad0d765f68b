//! Enforces the rate for each group of a queue, with a [`Pacer`] for each group that has had a job lately.
//!
//! A group is lent as many jobs as it has tokens. It is then *paced*, which hides it from the choice of the next jobs, until
//! those are handed out and its next token is near. A timer tells that, so paced groups are never scanned.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{loans::Loans, pacer::Pacer};
use crate::{
    options::limits::Rate,
    state::{GroupKey, PacedState, Phase, QueueNumber, State, UNGROUPED},
};

/// A job is lent this long before its token, so that the commit of its loan does not lower the rate.
const LEAD: Duration = Duration::from_millis(100);

/// Times are those of the Raft group.
#[derive(Default)]
pub(super) struct GroupPacers {
    rate: Option<Rate>,
    pacers: BTreeMap<GroupKey, Pacer>,
    /// When to look at a group again. A timer that is outdated does no harm.
    timers: BTreeSet<(Duration, GroupKey)>,
}

impl GroupPacers {
    /// Returns the pacers of a leader whose term begins now. A job that is lent may have begun a moment ago.
    pub(super) fn new(state: &State, queue: QueueNumber, now: Duration) -> Self {
        let mut this = Self::default();
        if state.group_rates().get(queue).is_some() {
            let jobs = state.jobs();
            let ended = state
                .group_rates()
                .recent_of(queue)
                .map(|(group, at)| (group, Duration::from_millis(at)));
            let lent = jobs
                .in_phase(queue, Phase::Lent, 0)
                .map(|job| (jobs.options(job).group_key(), now));
            this.pacers
                .extend(ended.chain(lent).map(|(group, at)| (group, Pacer::after(Some(at)))));
            this.pacers.remove(&UNGROUPED);
        }
        this
    }

    pub(super) fn rate(&self) -> Option<Rate> {
        self.rate
    }

    /// Returns how many jobs may be lent to a group that is not paced.
    pub(super) fn allowance(&self, group: GroupKey, now: Duration) -> usize {
        let Some(rate) = self.rate.filter(|_| group != UNGROUPED) else {
            return usize::MAX;
        };
        self.pacers
            .get(&group)
            .copied()
            .unwrap_or_default()
            .tokens(rate, now + LEAD)
            .max(1) as usize
    }

    /// Returns when the next job of a group may begin, unless it may now.
    pub(super) fn blocked_until(&self, group: GroupKey, now: Duration) -> Option<Duration> {
        Some(self.pacers.get(&group)?.ready_at(self.rate?)).filter(|at| *at > now)
    }

    /// Takes the token for a job that begins now.
    pub(super) fn take(&mut self, group: GroupKey, now: Duration) {
        if let Some(rate) = self.rate
            && group != UNGROUPED
        {
            self.pacers.entry(group).or_default().take(rate, now);
        }
    }

    pub(super) fn first_due(&self) -> Option<Duration> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Decides anew which groups are paced, among those whose held jobs have changed or whose timers are due. Returns
    /// whether more jobs may be lent than before.
    pub(super) fn update(
        &mut self,
        state: &mut PacedState<'_>,
        queue: QueueNumber,
        loans: &mut Loans,
        now: Duration,
    ) -> bool {
        let mut groups = loans.take_changed_groups();
        let rate = state.group_rates().get(queue);
        let has_new_rate = std::mem::replace(&mut self.rate, rate) != rate;
        if has_new_rate {
            state.clear_paced(queue);
            self.timers.clear();
            self.pacers.retain(|_, _| rate.is_some());
            groups.extend(self.pacers.keys());
        }
        // The times of early jobs outlast the rate, and one that stayed in the past would keep the feeder from sleeping.
        loans.wake_early(state.jobs(), now);
        let Some(rate) = rate else {
            return has_new_rate;
        };
        while self.first_due().is_some_and(|due| due <= now) {
            groups.extend(self.timers.pop_first().map(|(_, group)| group));
        }
        let mut has_more = has_new_rate;
        for group in groups {
            let is_paced = loans.holds_group(group) || self.set_timer(group, rate, now);
            has_more |= state.set_paced(queue, group, is_paced) && !is_paced;
        }
        has_more
    }

    /// Sets the timer of a group without held jobs, or drops its pacer. Returns whether its next token is far away.
    fn set_timer(&mut self, group: GroupKey, rate: Rate, now: Duration) -> bool {
        let Some(pacer) = self.pacers.get(&group) else {
            return false;
        };
        let lend_at = pacer.ready_at(rate).saturating_sub(LEAD);
        let due = if lend_at > now { lend_at } else { pacer.full_at(rate) };
        if due > now {
            self.timers.insert((due, group));
        } else {
            self.pacers.remove(&group);
        }
        lend_at > now
    }
}

#[cfg(test)]
mod tests {
    use dchan_raft::internal::Annotate;

    use super::*;
    use crate::state::Options;

    #[test]
    fn no_time_stays_due_after_the_rate_is_cleared() {
        let second = Duration::from_secs(1);
        let mut state = State::default();
        let mut loans = Loans::default();
        loans.hold(7, &Options::default());
        loans.set_early(7, &Options::default(), second);
        loans.give_back(state.jobs(), None, |_| true);

        let mut pacers =
            GroupPacers { rate: Some(Rate { jobs: 1, per: second }), ..GroupPacers::default() };
        for now in [Duration::ZERO, second] {
            pacers.update(&mut state.marks(), 0, &mut loans, now);
        }
        assert_eq!(loans.first_early().or(pacers.first_due()), None);
    }
}
