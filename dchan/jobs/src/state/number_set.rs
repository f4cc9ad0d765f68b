//! A compact set of job numbers, for the indexes that list most jobs.

use std::collections::BTreeMap;

/// An ordered set of job numbers, as a sparse bitmap. Consecutive numbers take less than a byte each.
#[derive(Default)]
pub(super) struct NumberSet {
    /// Each word has one bit for each of 64 numbers, and is stored under `number / 64`. No word is zero.
    words: BTreeMap<u64, u64>,
    len: usize,
}

impl NumberSet {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, number: u64) {
        // The numbers of new jobs ascend, so the last word is tried before a search.
        let word = match self.words.last_entry() {
            Some(last) if *last.key() == number / 64 => last.into_mut(),
            _ => self.words.entry(number / 64).or_default(),
        };

        self.len += usize::from(*word & bit(number) == 0);
        *word |= bit(number);
    }

    pub(super) fn remove(&mut self, number: u64) {
        let Some(word) = self.words.get_mut(&(number / 64)) else {
            return;
        };

        self.len -= usize::from(*word & bit(number) != 0);
        *word &= !bit(number);
        if *word == 0 {
            self.words.remove(&(number / 64));
        }
    }

    /// Iterates over the numbers from `first` on, in ascending order.
    pub(super) fn iter_from(&self, first: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.words.range(first / 64..).flat_map(move |(index, word)| {
            // Only the positions from the lowest to the highest set bit are tested.
            let positions = word.trailing_zeros()..64 - word.leading_zeros();
            let numbers = positions.map(move |position| index * 64 + u64::from(position));
            numbers.filter(move |number| *number >= first && word & bit(*number) != 0)
        })
    }
}

/// Returns the bit of a number within its word.
fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_behaves_like_a_btree_set() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut set = NumberSet::default();
        let mut model = BTreeSet::new();
        for step in 0..4000 {
            let number = u64::MAX - rng.u64(..200);
            if rng.u32(..4000) > step {
                set.insert(number);
                model.insert(number);
            } else {
                set.remove(number);
                model.remove(&number);
            }
            assert_eq!(set.len(), model.len());
            assert!(set.iter_from(number).eq(model.range(number..).copied()));
        }
    }
}
