use std::collections::BTreeMap;

/// An ordered set of job numbers, as a sparse bitmap. Consecutive numbers take less than a byte each.
#[derive(Default)]
pub(super) struct NumberSet {
    /// For each 64 numbers of which any is in the set, one bit for each.
    words: BTreeMap<u64, u64>,
    len: usize,
}

impl NumberSet {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, number: u64) {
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
            let bits = word.trailing_zeros()..64 - word.leading_zeros();
            let numbers = bits.map(move |bit| index * 64 + u64::from(bit));
            numbers.filter(move |number| *number >= first && word & bit(*number) != 0)
        })
    }
}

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
