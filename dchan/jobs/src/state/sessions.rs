//! Client sessions, which make a bundle of commands take effect once, however often it is sent (rule `queue-sessions`).
//!
//! A *bundle* is the commands that a session sends together. A session has one bundle in flight, so the outcomes of
//! its last bundle are all that must be kept. When there are too many sessions, the least recently used ones are evicted.
//! Their age is counted in entries, which needs no clock.

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::entry::{BundleId, Outcome};

/// The limit for the weights of all sessions, which is reached at about 20,000 clients. Worst-case memory is 10 MB.
const MAX_WEIGHT: usize = 200_000;
/// The weight of a session without outcomes. Each outcome adds one.
const SESSION_WEIGHT: usize = 8;

#[derive(Clone, Default)]
pub(super) struct Sessions {
    by_id: OrdMap<u64, Session>,
    by_use: BTreeSet<LastUse>,
    weight: usize,
    /// The last entry that has used a session which is evicted by now.
    pub(super) evicted_until: u64,
}

/// The last entry that has used a session. These sort by their fields, in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LastUse {
    entry: u64,
    session: u64,
}

/// The last bundle of a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    sequence: u64,
    /// The number of the entry with the last bundle.
    used: u64,
    outcomes: Vec<Outcome>,
}

/// What has become of a bundle.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// It was applied, now or earlier, with these outcomes.
    Applied(Vec<Outcome>),
    /// It was not applied now, because it may have been applied earlier.
    Forgotten,
}

impl Sessions {
    /// Returns the verdict on a bundle that must not be applied, and `None` for a new one.
    pub(super) fn check(&self, bundle: BundleId) -> Option<Verdict> {
        match self.by_id.get(&bundle.session) {
            Some(last) if last.sequence < bundle.sequence => None,
            Some(last) if last.sequence == bundle.sequence => {
                Some(Verdict::Applied(last.outcomes.clone()))
            }
            // The client had learned of the entry `seen` before it first sent the bundle. So if the bundle had been
            // applied, its session would have been used after that entry. No session that recent has been evicted, so
            // the bundle is new.
            None if bundle.seen >= self.evicted_until => None,
            // The session has gone on to a later bundle, or may have been evicted.
            _ => Some(Verdict::Forgotten),
        }
    }

    /// Returns whether this bundle is applied, and no later one of its session.
    pub(super) fn is_last(&self, bundle: BundleId) -> bool {
        self.by_id
            .get(&bundle.session)
            .is_some_and(|last| last.sequence == bundle.sequence)
    }

    /// Returns whether this is the last bundle of its session, and a queue has had no room for one of its pushes.
    pub(super) fn has_refused(&self, bundle: BundleId) -> bool {
        let Some(last) = self.by_id.get(&bundle.session) else {
            return false;
        };

        last.sequence == bundle.sequence
            && last.outcomes.iter().any(|outcome| {
                matches!(
                    outcome,
                    Outcome::Full
                        | Outcome::AtBound
                        | Outcome::PartsMissing
                        | Outcome::Restoring
                        | Outcome::TooLarge { .. }
                        | Outcome::NeverDue
                )
            })
    }

    /// Records the outcomes of a bundle in the entry with the number `entry`.
    pub(super) fn record(&mut self, bundle: BundleId, entry: u64, outcomes: Vec<Outcome>) {
        self.insert(bundle.session, Session { sequence: bundle.sequence, used: entry, outcomes });

        while self.weight > MAX_WEIGHT
            && let Some(&oldest) = self.by_use.first()
        {
            self.evicted_until = self.evicted_until.max(oldest.entry);
            self.remove(oldest.session);
        }
    }

    pub(super) fn insert(&mut self, id: u64, session: Session) {
        self.remove(id);
        self.weight += SESSION_WEIGHT + session.outcomes.len();
        self.by_use.insert(LastUse { entry: session.used, session: id });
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
            self.by_use.remove(&LastUse { entry: session.used, session: id });
        }
    }
}
