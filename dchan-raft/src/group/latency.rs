//! Measures how long one kind of operation takes, including the operations that have not ended.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::Durations;
use parking_lot::Mutex;
use tokio::time::Instant;

/// An operation that takes this long is slow. A healthy disk needs a few milliseconds.
const SLOW: Duration = Duration::from_millis(200);
/// Slowness counts once consecutive slow operations have taken this long together. A single operation that has been
/// pending for this long *hangs*.
const LASTING: Duration = Duration::from_secs(4);
/// After this time without an operation, earlier slowness does not count.
const STALE: Duration = Duration::from_secs(30);

/// The measurements of one kind of operation. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Latency(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// When each pending operation has begun, by its number.
    pending: BTreeMap<u64, Instant>,
    /// The number of the operation that has begun last.
    last_number: u64,
    /// The times of the last operations, the latest first.
    recent: [Duration; 4],
    last_end: Option<Instant>,
    /// The number of operations since the last one that was not slow, and their time together.
    slow_count: u32,
    slow_time: Duration,
    /// The times of all operations that have ended.
    histogram: Durations,
}

/// An operation. It ends when this is dropped.
pub(crate) struct Measurement {
    latency: Latency,
    number: u64,
}

impl Latency {
    /// Begins to measure an operation.
    pub(crate) fn begin(&self) -> Measurement {
        let mut state = self.0.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.pending.insert(number, Instant::now());
        Measurement { latency: self.clone(), number }
    }

    /// Returns for how long an operation has been pending, if it hangs.
    pub(crate) fn hanging(&self) -> Option<Duration> {
        let longest = self.0.lock().longest_pending();
        if longest >= LASTING { Some(longest) } else { None }
    }

    /// Returns how long an operation takes, if all have been slow for some seconds.
    pub(crate) fn slow(&self) -> Option<Duration> {
        if let Some(time) = self.hanging() {
            return Some(time);
        }

        let state = self.0.lock();
        if state.slow_time < LASTING || state.is_stale() {
            return None;
        }
        Some(state.slow_time / state.slow_count)
    }

    /// Returns the longest time of the last few and the pending operations, or `None` if none has ended yet.
    pub(crate) fn worst(&self) -> Option<Duration> {
        let state = self.0.lock();
        state.last_end?;
        state.recent.into_iter().chain([state.longest_pending()]).max()
    }

    /// Returns whether an operation is pending, or has ended within this time.
    pub(crate) fn is_active(&self, within: Duration) -> bool {
        let state = self.0.lock();
        !state.pending.is_empty() || state.last_end.is_some_and(|end| end.elapsed() < within)
    }

    pub(crate) fn histogram(&self) -> Durations {
        self.0.lock().histogram.clone()
    }
}

impl State {
    fn longest_pending(&self) -> Duration {
        // The operation with the lowest number has begun first.
        self.pending.values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn is_stale(&self) -> bool {
        self.last_end.is_none_or(|end| end.elapsed() >= STALE)
    }

    fn record(&mut self, time: Duration) {
        self.histogram.record(time);
        self.recent.rotate_right(1);
        self.recent[0] = time;
        self.last_end = Some(Instant::now());

        if time >= SLOW {
            self.slow_count = self.slow_count.saturating_add(1);
            self.slow_time += time;
        } else {
            self.slow_count = 0;
            self.slow_time = Duration::ZERO;
        }
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let mut state = self.latency.0.lock();
        if let Some(began) = state.pending.remove(&self.number) {
            state.record(began.elapsed());
        }
    }
}
