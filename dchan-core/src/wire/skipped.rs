//! A run-length encoded set of message numbers.

use std::{collections::VecDeque, ops::Range};

use serde::{Deserialize, Serialize};

/// The numbers of a lane's undecodable messages, as ascending runs.
///
/// A run is encoded as its distance from the end of the previous run (or from message 0) and its length. Neither value
/// takes more bytes than the number of messages that it counts. All runs together therefore take at most one byte per
/// message from the first skipped message to the last, plus ten bytes for the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
#[serde(into = "Vec<(u64, u64)>", try_from = "Vec<(u64, u64)>")]
pub(crate) struct Skipped(VecDeque<Range<u64>>);

impl Skipped {
    /// Adds a message. `seq` must be higher than all numbers in the set.
    pub(crate) fn push(&mut self, seq: u64) {
        match self.0.back_mut() {
            Some(run) if run.end == seq => run.end += 1,
            _ => self.0.push_back(seq..seq + 1),
        }
    }

    /// Removes all numbers below `seq`.
    pub(crate) fn forget_below(&mut self, seq: u64) {
        while self.0.front().is_some_and(|run| run.end <= seq) {
            self.0.pop_front();
        }

        // The first remaining run may begin below `seq`.
        if let Some(run) = self.0.front_mut() {
            run.start = run.start.max(seq);
        }
    }

    /// The size in memory, in bytes.
    pub(crate) fn held(&self) -> usize {
        self.0.len() * size_of::<Range<u64>>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The lowest number in the set.
    pub(crate) fn first(&self) -> Option<u64> {
        self.0.front().map(|run| run.start)
    }

    /// The highest number in the set.
    pub(crate) fn last(&self) -> Option<u64> {
        self.0.back().map(|run| run.end - 1)
    }

    /// Whether the message `seq` is in the set.
    pub(crate) fn contains(&self, seq: u64) -> bool {
        // Only the first run that ends behind `seq` can contain it.
        let index = self.0.partition_point(|run| run.end <= seq);
        self.0.get(index).is_some_and(|run| run.start <= seq)
    }
}

impl From<Skipped> for Vec<(u64, u64)> {
    fn from(Skipped(runs): Skipped) -> Self {
        let mut encoded = Vec::with_capacity(runs.len());
        let mut previous_end = 0;
        for run in runs {
            let gap = run.start - previous_end;
            encoded.push((gap, run.end - run.start));
            previous_end = run.end;
        }
        encoded
    }
}

impl TryFrom<Vec<(u64, u64)>> for Skipped {
    type Error = &'static str;

    fn try_from(encoded: Vec<(u64, u64)>) -> Result<Self, Self::Error> {
        const OVERFLOW: &str = "a run of messages beyond the last number";

        let mut runs = VecDeque::with_capacity(encoded.len());
        let mut previous_end = 0u64;
        for (gap, len) in encoded {
            // A correct node sends no empty run, and merges a run into the previous one if there is no gap between
            // them.
            let touches_previous = gap == 0 && !runs.is_empty();
            if len == 0 || touches_previous {
                return Err("a run of messages that is none");
            }

            let start = previous_end.checked_add(gap).ok_or(OVERFLOW)?;
            let end = start.checked_add(len).ok_or(OVERFLOW)?;
            runs.push_back(start..end);
            previous_end = end;
        }
        Ok(Self(runs))
    }
}

#[cfg(test)]
impl FromIterator<u64> for Skipped {
    fn from_iter<I: IntoIterator<Item = u64>>(seqs: I) -> Self {
        let mut skipped = Self::default();
        seqs.into_iter().for_each(|seq| skipped.push(seq));
        skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::encode;

    fn decoded(gaps: &[(u64, u64)]) -> Option<Skipped> {
        postcard::from_bytes(&encode(&gaps, Vec::new())).ok()
    }

    #[test]
    fn it_takes_a_byte_for_each_message_at_most() {
        let mut rng = fastrand::Rng::with_seed(1);
        for bad_of_ten in 1..=10 {
            for (first, step) in [(0, 1), (1 << 50, 1), (7, 2), (7, 3), (7, 200)] {
                let seqs = (first..first + 100_000).step_by(step);
                let skipped: Skipped = seqs.filter(|_| rng.u32(..10) < bad_of_ten).collect();
                let bytes = encode(&skipped, Vec::new());
                assert!(bytes.len() <= 100_000 + 20, "{} bytes", bytes.len());
                assert_eq!(postcard::from_bytes(&bytes), Ok(skipped));
            }
        }
        let all = encode(&(0..100_000).collect::<Skipped>(), Vec::new());
        assert!(all.len() < 10, "{} bytes", all.len());
    }

    #[test]
    fn runs_are_what_they_say() {
        let mut skipped = decoded(&[(3, 1), (2, 1 << 60)]).unwrap();
        let last = 5 + (1 << 60);
        assert_eq!((skipped.first(), skipped.last()), (Some(3), Some(last)));
        assert_eq!(
            [2, 3, 4, 5, 6, last, last + 1].map(|seq| skipped.contains(seq)),
            [false, true, false, false, true, true, false]
        );
        skipped.forget_below(last);
        assert_eq!(skipped, Skipped::from_iter([last]));
        skipped.forget_below(last + 1);
        assert_eq!((skipped.first(), skipped.last()), (None, None));
    }

    #[test]
    fn nonsense_is_refused() {
        assert_eq!(decoded(&[]), Some(Skipped::default()));
        for gaps in [&[(1, 0)][..], &[(0, 1), (0, 1)], &[(2, u64::MAX)], &[(u64::MAX, 1)]] {
            assert_eq!(decoded(gaps), None, "{gaps:?}");
        }
    }
}
