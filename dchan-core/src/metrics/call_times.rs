//! A log-linear histogram of the time that a server takes to handle calls.
//!
//! Below 8 µs, each microsecond has its own bucket. From there on, each power of two is divided into four buckets of
//! equal width. The highest bit of a duration in microseconds and the two bits after it thus identify its bucket:
//!
//! | microseconds | 0 | … | 7 | 8–9 | 10–11 | 12–13 | 14–15 | 16–19 | … |
//! |---|---|---|---|---|---|---|---|---|---|
//! | bucket | 0 | … | 7 | 8 | 9 | 10 | 11 | 12 | … |

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

use super::Durations;

/// The number of buckets. The last one holds all durations from about two minutes on.
const BUCKETS: usize = 104;
/// The number of buckets at the start that each hold a single number of microseconds.
const EXACT_BUCKETS: u64 = 8;

/// Counts a server's calls by duration.
#[derive(Debug)]
pub(crate) struct CallTimes {
    /// The number of answered calls in each bucket.
    answered: [AtomicU64; BUCKETS],
    /// The number of calls that got no reply.
    failed: AtomicU64,
    /// The same calls as `answered`, in the coarser buckets with round bounds that Prometheus gets.
    durations: Mutex<Durations>,
    /// Whether the calls are streams, whose durations say little about the server.
    pub(crate) serves_streams: bool,
}

/// The counters for a server's calls since it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// A histogram of the answered calls by duration. [`limit`](Self::limit) returns the bound of each bucket.
    pub answered: Vec<u64>,
    /// The number of calls that got no reply, because the handler panicked or was too slow for its caller. A stream
    /// counts here if it has ended with an error of its server, and as answered if it is whole.
    pub failed: u64,
}

impl Default for CallTimes {
    fn default() -> Self {
        let answered = [const { AtomicU64::new(0) }; BUCKETS];
        Self {
            answered,
            failed: AtomicU64::new(0),
            durations: Mutex::default(),
            serves_streams: false,
        }
    }
}

impl CallTimes {
    pub(crate) fn new(serves_streams: bool) -> Self {
        Self { serves_streams, ..Self::default() }
    }

    pub(crate) fn add_answered(&self, took: Duration) {
        self.answered[bucket(took)].fetch_add(1, Relaxed);
        self.durations.lock().record(took);
    }

    pub(crate) fn add_failed(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    pub(crate) fn durations(&self) -> Durations {
        self.durations.lock().clone()
    }

    pub(crate) fn read(&self) -> CallCounts {
        let answered = self.answered.iter().map(|count| count.load(Relaxed)).collect();
        CallCounts { answered, failed: self.failed() }
    }
}

impl CallCounts {
    /// Returns the inclusive upper bound of a histogram bucket.
    pub fn limit(bucket: usize) -> Duration {
        let bucket = bucket as u64;
        if bucket < EXACT_BUCKETS {
            return Duration::from_micros(bucket);
        }

        // This inverts the function `bucket`. In units of the bucket's width, its power of two begins at 4.
        let width_log2 = bucket / 4 - 1;
        let quarter = bucket % 4;
        let next_bucket_start = (4 + quarter + 1) << width_log2;
        Duration::from_micros(next_bucket_start - 1)
    }
}

/// Returns the bucket for a duration.
fn bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    if micros < EXACT_BUCKETS {
        return micros as usize;
    }

    // The two bits after the highest one say in which quarter of its power of two the duration is.
    let power = micros.ilog2() as usize;
    let quarter = (micros >> (power - 2)) as usize % 4;

    // The buckets of 2³ begin at 8, directly after the exact ones.
    let first_of_power = (power - 1) * 4;
    (first_of_power + quarter).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_ends_where_the_next_one_begins() {
        for at in 0..BUCKETS - 1 {
            let limit = CallCounts::limit(at);
            assert_eq!(bucket(limit), at);
            assert_eq!(bucket(limit + Duration::from_micros(1)), at + 1, "{limit:?}");
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
        assert!(CallCounts::limit(BUCKETS - 2) > Duration::from_secs(60));
    }
}
