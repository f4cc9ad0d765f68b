//! Client sessions, which make a batch of commands take effect once, however often it is sent.
//!
//! A client has one batch in flight, so the outcomes of its last batch are all that must be kept. The sessions that
//! were used least recently are evicted when there are too many. That needs no clock.

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::entry::{BatchId, Outcome};

/// The limit for the weights of all sessions, which is reached at about 20,000 clients. Worst-case memory is 10 MB.
const MAX_WEIGHT: usize = 200_000;
/// The weight of a session without outcomes. Each outcome adds one.
const SESSION_WEIGHT: usize = 8;

#[derive(Default)]
pub(super) struct Sessions {
    by_id: OrdMap<u64, Session>,
    by_use: BTreeSet<(u64, u64)>,
    weight: usize,
    /// The last entry that has used a session which is evicted by now.
    pub(super) evicted_until: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    sequence: u64,
    /// The number of the entry with the last batch.
    used: u64,
    outcomes: Vec<Outcome>,
}

/// What has become of a batch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// It was applied, now or earlier, with these outcomes.
    Applied(Vec<Outcome>),
    /// It was not applied now, because it may have been applied earlier.
    Forgotten,
}

impl Sessions {
    /// Returns the verdict on a batch that must not be applied, and `None` for a new one.
    pub(super) fn check(&self, batch: BatchId) -> Option<Verdict> {
        match self.by_id.get(&batch.session) {
            Some(last) if last.sequence < batch.sequence => None,
            Some(last) if last.sequence == batch.sequence => {
                Some(Verdict::Applied(last.outcomes.clone()))
            }
            None if batch.seen >= self.evicted_until => None,
            _ => Some(Verdict::Forgotten),
        }
    }

    /// Records the outcomes of a batch in the entry with the number `entry`.
    pub(super) fn record(&mut self, batch: BatchId, entry: u64, outcomes: Vec<Outcome>) {
        self.insert(batch.session, Session { sequence: batch.sequence, used: entry, outcomes });
        while self.weight > MAX_WEIGHT
            && let Some(&(used, oldest)) = self.by_use.first()
        {
            self.evicted_until = self.evicted_until.max(used);
            self.remove(oldest);
        }
    }

    pub(super) fn insert(&mut self, id: u64, session: Session) {
        self.remove(id);
        self.weight += SESSION_WEIGHT + session.outcomes.len();
        self.by_use.insert((session.used, id));
        self.by_id.insert(id, session);
    }

    /// Returns an upper bound for the bytes that all sessions take.
    pub(super) fn memory(&self) -> u64 {
        (self.weight * size_of::<Outcome>()) as u64
    }

    pub(super) fn all(&self) -> &OrdMap<u64, Session> {
        &self.by_id
    }

    fn remove(&mut self, id: u64) {
        if let Some(session) = self.by_id.remove(&id) {
            self.weight -= SESSION_WEIGHT + session.outcomes.len();
            self.by_use.remove(&(session.used, id));
        }
    }
}
