//! Message keys, hashed with SipHash-2-4 into a fixed number of hash slots. Messages with equal keys go to the same
//! receiver, in order (rule `lane-keys`).

use std::{
    convert::Infallible,
    hash::Hasher,
    num::NonZeroU64,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use siphasher::sip::SipHasher24;

use crate::{
    codec::{self, EncodeError},
    lane::put,
};

/// The hash of a message's key. It is never 0, so that an `Option<Key>` takes no more space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(NonZeroU64);

impl Key {
    /// The number of hash slots. All keys of a slot go to the same receiver.
    pub(crate) const SLOTS: usize = 4096;

    /// Hashes the encoding of a key.
    pub(crate) fn of<K: Serialize>(key: &K) -> Result<Self, EncodeError> {
        let hash = codec::encode(key, KeyHasher::new())?;
        Ok(Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN)))
    }

    /// The hash slot of the key.
    pub(crate) fn slot(self) -> usize {
        // The remainder is below `SLOTS`, so it fits into a `usize`.
        (self.0.get() % Self::SLOTS as u64) as usize
    }
}

/// Hashes the encoder's output. It buffers the input, so that a short key is hashed in one step.
struct KeyHasher {
    /// The hash state of the input that overflowed the buffer.
    hashed: Option<SipHasher24>,
    buffer: [u8; 32],
    /// How many bytes of `buffer` are filled.
    len: usize,
}

impl KeyHasher {
    fn new() -> Self {
        Self { hashed: None, buffer: [0; 32], len: 0 }
    }

    /// Hashes what is in the buffer, and then `more`.
    #[cold]
    fn flush(&mut self, more: &[u8]) {
        let hashed = self.hashed.get_or_insert_with(SipHasher24::new);
        hashed.write(&self.buffer[..self.len]);
        hashed.write(more);
        self.len = 0;
    }
}

impl Flavor for KeyHasher {
    type Output = u64;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.try_extend(&[byte])
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match self.buffer.get_mut(self.len..self.len + bytes.len()) {
            Some(space) => {
                put(space, bytes);
                self.len += bytes.len();
            }
            None => self.flush(bytes),
        }
        Ok(())
    }

    #[inline]
    fn finalize(mut self) -> Result<u64, Infallible> {
        if self.hashed.is_some() {
            self.flush(&[]);
        }

        match self.hashed {
            Some(hashed) => Ok(hashed.finish()),
            None => Ok(SipHasher24::new().hash(&self.buffer[..self.len])),
        }
    }
}

/// The keys whose running job has been settled, so that the next job with the same key may start.
#[derive(Debug, Default)]
pub(crate) struct SettledKeys {
    /// Tells without taking the lock whether there are keys.
    has_keys: AtomicBool,
    keys: Mutex<Vec<Key>>,
}

impl SettledKeys {
    /// Adds the key of a job that is settled. The caller may hold locks.
    pub(super) fn push(&self, key: Key) {
        self.keys.lock().push(key);
        self.has_keys.store(true, Ordering::Release);
    }

    /// Whether there may be keys to [take](Self::take).
    pub(crate) fn exist(&self) -> bool {
        self.has_keys.load(Ordering::Acquire)
    }

    /// Removes and returns all keys.
    pub(crate) fn take(&self) -> Vec<Key> {
        // The flag is cleared first, so that a key which is pushed meanwhile is either returned or leaves the flag set.
        self.has_keys.store(false, Ordering::Release);
        std::mem::take(&mut *self.keys.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_key_is_the_same_in_every_process_and_version() {
        // Nodes of all versions must choose the same receiver.
        let hashes = [Key::of(&7u64), Key::of(&"seven"), Key::of(&(1u8, "a".repeat(100)))];
        let hashes = hashes.map(|key| key.unwrap().0.get());
        assert_eq!(hashes, HASHES);
        assert_eq!(Key::of(&7u64), Key::of(&7u32));
    }

    const HASHES: [u64; 3] =
        [14_064_331_134_786_511_772, 5_246_596_770_454_668_870, 7_292_023_949_110_522_514];
}
