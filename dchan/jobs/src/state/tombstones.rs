//! Marks the groups that are cancelled, until later entries have swept their jobs away in bounded steps
//! (rule `group-cancel`).
//!
//! A job under a tombstone is *dead*: it is still in the tables, but is not lent, found, listed or counted. A lent job is
//! never dead, as its cancellation must reach its worker.

use std::collections::BTreeMap;

use super::{Phase, QueueNumber};
use crate::entry::JobNumber;

#[derive(Clone, Default)]
pub(super) struct Tombstones(BTreeMap<QueueNumber, BTreeMap<Box<str>, Tombstone>>);

#[derive(Clone)]
pub(super) struct Tombstone {
    /// The group's jobs from this number on were pushed after the cancellation.
    pub(super) end: JobNumber,
    /// The number of dead jobs in each phase, in the order of [`Phase::ALL`].
    pub(super) dead: [usize; 4],
}

impl Tombstones {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_queue(&self, queue: QueueNumber) -> bool {
        self.0.contains_key(&queue)
    }

    /// Returns the number below which the jobs of a group in this phase are dead. It is 0 if none is.
    pub(super) fn end(&self, queue: QueueNumber, group: &str, phase: Phase) -> JobNumber {
        if phase == Phase::Lent {
            return 0;
        }

        let tombstone = self.0.get(&queue).and_then(|groups| groups.get(group));
        tombstone.map_or(0, |tombstone| tombstone.end)
    }

    /// Returns the number of a queue's dead jobs in this phase.
    pub(super) fn dead(&self, queue: QueueNumber, phase: Phase) -> usize {
        let Some(groups) = self.0.get(&queue) else {
            return 0;
        };
        groups.values().map(|tombstone| tombstone.dead[phase as usize]).sum()
    }

    /// Iterates over the queue, the group and the [end](Tombstone::end) of each tombstone.
    pub(super) fn iter(&self) -> impl Iterator<Item = (QueueNumber, &str, JobNumber)> {
        self.0.iter().flat_map(|(queue, groups)| {
            groups.iter().map(|(group, tombstone)| (*queue, &**group, tombstone.end))
        })
    }

    /// Adds or replaces the tombstone of a group. Returns whether the group had none.
    pub(super) fn insert(&mut self, queue: QueueNumber, group: &str, tombstone: Tombstone) -> bool {
        self.0.entry(queue).or_default().insert(group.into(), tombstone).is_none()
    }

    /// Notes that a job has left the tables. Returns whether it was the last dead one of its group.
    pub(super) fn on_removed(
        &mut self,
        queue: QueueNumber,
        group: &str,
        phase: Phase,
        job: JobNumber,
    ) -> bool {
        if job >= self.end(queue, group, phase) {
            return false;
        }
        let Some(groups) = self.0.get_mut(&queue) else {
            return false;
        };
        let Some(Tombstone { dead, .. }) = groups.get_mut(group) else {
            return false;
        };

        dead[phase as usize] = dead[phase as usize].saturating_sub(1);
        if *dead != [0; 4] {
            return false;
        }

        groups.remove(group);
        if groups.is_empty() {
            self.0.remove(&queue);
        }
        true
    }
}
