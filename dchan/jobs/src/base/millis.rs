//! The unit of time in the log and in requests.

use std::time::Duration;

/// A duration or a time on the clock of the Raft group, in milliseconds.
pub type Millis = u64;

/// Converts a duration, and rounds it up.
pub fn millis(time: Duration) -> Millis {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
