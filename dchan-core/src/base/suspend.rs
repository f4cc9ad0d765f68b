//! A monotonic clock that goes on while the machine is suspended.
//!
//! tokio's clock stands still during a suspend on Linux and macOS. The *boot clock* of these systems does not, and
//! unlike the wall clock, it cannot be set.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::environment;

/// The longest sleep of a task that waits for a time of [`now`]. Timers stand still during a suspend, so the task has to
/// read the clock again to notice one.
pub const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The shortest suspend that a [`Detector`] reports. Less may be an error of the measurement.
const MIN_SUSPEND: Duration = Duration::from_millis(1);

/// Tells whether the machine was suspended after an instant of tokio's clock, such as one that a library has taken.
#[derive(Debug)]
pub struct Detector(Mutex<Noticed>);

/// The suspends that a [`Detector`] has noticed.
#[derive(Debug)]
struct Noticed {
    /// The time that they have taken together.
    total: Duration,
    /// When the last one was noticed. It has ended before that.
    last: Option<Instant>,
}

impl Default for Detector {
    /// Returns a detector for the suspends from now on.
    fn default() -> Self {
        Self(Mutex::new(Noticed { total: time_suspended(), last: None }))
    }
}

impl Detector {
    /// Returns whether the machine may have been suspended since `instant`. A suspend counts as having lasted until the
    /// first call after it.
    pub fn may_have_slept_since(&self, instant: Instant) -> bool {
        let total = time_suspended();

        let mut noticed = self.0.lock();
        if total >= noticed.total + MIN_SUSPEND {
            *noticed = Noticed { total, last: Some(Instant::now()) };
        }
        noticed.last.is_some_and(|last| instant <= last)
    }
}

/// Returns tokio's time, plus the time for which the machine was suspended since the first call in this process.
///
/// The result must not be given to a timer, or be compared with tokio's time.
pub fn now() -> Instant {
    Instant::now() + time_suspended()
}

/// Returns the microseconds since `started`, a time of tokio's clock. The count goes on during a suspend.
pub(crate) fn micros_since(started: Instant) -> u64 {
    now().saturating_duration_since(started).as_micros() as u64
}

/// Returns how far the boot clock has moved ahead of the standard library's clock since the first call.
#[expect(
    clippy::disallowed_methods,
    reason = "a test that pauses tokio's clock has suspended no machine"
)]
fn time_suspended() -> Duration {
    static FIRST_READING: OnceLock<(Duration, std::time::Instant)> = OnceLock::new();
    static MOST_MICROS: AtomicU64 = AtomicU64::new(0);

    if let Some(simulated) = environment::current() {
        return simulated.time_suspended();
    }

    // The clocks cannot be read at the same moment. In this order, a delay between two readings makes the result too
    // small, never too large, so the largest result so far is the best one.
    let before = std::time::Instant::now();
    let Some(since_boot) = since_boot() else {
        return Duration::ZERO;
    };
    let (first_since_boot, first_awake) = *FIRST_READING.get_or_init(|| (since_boot, before));
    let awake = first_awake.elapsed();

    let suspended = since_boot.saturating_sub(first_since_boot).saturating_sub(awake);
    let micros = suspended.as_micros() as u64;
    let earlier_micros = MOST_MICROS.fetch_max(micros, Relaxed);
    Duration::from_micros(micros.max(earlier_micros))
}

/// Returns the time on the boot clock. `None` where tokio's clock has to do.
pub(super) fn since_boot() -> Option<Duration> {
    // A simulation must not depend on the real time.
    if environment::current().is_some() {
        None
    } else {
        read_boot_clock()
    }
}

/// Reads the clock through libc, as the standard library does, so that a tool which shifts the clocks shifts both.
#[cfg(unix)]
fn read_boot_clock() -> Option<Duration> {
    use nix::time::ClockId;

    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = ClockId::CLOCK_BOOTTIME;
    // On macOS this clock counts a suspend, and the standard library uses another one.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = ClockId::CLOCK_MONOTONIC;

    clock.now().ok().map(Duration::from)
}

/// On Windows, the clock of the standard library counts a suspend.
#[cfg(not(unix))]
fn read_boot_clock() -> Option<Duration> {
    None
}
