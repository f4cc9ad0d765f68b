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
    /// The rate that holds for each group of a queue.
    pub(super) rates: BTreeMap<QueueNumber, Rate>,
    /// The groups whose last loan still counts against their rate.
    recent: OrdMap<Key, LastLoan>,
    expiries: BTreeSet<(Millis, Key)>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LastLoan {
    ended: Millis,
    /// From this time on, the loan does not count against the rate. It is one period after `ended`.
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

    /// Notes the end of a loan whose job may have begun.
    pub(super) fn on_loan_ended(&mut self, queue: QueueNumber, group: GroupKey, now: Millis) {
        let Some(rate) = self.get(queue) else {
            return;
        };
        if group == UNGROUPED {
            return;
        }

        // `now` is rounded down, and the loan must not seem older than it is.
        let ended = now.saturating_add(1);
        let expires = ended.saturating_add(millis(rate.per));
        self.insert((queue, group), LastLoan { ended, expires });
    }

    pub(super) fn insert(&mut self, key: Key, last: LastLoan) {
        if let Some(earlier) = self.recent.insert(key, last) {
            self.expiries.remove(&(earlier.expires, key));
        }
        self.expiries.insert((last.expires, key));
    }

    /// Forgets the loans that have stopped counting, but at most `max_expired` of them.
    pub(super) fn prune(&mut self, now: Millis, max_expired: usize) {
        for _ in 0..max_expired {
            let key = match self.expiries.first() {
                Some(&(expires, key)) if expires <= now => key,
                _ => return,
            };
            self.expiries.pop_first();
            self.recent.remove(&key);
        }
    }

    pub(super) fn first_expiry(&self) -> Option<Millis> {
        self.expiries.first().map(|(expires, _)| *expires)
    }

    pub(super) fn recent(&self) -> &OrdMap<Key, LastLoan> {
        &self.recent
    }
}
