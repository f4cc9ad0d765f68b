//! Frees the remembered ids of deleted queues, a part with each entry.
//!
//! No queue gets the number of a deleted one, so no entry can tell whether these ids are still there. The sweep is
//! therefore no part of the format.
//!
//! An id is *remembered* if its push has asked that it stays taken for some time after the job is over.

use std::collections::BTreeMap;

use super::{
    Queue, QueueNumber,
    history::{History, Key},
};
use crate::entry::Millis;

/// A sweep reads the ids of all queues, so it begins only when so many ids belong to deleted ones.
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

    /// Begins a sweep from the start, if it is worthwhile. Call this after deleting a queue or loading a checkpoint.
    pub(super) fn begin_if_due(&mut self, remembered: &History, queues: &Queues) {
        let orphaned = remembered.counts().filter(|(queue, _)| !queues.contains_key(queue));
        let orphans: usize = orphaned.map(|(_, ids)| ids).sum();
        if orphans >= MIN_ORPHANS {
            self.next = Some(Default::default());
        }
    }

    /// Looks at the next ids, and forgets those whose queues are deleted.
    pub(super) fn step(&mut self, remembered: &mut History, queues: &Queues) {
        let Some(first) = self.next else {
            return;
        };

        let mut rest = remembered.ends().range(first..).map(|(position, _)| *position);
        let scanned: Vec<_> = rest.by_ref().take(MAX_SCANNED).collect();
        self.next = rest.next();
        drop(rest);

        for (_, key) in scanned {
            let (queue, _) = key;
            if !queues.contains_key(&queue) {
                remembered.remove(key);
            }
        }
    }
}
