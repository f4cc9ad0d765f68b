//! Finds the number of a job by its queue and its id, with about 14 bytes for each job.

use std::{hash::BuildHasher, hint::black_box};

use foldhash::quality::RandomState;
use hashbrown::HashTable;

use super::QueueNumber;

/// The index is split into so many tables, so that growing one of them does not stall the group.
const TABLES: u64 = 256;

/// Changes are collected until there are so many. They are then made in one loop, where their cache misses overlap.
const MAX_PENDING: usize = 32;

/// A table with a larger capacity is shrunk when it is nearly empty.
const MAX_IDLE_CAPACITY: usize = 1024;

/// A job's queue and its id.
pub(super) type Key = (QueueNumber, [u8; 16]);

/// Holds neither the keys nor the whole numbers, so its user checks the candidates that it finds.
pub(super) struct IdIndex {
    tables: Vec<HashTable<Slot>>,
    /// The slots that are yet to enter their tables, each with the index of its table.
    added: Vec<(usize, Slot)>,
    /// The slots that are yet to leave their tables. Until then, they are candidates that their user rejects.
    removed: Vec<(usize, Slot)>,
    hasher: RandomState,
}

/// Two jobs may have equal slots, which are then interchangeable.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Slot {
    /// Lets a table grow without looking at the jobs, which would miss the cache for each of them.
    hash: u32,
    /// The lower half of the job's number.
    low: u32,
}

impl IdIndex {
    /// Iterates over the lower halves of the numbers of the jobs that may have this key.
    pub(super) fn candidates(&self, key: Key) -> impl Iterator<Item = u32> {
        let (table, wanted) = self.locate(key, 0);
        let stored = self.tables[table].iter_hash(wanted.spread());
        let pending = self.added.iter().map(|(_, slot)| slot);
        stored
            .chain(pending)
            .filter(move |slot| slot.hash == wanted.hash)
            .map(|slot| slot.low)
    }

    /// Reads the places at which these keys will be looked up. The reads are in one loop, where their cache misses overlap.
    pub(super) fn prefetch(&self, keys: impl Iterator<Item = Key>) {
        let places: Vec<_> = keys.map(|key| self.locate(key, 0)).collect();
        for (table, slot) in places {
            black_box(self.tables[table].iter_hash(slot.spread()));
        }
    }

    pub(super) fn insert(&mut self, key: Key, number: u64) {
        self.added.push(self.locate(key, number));
        self.flush_if_due();
    }

    pub(super) fn remove(&mut self, key: Key, number: u64) {
        self.removed.push(self.locate(key, number));
        self.flush_if_due();
    }

    fn flush_if_due(&mut self) {
        if self.added.len() + self.removed.len() < MAX_PENDING {
            return;
        }

        // Additions come first, because a slot can be in both lists.
        for (table, slot) in self.added.drain(..) {
            self.tables[table].insert_unique(slot.spread(), slot, |slot| slot.spread());
        }

        for (index, slot) in self.removed.drain(..) {
            let table = &mut self.tables[index];
            if let Ok(entry) = table.find_entry(slot.spread(), |other| *other == slot) {
                entry.remove();
            }
            if table.len() < MAX_PENDING && table.capacity() > MAX_IDLE_CAPACITY {
                table.shrink_to_fit(|slot| slot.spread());
            }
        }
    }

    /// Returns the table and the slot of a job. The last table gets twice as many jobs as the first, so the tables
    /// double their sizes one after the other, and are never all half empty.
    fn locate(&self, key: Key, number: u64) -> (usize, Slot) {
        let hash = self.hasher.hash_one(key);

        // The root of a number in `TABLES²..(2 * TABLES)²` is in `TABLES..2 * TABLES`, and the chance of each root is
        // in proportion to its size.
        let square = TABLES * TABLES;
        let radicand = square + (hash >> 32) % (3 * square);
        let table = radicand.isqrt() - TABLES;

        (table as usize, Slot { hash: hash as u32, low: number as u32 })
    }
}

impl Default for IdIndex {
    fn default() -> Self {
        Self {
            tables: vec![HashTable::new(); TABLES as usize],
            added: Vec::new(),
            removed: Vec::new(),
            hasher: RandomState::default(),
        }
    }
}

impl Slot {
    /// Returns the hash for a table, which uses its lowest and its highest bits.
    fn spread(self) -> u64 {
        u64::from(self.hash) << 32 | u64::from(self.hash)
    }
}
