//! The rates for each group, and what a new leader needs to keep them: when each group has last had a job.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{GroupKey, QueueNumber, UNGROUPED};
use crate::{
    entry::{Millis, millis},
    options::limits::Rate,
};

type Key = (QueueNumber, GroupKey);

#[derive(Default)]
pub(crate) struct GroupRates {
    pub(super) rates: BTreeMap<QueueNumber, Rate>,
    recent: OrdMap<Key, LastLoan>,
    expiries: BTreeSet<(Millis, Key)>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LastLoan {
    ended: Millis,
    /// One period later, it no longer counts against the rate.
    expires: Millis,
}

impl GroupRates {
    pub(crate) fn get(&self, queue: QueueNumber) -> Option<Rate> {
        self.rates.get(&queue).copied()
    }

    /// Iterates over the groups that have had a job lately, each with the time at which its last loan has ended.
    pub(crate) fn recent_of(&self, queue: QueueNumber) -> impl Iterator<Item = (GroupKey, Millis)> {
        self.recent
            .range((queue, UNGROUPED)..=(queue, GroupKey::MAX))
            .map(|((_, group), last)| (*group, last.ended))
    }

    /// Notes that the loan of a job ends, which may have begun.
    pub(super) fn on_loan_ended(&mut self, queue: QueueNumber, group: GroupKey, now: Millis) {
        if let Some(rate) = self.get(queue)
            && group != UNGROUPED
        {
            // `now` is rounded down.
            let ended = now.saturating_add(1);
            self.insert(
                (queue, group),
                LastLoan { ended, expires: ended.saturating_add(millis(rate.per)) },
            );
        }
    }

    pub(super) fn insert(&mut self, key: Key, last: LastLoan) {
        if let Some(earlier) = self.recent.insert(key, last) {
            self.expiries.remove(&(earlier.expires, key));
        }
        self.expiries.insert((last.expires, key));
    }

    /// Forgets the loans that no longer count, but at most `effort` of them.
    pub(super) fn prune(&mut self, now: Millis, effort: usize) {
        for _ in 0..effort {
            let Some(&(_, key)) = self.expiries.first().filter(|(expires, _)| *expires <= now)
            else {
                return;
            };
            self.expiries.pop_first();
            self.recent.remove(&key);
        }
    }

    pub(super) fn recent(&self) -> &OrdMap<Key, LastLoan> {
        &self.recent
    }
}
