//! A compact, copy-on-write map for keys that are sequence numbers.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

const CHUNK_LEN: usize = 256;

/// The memory that a chunk takes besides its entries, in bytes.
const CHUNK_OVERHEAD: usize = 160;

/// A map from mostly consecutive numbers to values.
///
/// It costs little more memory than its values. A clone shares all chunks of 256 numbers until one side changes them,
/// so a checkpoint can take a copy of millions of values while it holds a lock.
#[derive(Debug)]
pub struct SeqMap<T> {
    chunks: BTreeMap<u64, Arc<Chunk<T>>>,
    len: usize,
}

/// The entries whose keys differ only in their lowest byte, in ascending order.
#[derive(Clone, Debug)]
struct Chunk<T> {
    keys: VecDeque<u8>,
    values: VecDeque<T>,
}

impl<T: Clone> SeqMap<T> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound for the bytes that the map takes besides its entries. That is little unless its keys have
    /// gaps.
    pub fn overhead(&self) -> usize {
        let gaps = self.chunks.len() * CHUNK_LEN - self.len;
        // A chunk shrinks once three quarters of it are unused.
        let unused = gaps.min(3 * self.len);
        self.chunks.len() * CHUNK_OVERHEAD + unused * (1 + size_of::<T>())
    }

    /// Returns the bytes of the chunks that this map does not share with `other`, which dropping it would free. `owned`
    /// returns what a value in such a chunk keeps alive besides itself.
    pub fn memory_apart_from(&self, other: &Self, owned: impl Fn(u64, &T) -> u64) -> u64 {
        let mut bytes = 0;
        for (high, chunk) in &self.chunks {
            if other.chunks.get(high).is_some_and(|theirs| Arc::ptr_eq(chunk, theirs)) {
                continue;
            }
            bytes += (CHUNK_OVERHEAD + chunk.values.capacity() * (1 + size_of::<T>())) as u64;
            for (low, value) in chunk.keys.iter().zip(&chunk.values) {
                bytes += owned(high << 8 | u64::from(*low), value);
            }
        }
        bytes
    }

    /// Returns the value of a key.
    pub fn get(&self, key: u64) -> Option<&T> {
        let chunk = self.chunks.get(&(key >> 8))?;
        Some(&chunk.values[chunk.find(key).ok()?])
    }

    /// Returns the value of a key for changing it.
    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        let chunk = self.chunks.get_mut(&(key >> 8))?;
        let at = chunk.find(key).ok()?;
        Some(&mut Arc::make_mut(chunk).values[at])
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: u64, value: T) -> Option<T> {
        // After a full chunk, the next one probably fills up too.
        let is_dense = self
            .chunks
            .last_key_value()
            .is_some_and(|(high, last)| high + 1 == key >> 8 && last.keys.len() == CHUNK_LEN);
        let empty = || Arc::new(Chunk::with_capacity(if is_dense { CHUNK_LEN } else { 0 }));
        let chunk = Arc::make_mut(match self.chunks.last_entry() {
            Some(last) if *last.key() == key >> 8 => last.into_mut(),
            _ => self.chunks.entry(key >> 8).or_insert_with(empty),
        });
        match chunk.find(key) {
            Ok(at) => return Some(std::mem::replace(&mut chunk.values[at], value)),
            Err(at) => {
                chunk.keys.insert(at, key as u8);
                chunk.values.insert(at, value);
            }
        }
        self.len += 1;
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: u64) -> Option<T> {
        let shared = self.chunks.get_mut(&(key >> 8))?;
        let at = shared.find(key).ok()?;
        let chunk = Arc::make_mut(shared);
        chunk.keys.remove(at);
        let value = chunk.values.remove(at);
        if chunk.keys.is_empty() {
            self.chunks.remove(&(key >> 8));
        } else if chunk.keys.len() * 4 <= chunk.keys.capacity() {
            chunk.keys.shrink_to_fit();
            chunk.values.shrink_to_fit();
        }
        self.len -= 1;
        value
    }

    /// Removes the chunks whose keys are all below `key`, and copies none. A clone that is read in order calls this, so
    /// that it does not keep what the original has changed since.
    pub fn drop_chunks_before(&mut self, key: u64) {
        while let Some(first) = self.chunks.first_entry()
            && *first.key() < key >> 8
        {
            self.len -= first.remove().keys.len();
        }
    }

    /// Iterates over all entries, in ascending order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.iter_from(0)
    }

    /// Iterates over the entries whose key is at least `first`, in ascending order.
    pub fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, &T)> {
        let entries = self.chunks.range(first >> 8..).flat_map(|(high, chunk)| {
            chunk.keys.iter().map(move |low| high << 8 | u64::from(*low)).zip(&chunk.values)
        });
        entries.skip_while(move |(key, _)| *key < first)
    }
}

impl<T> Chunk<T> {
    fn with_capacity(capacity: usize) -> Self {
        Self { keys: VecDeque::with_capacity(capacity), values: VecDeque::with_capacity(capacity) }
    }

    /// Returns the position of a key, or else the one at which it belongs.
    fn find(&self, key: u64) -> Result<usize, usize> {
        let low = key as u8;
        // Keys mostly come at the back and leave at the front, which leaves no gaps.
        let guess = usize::from(low.wrapping_sub(self.keys.front().copied().unwrap_or(0)));
        if self.keys.get(guess) == Some(&low) {
            Ok(guess)
        } else if self.keys.back() < Some(&low) {
            Err(self.keys.len())
        } else {
            self.keys.binary_search(&low)
        }
    }
}

impl<T> Clone for SeqMap<T> {
    fn clone(&self) -> Self {
        Self { chunks: self.chunks.clone(), len: self.len }
    }
}

impl<T> Default for SeqMap<T> {
    fn default() -> Self {
        Self { chunks: BTreeMap::new(), len: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_takes_memory_only_for_the_changed_chunks_that_it_still_has() {
        let mut map = SeqMap::default();
        for key in 0..1024 {
            map.insert(key, 0_u8);
        }
        let mut clone = map.clone();
        assert_eq!(clone.memory_apart_from(&map, |_, _| 1), 0);

        map.remove(0);
        map.remove(600);
        let chunk = (CHUNK_OVERHEAD + 3 * CHUNK_LEN) as u64;
        assert_eq!(clone.memory_apart_from(&map, |_, _| 1), 2 * chunk);

        clone.drop_chunks_before(600);
        assert_eq!(clone.memory_apart_from(&map, |_, _| 1), chunk);
        assert_eq!(clone.len(), 512);
        assert_eq!(clone.iter().next(), Some((512, &0)));
    }

    #[test]
    fn it_behaves_like_a_btree_map_and_clones_do_not_change() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut map, mut model, mut clones) = (SeqMap::default(), BTreeMap::new(), Vec::new());
        for key in 0..1000 {
            assert_eq!(map.insert(key, 0), model.insert(key, 0));
        }
        for step in 0..20_000 {
            let key = rng.u64(..1500);
            match rng.u8(..3) {
                0 => assert_eq!(map.insert(key, step), model.insert(key, step)),
                1 => assert_eq!(map.remove(key), model.remove(&key)),
                _ => {
                    map.get_mut(key).into_iter().chain(model.get_mut(&key)).for_each(|n| *n += 1);
                    assert_eq!(map.get(key), model.get(&key));
                }
            }
            if step % 2000 == 0 {
                clones.push((map.clone(), model.clone(), key));
            }
        }
        for (map, model, first) in clones {
            assert_eq!(map.len(), model.len());
            assert!(
                map.iter_from(first).eq(model.range(first..).map(|(key, value)| (*key, value)))
            );
        }
    }
}
