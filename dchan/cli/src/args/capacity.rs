//! The range of `--capacity`, and of the `--at-once` of `dchan work` and `dchan serve`.

use std::ops::RangeInclusive;

/// The capacities that a receiver can have, in messages.
pub(crate) const CAPACITY: RangeInclusive<u32> = 1..=100_000;
