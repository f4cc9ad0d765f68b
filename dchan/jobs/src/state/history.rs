//! Remembers for some time how jobs have ended.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    hash::{BuildHasher, Hash},
};

use dchan_core::JobId;
use imbl::OrdMap;

use super::{QueueNumber, sharded_map::ShardedMap};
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

/// The ends of jobs, each until its own time. Each end is in both `ends` and `expiries`.
#[derive(Default)]
pub(super) struct History {
    ends: Ends,
    /// When the end of each job is forgotten, which finds it in `ends`.
    expiries: ShardedMap<Key, Millis>,
    /// The number of ends of each queue that has any.
    counts: BTreeMap<QueueNumber, usize>,
    /// The number of ends that were forgotten since the history was created or loaded.
    forgotten: u64,
}

impl History {
    pub(super) fn get(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        // Each push looks for a remembered id, and many clusters have none.
        if self.ends.is_empty() {
            return None;
        }

        let key = (queue, id.0.to_le_bytes());
        let until = *self.expiries.get(&key).filter(|until| **until > now)?;
        self.ends.get(&(until, key)).copied()
    }

    /// Remembers an end until the given time, in place of that of an earlier job with the same id.
    pub(super) fn insert(&mut self, key: Key, end: End, until: Millis) {
        self.insert_all(&[((until, key), end)]);
    }

    /// Remembers the ends of several jobs, whose keys must differ. Each table is filled in a loop of its own, in which
    /// the cache misses overlap.
    pub(super) fn insert_all(&mut self, ends: &[Ended]) {
        for (queue, run) in runs(ends) {
            let count = self.counts.entry(queue).or_default();
            for &((until, key), _) in run {
                let replaced = self.expiries.insert(key, until);
                if let Some(earlier) = replaced {
                    self.ends.remove(&(earlier, key));
                } else {
                    *count += 1;
                }
            }
        }

        self.ends.extend(ends.iter().copied());
    }

    pub(super) fn remove(&mut self, key: Key) {
        // This is called for each job that ends, mostly on an empty history. The key then need not be hashed.
        if self.ends.is_empty() {
            return;
        }
        let Some(until) = self.expiries.remove(&key) else {
            return;
        };

        self.ends.remove(&(until, key));
        let (queue, _) = key;
        self.on_forgotten(queue, 1);
    }

    /// Forgets the ends that have expired, but at most `max_expired` of them. Then forgets those that would expire
    /// first, until at most `max_kept` are left. Returns all that it has forgotten.
    pub(super) fn prune(&mut self, now: Millis, max_expired: usize, max_kept: usize) -> Vec<Ended> {
        let mut forgotten = Vec::new();
        while let Some(&((until, key), end)) = self.ends.get_min() {
            let is_surplus = self.ends.len() > max_kept;
            let is_due = until <= now && forgotten.len() < max_expired;
            if !is_surplus && !is_due {
                break;
            }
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

    pub(super) fn first_expiry(&self) -> Option<Millis> {
        self.ends.get_min().map(|((until, _), _)| *until)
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

        if let Entry::Occupied(mut count) = self.counts.entry(queue) {
            *count.get_mut() = count.get().saturating_sub(ends);
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Splits ends into runs that belong to one queue, so that what concerns the queue is not looked up for each job.
pub(super) fn runs(ends: &[Ended]) -> impl Iterator<Item = (QueueNumber, &[Ended])> {
    ends.chunk_by(|one, next| queue_of(one) == queue_of(next))
        .map(|run| (queue_of(&run[0]), run))
}

fn queue_of(ended: &Ended) -> QueueNumber {
    let ((_until, (queue, _id)), _end) = *ended;
    queue
}

/// Frees the memory of a large table that has lost most of its entries.
pub(super) fn shrink_if_sparse<K: Eq + Hash, V>(table: &mut HashMap<K, V, impl BuildHasher>) {
    const MAX_SMALL_CAPACITY: usize = 4096;

    let is_sparse = table.len() < table.capacity() / 8;
    if table.capacity() > MAX_SMALL_CAPACITY && is_sparse {
        table.shrink_to_fit();
    }
}
