//! Keeps the outcomes of quiet queues after those of busy ones have evicted them (rule `queue-outcomes`).
//!
//! Which outcomes the state evicts is part of format 1. So the *spared* outcomes are kept apart, and only queries read
//! them. Checkpoints have them from format 3 on.
//!
//! An *outcome* says how a job has ended. All queues share one table of them, which evicts those that would expire
//! first when it is full.

use std::collections::BTreeMap;

use dchan_core::JobId;

use super::{
    End, QueueNumber,
    history::{Ended, Ends, History, Key, runs},
};
use crate::entry::Millis;

/// A queue is quiet while it has fewer outcomes than this, apart from the spared ones.
const QUIET_BELOW: usize = 1 << 13;
/// The number of spared outcomes of all queues together.
const MAX_SPARED: usize = 1 << 14;

#[derive(Default)]
pub(super) struct Spared(BTreeMap<QueueNumber, History>);

impl Spared {
    pub(super) fn get(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        self.0.get(&queue)?.get(queue, id, now)
    }

    /// Keeps those of the `forgotten` outcomes that have not expired, and whose queues have few among the `kept` ones.
    pub(super) fn spare(&mut self, forgotten: &[Ended], kept: &History, now: Millis) {
        let mut has_grown = false;
        for (queue, run) in runs(forgotten) {
            if kept.count(queue) >= QUIET_BELOW {
                continue;
            }

            // The outcomes are in the order of their expiry.
            let unexpired = &run[run.partition_point(|((until, _), _)| *until <= now)..];
            if !unexpired.is_empty() {
                self.0.entry(queue).or_default().insert_all(unexpired);
                has_grown = true;
            }
        }

        if has_grown {
            self.trim(now);
        }
    }

    pub(super) fn insert(&mut self, ended: Ended) {
        let ((until, key), end) = ended;
        let (queue, _) = key;
        self.0.entry(queue).or_default().insert(key, end, until);
    }

    pub(super) fn remove(&mut self, key: Key) {
        let (queue, _) = key;
        if let Some(history) = self.0.get_mut(&queue) {
            history.remove(key);
        }
    }

    /// Returns a copy of all outcomes, which is quick to take.
    pub(super) fn all(&self) -> Vec<Ends> {
        self.0.values().map(|history| history.ends().clone()).collect()
    }

    /// If there are too many outcomes, forgets the expired ones, and then the oldest of the queues that have the most.
    fn trim(&mut self, now: Millis) {
        if self.len() <= MAX_SPARED {
            return;
        }

        for history in self.0.values_mut() {
            history.prune(now, usize::MAX, usize::MAX);
        }

        while self.len() > MAX_SPARED
            && let Some(largest) = self.0.values_mut().max_by_key(|history| history.len())
        {
            // The queue loses an eighth of its outcomes. The expired ones are gone already.
            let kept = largest.len() * 7 / 8;
            largest.prune(now, 0, kept);
        }
        self.0.retain(|_, history| history.len() > 0);
    }

    fn len(&self) -> usize {
        self.0.values().map(History::len).sum()
    }
}
