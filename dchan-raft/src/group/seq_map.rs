//! A compact, copy-on-write map for keys that are sequence numbers.
//!
//! A key has two parts. Its *high* part selects a chunk, and its *low* part, one byte, is looked up in that chunk.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The number of bits in the low part of a key.
const LOW_BITS: u32 = u8::BITS;

/// The most entries in a chunk.
const CHUNK_LEN: usize = 1 << LOW_BITS;

/// The memory that a chunk takes besides its entries, in bytes.
const CHUNK_OVERHEAD: usize = 160;

/// A map from mostly consecutive numbers to values.
///
/// It costs little more memory than its values. A clone shares all chunks of 256 numbers until one side changes them,
/// so a checkpoint can take a copy of millions of values while it holds a lock.
#[derive(Debug)]
pub struct SeqMap<T> {
    /// The chunks by the high part of their keys. None of them is empty.
    chunks: BTreeMap<u64, Arc<Chunk<T>>>,
    len: usize,
}

/// The entries whose keys differ only in their lowest byte, in ascending order.
#[derive(Clone, Debug)]
struct Chunk<T> {
    /// The low parts of the keys. The value of each is at the same position in `values`.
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
        let high = key >> LOW_BITS;

        // A search compares the keys of each level from the lowest on, so it is slowest for the newest entries.
        let chunk = match self.chunks.last_key_value()? {
            (last_high, last) if *last_high == high => last,
            _ => self.chunks.get(&high)?,
        };
        let position = chunk.find(key).ok()?;
        Some(&chunk.values[position])
    }

    /// Returns the value of a key for changing it.
    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        let chunk = self.chunks.get_mut(&(key >> LOW_BITS))?;
        let position = chunk.find(key).ok()?;
        Some(&mut Arc::make_mut(chunk).values[position])
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: u64, value: T) -> Option<T> {
        let high = key >> LOW_BITS;

        // Most keys belong to the last chunk, which is found without a search.
        let shared = match self.chunks.last_entry() {
            Some(last) if *last.key() == high => last.into_mut(),
            last => {
                // After a full chunk, the next one probably fills up too.
                let follows_full_chunk = last.is_some_and(|last| {
                    last.key() + 1 == high && last.get().keys.len() == CHUNK_LEN
                });
                let capacity = if follows_full_chunk { CHUNK_LEN } else { 0 };
                self.chunks
                    .entry(high)
                    .or_insert_with(|| Arc::new(Chunk::with_capacity(capacity)))
            }
        };
        let chunk = Arc::make_mut(shared);

        match chunk.find(key) {
            Ok(position) => Some(std::mem::replace(&mut chunk.values[position], value)),
            Err(position) => {
                chunk.insert(position, key, value);
                self.len += 1;
                None
            }
        }
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: u64) -> Option<T> {
        let high = key >> LOW_BITS;
        let shared = self.chunks.get_mut(&high)?;
        let position = shared.find(key).ok()?;

        // A chunk that a clone shares is copied here, which a missing key must not cause.
        let chunk = Arc::make_mut(shared);
        let value = chunk.remove(position);

        if chunk.keys.is_empty() {
            self.chunks.remove(&high);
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
        let entries = self.chunks.range(first >> LOW_BITS..).flat_map(|(high, chunk)| {
            let keys = chunk.keys.iter().map(move |low| high << LOW_BITS | u64::from(*low));
            keys.zip(&chunk.values)
        });

        // The first chunk can begin with lower keys.
        entries.skip_while(move |(key, _)| *key < first)
    }
}

impl<T> Chunk<T> {
    fn with_capacity(capacity: usize) -> Self {
        Self { keys: VecDeque::with_capacity(capacity), values: VecDeque::with_capacity(capacity) }
    }

    fn insert(&mut self, position: usize, key: u64, value: T) {
        // `VecDeque::insert` is much slower, even if it has nothing to move.
        if position == self.keys.len() {
            self.keys.push_back(key as u8);
            self.values.push_back(value);
        } else {
            self.keys.insert(position, key as u8);
            self.values.insert(position, value);
        }
    }

    fn remove(&mut self, position: usize) -> Option<T> {
        // `VecDeque::remove` is much slower, even if it has nothing to move.
        if position == 0 {
            self.keys.pop_front();
            self.values.pop_front()
        } else {
            self.keys.remove(position);
            self.values.remove(position)
        }
    }

    /// Returns the position of a key, or else the one at which it belongs.
    fn find(&self, key: u64) -> Result<usize, usize> {
        let low = key as u8;

        // Keys mostly come at the back and leave at the front, which leaves no gaps. The position of a key is then its
        // distance from the first key.
        let first = self.keys.front().copied().unwrap_or(0);
        let guess = usize::from(low.wrapping_sub(first));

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
