//! Enforces the rate for each group of a queue, with a [`Pacer`] for each group that has had a job lately
//! (rule `queue-group-rates`).
//!
//! A group is lent as many jobs as it has tokens. It is then *paced*, which hides it from the choice of the next jobs, until
//! its jobs are handed out and its next token is near. A timer tells when that is, so paced groups are never scanned.
//!
//! A *token* lets one job begin. A group's *bucket* gains tokens at the rate, and holds only a few. A *held* job is
//! lent but not handed out. It is *early* while it waits for its token.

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

/// The pacers of one queue's groups. Its times are Raft times.
#[derive(Default)]
pub(super) struct GroupPacers {
    /// The rate for each group, as of the last [`update`](Self::update).
    rate: Option<Rate>,
    /// A group without a pacer has a full bucket.
    pacers: BTreeMap<GroupKey, Pacer>,
    /// When to look at a group again. A timer that is outdated does no harm.
    timers: BTreeSet<(Duration, GroupKey)>,
}

impl GroupPacers {
    /// Returns the pacers of a leader whose term begins now.
    pub(super) fn new(state: &State, queue: QueueNumber, now: Duration) -> Self {
        if state.group_rates().get(queue).is_none() {
            return Self::default();
        }

        // Each bucket counts as emptied at the latest time at which a job of its group can have begun. That is the end of
        // the group's last loan, or now if a job is still lent.
        let mut pacers = BTreeMap::new();
        for (group, ended_at) in state.group_rates().recent_of(queue) {
            pacers.insert(group, Pacer::after(Some(Duration::from_millis(ended_at))));
        }
        for job in state.jobs().in_phase(queue, Phase::Lent, 0) {
            pacers.insert(state.jobs().options(job).group_key(), Pacer::after(Some(now)));
        }
        pacers.remove(&UNGROUPED);

        Self { pacers, ..Self::default() }
    }

    pub(super) fn rate(&self) -> Option<Rate> {
        self.rate
    }

    /// Returns how many jobs may be lent to a group that is not paced. That is `usize::MAX` if no rate applies.
    pub(super) fn allowance(&self, group: GroupKey, now: Duration) -> usize {
        let Some(rate) = self.rate.filter(|_| group != UNGROUPED) else {
            return usize::MAX;
        };

        // A job that is lent before its token does no harm, because `blocked_until` keeps it from beginning.
        let pacer = self.pacers.get(&group).copied().unwrap_or_default();
        pacer.tokens(rate, now + LEAD).max(1) as usize
    }

    /// Returns when the next job of a group may begin, unless it may now.
    pub(super) fn blocked_until(&self, group: GroupKey, now: Duration) -> Option<Duration> {
        let pacer = self.pacers.get(&group)?;
        let ready_at = pacer.ready_at(self.rate?);
        if ready_at > now { Some(ready_at) } else { None }
    }

    /// Takes the token for a job that begins now.
    pub(super) fn take(&mut self, group: GroupKey, now: Duration) {
        if let Some(rate) = self.rate
            && group != UNGROUPED
        {
            self.pacers.entry(group).or_default().take(rate, now);
        }
    }

    /// Returns when the next timer is due.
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

        // With another rate, all that was decided under the old one is void.
        let rate = state.group_rates().get(queue);
        let has_new_rate = self.rate != rate;
        self.rate = rate;
        if has_new_rate {
            state.clear_paced(queue);
            self.timers.clear();
            if rate.is_none() {
                self.pacers.clear();
            }
            groups.extend(self.pacers.keys());
        }

        // This is needed even without a rate. The times of early jobs outlast the rate, and a time that stayed in the past
        // would keep the feeder from sleeping.
        loans.wake_early(state.jobs(), now);
        let Some(rate) = rate else {
            return has_new_rate;
        };

        while let Some(&(due, group)) = self.timers.first()
            && due <= now
        {
            self.timers.pop_first();
            groups.push(group);
        }

        let mut has_more_to_lend = has_new_rate;
        for group in groups {
            // A group with held jobs needs no timer, as it is looked at again when they leave.
            let is_paced = if loans.holds_group(group) {
                true
            } else {
                self.set_timer(group, rate, now)
            };
            let has_changed = state.set_paced(queue, group, is_paced);
            has_more_to_lend |= has_changed && !is_paced;
        }
        has_more_to_lend
    }

    /// Sets the timer of a group without held jobs, or drops its pacer. Returns whether its next token is far away.
    fn set_timer(&mut self, group: GroupKey, rate: Rate, now: Duration) -> bool {
        let Some(pacer) = self.pacers.get(&group) else {
            return false;
        };

        let lend_at = pacer.ready_at(rate).saturating_sub(LEAD);
        if lend_at > now {
            self.timers.insert((lend_at, group));
            return true;
        }

        // The group may get loans. Its pacer is needed only until the bucket is full.
        let full_at = pacer.full_at(rate);
        if full_at > now {
            self.timers.insert((full_at, group));
        } else {
            self.pacers.remove(&group);
        }
        false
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
