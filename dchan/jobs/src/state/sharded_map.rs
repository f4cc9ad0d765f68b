//! A hash map that is split into small tables (shards).
//!
//! One large table needs fresh memory from the system, and half as much again while it doubles. Small ones fit into the
//! memory that removed jobs have freed, so discarding a backlog needs little more memory than keeping it.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::RandomState;
use hashbrown::{HashTable, hash_table::Entry};

const SHARDS: usize = 256;

/// Each queue can have a map of its own, so a small map has only one shard. It is split and merged at these lengths.
const SPLIT_AT: usize = 2048;
const MERGE_AT: usize = 512;

/// A shard with a larger capacity is shrunk when it has lost most of its entries.
const MAX_IDLE_CAPACITY: usize = 16;

pub(super) struct ShardedMap<K, V> {
    shards: Vec<HashTable<(K, V)>>,
    len: usize,
    hasher: RandomState,
}

impl<K: Eq + Hash, V> ShardedMap<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let hash = self.hasher.hash_one(key);
        let (_, value) = self.shards[self.shard_of(hash)].find(hash, |(other, _)| other == key)?;
        Some(value)
    }

    /// Sets the value of a key, and returns the one that it had.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.hasher.hash_one(&key);
        let index = self.shard_of(hash);
        let shard = &mut self.shards[index];
        match shard.entry(
            hash,
            |(other, _)| *other == key,
            |(other, _)| self.hasher.hash_one(other),
        ) {
            Entry::Occupied(entry) => {
                let (_, stored) = entry.into_mut();
                Some(std::mem::replace(stored, value))
            }
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                self.len += 1;
                if self.len == SPLIT_AT {
                    self.reshard(SHARDS);
                }
                None
            }
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let index = self.shard_of(hash);
        let shard = &mut self.shards[index];
        let entry = shard.find_entry(hash, |(other, _)| other == key).ok()?;
        let ((_, value), _) = entry.remove();

        if shard.capacity() > MAX_IDLE_CAPACITY && shard.len() < shard.capacity() / 8 {
            shard.shrink_to_fit(|(other, _)| self.hasher.hash_one(other));
        }

        self.len -= 1;
        if self.len == MERGE_AT {
            self.reshard(1);
        }
        Some(value)
    }

    /// Spreads the entries over so many shards, which must be a power of two.
    fn reshard(&mut self, count: usize) {
        if self.shards.len() == count {
            return;
        }

        let old_shards = std::mem::take(&mut self.shards);
        self.shards.resize_with(count, HashTable::new);
        for (key, value) in old_shards.into_iter().flatten() {
            let hash = self.hasher.hash_one(&key);
            let index = self.shard_of(hash);
            self.shards[index]
                .insert_unique(hash, (key, value), |(other, _)| self.hasher.hash_one(other));
        }
    }

    /// A table uses the lowest and the highest bits of a hash, so the shard depends on others.
    fn shard_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.shards.len() - 1)
    }
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        Self { shards: vec![HashTable::new()], len: 0, hasher: RandomState::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_survive_a_split_and_a_merge() {
        let mut map = ShardedMap::default();
        for key in 0..2 * SPLIT_AT {
            assert_eq!(map.insert(key, 0), None);
            assert_eq!(map.insert(key, key), Some(0));
        }
        assert_eq!(map.shards.len(), SHARDS);

        for key in 0..2 * SPLIT_AT {
            assert_eq!(map.get(&key), Some(&key));
            assert_eq!(map.remove(&key), Some(key));
            assert_eq!(map.get(&key), None);
        }
        assert_eq!(map.shards.len(), 1);
    }
}
