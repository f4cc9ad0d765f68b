//! Remembers for some time how jobs have ended.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    hash::{BuildHasher, Hash},
};

use dchan_core::JobId;
use foldhash::fast::RandomState;
use imbl::OrdMap;

use super::QueueNumber;
use crate::{
    JobStatus,
    entry::{End, Millis},
};

/// A job's queue and its id.
pub(super) type Key = (QueueNumber, [u8; 16]);

/// The ends of jobs, ordered by the time at which they are forgotten. A clone costs nothing.
pub(super) type Ends = OrdMap<(Millis, Key), End>;

/// An item of [`Ends`].
pub(super) type Ended = ((Millis, Key), End);

impl From<End> for JobStatus {
    fn from(end: End) -> Self {
        match end {
            End::Done => Self::Done,
            End::Cancelled => Self::Cancelled,
            End::Expired => Self::Expired,
        }
    }
}

#[derive(Default)]
pub(super) struct History {
    ends: Ends,
    expiries: HashMap<Key, Millis, RandomState>,
    /// The number of ends of each queue that has any.
    counts: BTreeMap<QueueNumber, usize>,
    /// The number of ends that have left since this was created.
    forgotten: u64,
}

impl History {
    pub(super) fn get(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        let key = (queue, id.0.to_le_bytes());
        let until = *self.expiries.get(&key).filter(|until| **until > now)?;
        self.ends.get(&(until, key)).copied()
    }

    /// Remembers an end until the given time, in place of that of an earlier job with the same id.
    pub(super) fn insert(&mut self, key: Key, end: End, until: Millis) {
        self.insert_all(&[((until, key), end)]);
    }

    /// Does the same for jobs with different keys. Each table has a loop of its own, in which the cache misses overlap.
    pub(super) fn insert_all(&mut self, all: &[Ended]) {
        for (queue, run) in runs(all) {
            let count = self.counts.entry(queue).or_default();
            for &((until, key), _) in run {
                match self.expiries.insert(key, until) {
                    Some(earlier) => _ = self.ends.remove(&(earlier, key)),
                    None => *count += 1,
                }
            }
        }
        self.ends.extend(all.iter().copied());
    }

    pub(super) fn remove(&mut self, key: Key) {
        if !self.expiries.is_empty()
            && let Some(until) = self.expiries.remove(&key)
        {
            self.ends.remove(&(until, key));
            self.on_forgotten(key.0, 1);
        }
    }

    /// Forgets the ends that have expired, but at most `effort` of them. Then forgets those that would expire first,
    /// until at most `most` are left. Returns all that it has forgotten.
    pub(super) fn prune(&mut self, now: Millis, mut effort: usize, most: usize) -> Vec<Ended> {
        let mut forgotten = Vec::new();
        while let Some(&((until, key), end)) = self.ends.get_min()
            && (self.ends.len() > most || (until <= now && effort > 0))
        {
            effort = effort.saturating_sub(1);
            self.ends.remove(&(until, key));
            forgotten.push(((until, key), end));
        }
        for (queue, run) in runs(&forgotten) {
            for ((_, key), _) in run {
                self.expiries.remove(key);
            }
            self.on_forgotten(queue, run.len());
        }
        forgotten
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn count(&self, queue: QueueNumber) -> usize {
        self.counts.get(&queue).copied().unwrap_or(0)
    }

    /// Iterates over the queues that have any ends, each with their number.
    pub(super) fn counts(&self) -> impl Iterator<Item = (QueueNumber, usize)> {
        self.counts.iter().map(|(queue, count)| (*queue, *count))
    }

    pub(super) fn ends(&self) -> &Ends {
        &self.ends
    }

    /// Returns a number that rises by one whenever an end is forgotten.
    pub(super) fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// Notes that so many ends of a queue have left both tables.
    fn on_forgotten(&mut self, queue: QueueNumber, ends: usize) {
        self.forgotten += ends as u64;
        shrink_if_sparse(&mut self.expiries);
        if let Entry::Occupied(mut count) = self.counts.entry(queue) {
            *count.get_mut() = count.get().saturating_sub(ends);
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Splits ends into runs that belong to one queue, so that what concerns the queue is not looked up for each job.
pub(super) fn runs(all: &[Ended]) -> impl Iterator<Item = (QueueNumber, &[Ended])> {
    all.chunk_by(|one, next| queue_of(one) == queue_of(next))
        .map(|run| (queue_of(&run[0]), run))
}

fn queue_of(&((_, (queue, _)), _): &Ended) -> QueueNumber {
    queue
}

/// Frees the memory of a large table that has lost most of its entries.
pub(super) fn shrink_if_sparse<K: Eq + Hash, V>(table: &mut HashMap<K, V, impl BuildHasher>) {
    if table.capacity() > 4096 && table.len() < table.capacity() / 8 {
        table.shrink_to_fit();
    }
}
