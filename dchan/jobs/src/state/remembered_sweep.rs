//! Frees the remembered ids of deleted queues, a part with each entry.
//!
//! No queue gets the number of a deleted one, so no entry can tell whether these ids are still there. The sweep is
//! therefore no part of the format, and members of earlier releases keep the ids until they expire.

use std::collections::BTreeMap;

use super::{
    Queue, QueueNumber,
    history::{History, Key},
};
use crate::entry::Millis;

/// A sweep reads the ids of all queues, which only so many of deleted ones are worth.
const MIN_ORPHANS: usize = 1024;
/// The number of ids that one entry looks at.
const MAX_SCANNED: usize = 10_000;

type Queues = BTreeMap<QueueNumber, Queue>;

#[derive(Default)]
pub(super) struct RememberedSweep {
    /// Where the sweep goes on, if one is under way.
    next: Option<(Millis, Key)>,
}

impl RememberedSweep {
    pub(super) fn is_under_way(&self) -> bool {
        self.next.is_some()
    }

    /// Call it after a queue was deleted, and after a checkpoint was loaded.
    pub(super) fn begin_if_due(&mut self, remembered: &History, queues: &Queues) {
        let orphaned = remembered.counts().filter(|(queue, _)| !queues.contains_key(queue));
        if orphaned.map(|(_, ids)| ids).sum::<usize>() >= MIN_ORPHANS {
            self.next = Some(Default::default());
        }
    }

    pub(super) fn step(&mut self, remembered: &mut History, queues: &Queues) {
        let Some(first) = self.next else {
            return;
        };

        let mut rest = remembered.ends().range(first..).map(|(place, _)| *place);
        let scanned: Vec<_> = rest.by_ref().take(MAX_SCANNED).collect();
        self.next = rest.next();
        drop(rest);

        for (_, key @ (queue, _)) in scanned {
            if !queues.contains_key(&queue) {
                remembered.remove(key);
            }
        }
    }
}
