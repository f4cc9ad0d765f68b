//! A sparse table of values for the unsettled messages of a lane.

use std::{collections::VecDeque, ops::Range};

/// Values for some of a lane's messages, sorted by message number. Adding the newest entry and removing the oldest take
/// constant time.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct ByNumber<T>(VecDeque<(u64, T)>);

impl<T> Default for ByNumber<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> ByNumber<T> {
    /// Adds the value of the message `number`, which must be the newest.
    #[inline]
    pub(crate) fn push(&mut self, number: u64, value: T) {
        self.0.push_back((number, value));
    }

    /// Returns the value of the message `number`.
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        let index = self.position(number)?;
        self.0.get(index).map(|(_, value)| value)
    }

    /// Removes the value of the message `number`.
    pub(crate) fn take(&mut self, number: u64) -> Option<T> {
        let index = self.position(number)?;
        self.0.remove(index).map(|(_, value)| value)
    }

    /// Returns the entries of the messages from `number` on.
    pub(crate) fn iter_from(&self, number: u64) -> impl Iterator<Item = &(u64, T)> {
        self.0.range(self.count_below(number)..)
    }

    /// Removes the entries of these messages, even if the result is not used.
    pub(crate) fn drain(&mut self, numbers: Range<u64>) -> impl Iterator<Item = (u64, T)> {
        let start = self.count_below(numbers.start);
        let end = self.count_below(numbers.end);
        self.0.drain(start..end)
    }

    /// Drops the entries of these messages.
    #[inline]
    pub(crate) fn forget(&mut self, numbers: Range<u64>) {
        // Most lanes have no entries, and this runs for each acknowledgement.
        if !self.0.is_empty() {
            drop(self.drain(numbers));
        }
    }

    /// The index of the entry of the message `number`.
    fn position(&self, number: u64) -> Option<usize> {
        self.0.binary_search_by_key(&number, |(number, _)| *number).ok()
    }

    /// How many entries belong to messages below `number`.
    fn count_below(&self, number: u64) -> usize {
        self.0.partition_point(|(other, _)| *other < number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_known_until_they_are_removed() {
        let mut table = ByNumber::default();
        [(3, 'a'), (5, 'b'), (6, 'c'), (9, 'd')]
            .into_iter()
            .for_each(|(at, it)| table.push(at, it));
        assert_eq!([3, 4, 5].map(|number| table.get(number)), [Some(&'a'), None, Some(&'b')]);
        assert_eq!(table.drain(4..6).collect::<Vec<_>>(), [(5, 'b')]);
        assert_eq!([table.take(6), table.take(6)], [Some('c'), None]);
        table.forget(0..9);
        assert_eq!(table.iter_from(0).collect::<Vec<_>>(), [&(9, 'd')]);
    }
}
