//! The time of day, which a test cluster can replace.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan_core::internal::environment;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::millis::Millis;

/// The clock by which a founder follows cron schedules.
#[derive(Clone, Debug)]
pub enum WallClock {
    /// The clock of this machine.
    System,
    /// The clock of a test cluster, which follows that of tokio: a reading, and when it was taken.
    Simulated(Arc<Mutex<(SystemTime, Instant)>>),
}

impl WallClock {
    /// Returns a simulated clock that shows `start` now.
    pub fn simulated(start: SystemTime) -> Self {
        Self::Simulated(Arc::new(Mutex::new((start, Instant::now()))))
    }

    /// Reads the clock.
    pub fn time(&self) -> SystemTime {
        match self {
            Self::System => environment::wall_clock(),
            Self::Simulated(reading) => {
                let (time, taken_at) = *reading.lock();
                time + taken_at.elapsed()
            }
        }
    }

    /// Returns the milliseconds since 1970.
    pub(crate) fn now(&self) -> Millis {
        self.time().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as Millis
    }

    /// Moves a simulated clock forward.
    pub fn skip(&self, time: Duration) {
        if let Self::Simulated(reading) = self {
            reading.lock().0 += time;
        }
    }
}
