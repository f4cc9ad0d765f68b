//! A log-linear histogram of the time that a server takes to handle calls.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

use super::Durations;

/// The number of buckets. The last one holds all durations above a minute.
const BUCKETS: usize = 104;

/// Counts a server's calls by duration.
#[derive(Debug)]
pub(crate) struct CallTimes {
    /// The buckets, in microseconds. Each power of two is divided into four buckets.
    answered: [AtomicU64; BUCKETS],
    failed: AtomicU64,
    /// The same calls as `answered`, in the fewer and round buckets that are exported.
    durations: Mutex<Durations>,
}

/// The counters for a server's calls since it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// A histogram of the answered calls by duration. [`limit`](Self::limit) returns the bound of each bucket.
    pub answered: Vec<u64>,
    /// The number of calls that got no reply, because the handler panicked or was too slow for its caller.
    pub failed: u64,
}

impl Default for CallTimes {
    fn default() -> Self {
        let answered = [const { AtomicU64::new(0) }; BUCKETS];
        Self { answered, failed: AtomicU64::new(0), durations: Mutex::default() }
    }
}

impl CallTimes {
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
        let micros = match bucket as u64 {
            bucket @ 0..8 => bucket,
            bucket => ((4 + bucket % 4 + 1) << (bucket / 4 - 1)) - 1,
        };
        Duration::from_micros(micros)
    }
}

/// Returns the bucket for a duration. Below 8 µs, each microsecond has its own bucket.
fn bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    if micros < 8 {
        return micros as usize;
    }
    let power = micros.ilog2() as usize;
    let quarter = (micros >> (power - 2)) as usize % 4;
    ((power - 1) * 4 + quarter).min(BUCKETS - 1)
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
