//! Measures the stalls of the observer's own process, during which it can neither ask nodes nor read their answers.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, timeout_at};

/// The period of the timer whose lateness is measured.
const TICK: Duration = Duration::from_millis(100);
/// A timer that is late by this time shows a stall. The wait for further reports is not much longer.
const MIN_STALL: Duration = Duration::from_millis(500);
/// For how long a stall counts, because the observer may have lost its connections in it.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Stalls {
    last: Option<Stall>,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    length: Duration,
    ended: Instant,
}

impl Stalls {
    /// Awaits `work`, and records the stalls that occur meanwhile.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let due = Instant::now() + TICK;
            let result = timeout_at(due, &mut work).await;

            let length = due.elapsed();
            if length >= MIN_STALL {
                self.last = Some(Stall { length, ended: Instant::now() });
            }
            if let Ok(output) = result {
                return output;
            }
        }
    }

    /// Returns the length of the last stall, unless the observer has had time to recover from it.
    pub(super) fn recent(&self) -> Option<Duration> {
        let stall = self.last.filter(|stall| stall.ended.elapsed() < RECOVERY_TIME)?;
        Some(stall.length)
    }
}
