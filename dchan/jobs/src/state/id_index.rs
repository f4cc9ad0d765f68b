//! Finds the number of a job by its queue and its id, with about 14 bytes for each job.

use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use hashbrown::HashTable;

use super::QueueNumber;

/// The index is split into so many tables, so that growing one of them does not stall the group.
const TABLES: u64 = 256;

/// The tables get so many changes at a time. In one loop, their cache misses overlap.
const MAX_PENDING: usize = 32;

/// A job's queue and its id.
pub(super) type Key = (QueueNumber, [u8; 16]);

/// Holds neither the keys nor the whole numbers, so its user checks the candidates that it finds.
pub(super) struct IdIndex {
    tables: Vec<HashTable<Slot>>,
    /// The slots that are yet to enter and to leave their tables.
    added: Vec<(usize, Slot)>,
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
        let (table, wanted) = self.place(key, 0);
        let near = self.tables[table].iter_hash(wanted.spread());
        let added = self.added.iter().map(|(_, slot)| slot);
        near.chain(added)
            .filter(move |slot| slot.hash == wanted.hash)
            .map(|slot| slot.low)
    }

    pub(super) fn insert(&mut self, key: Key, number: u64) {
        self.added.push(self.place(key, number));
        self.flush_if_due();
    }

    pub(super) fn remove(&mut self, key: Key, number: u64) {
        self.removed.push(self.place(key, number));
        self.flush_if_due();
    }

    fn flush_if_due(&mut self) {
        if self.added.len() + self.removed.len() < MAX_PENDING {
            return;
        }
        for (table, slot) in self.added.drain(..) {
            self.tables[table].insert_unique(slot.spread(), slot, |slot| slot.spread());
        }
        for (table, slot) in self.removed.drain(..) {
            let table = &mut self.tables[table];
            if let Ok(entry) = table.find_entry(slot.spread(), |other| *other == slot) {
                entry.remove();
            }
            if table.len() < MAX_PENDING && table.capacity() > 1024 {
                table.shrink_to_fit(|slot| slot.spread());
            }
        }
    }

    /// Returns the table and the slot of a job. The last table gets twice as many jobs as the first, so the tables
    /// double their sizes one after the other, and are never all half empty.
    fn place(&self, key: Key, number: u64) -> (usize, Slot) {
        let hash = self.hasher.hash_one(key);
        let square = TABLES * TABLES;
        let table = (square + (hash >> 32) % (3 * square)).isqrt() - TABLES;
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
