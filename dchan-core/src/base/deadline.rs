//! Deadlines that pass while the machine is suspended.

use std::time::Duration;

use tokio::time::Instant;

use super::suspend::since_boot;

/// A point in time by two clocks. tokio's clock stands still during a suspend on Linux and macOS, while other machines
/// go on counting, so it cannot tell alone whether a lease has expired.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    instant: Instant,
    /// The time by a clock that counts a suspend, if there is one.
    since_boot: Option<Duration>,
}

impl Deadline {
    /// Returns the deadline that is `time` from now.
    pub fn after(time: Duration) -> Self {
        Self { instant: Instant::now() + time, since_boot: since_boot().map(|now| now + time) }
    }

    /// Returns the deadline for timers. They are late by the length of a suspend.
    pub fn instant(&self) -> Instant {
        self.instant
    }

    /// Returns whether the deadline has passed by either clock.
    pub fn has_passed(&self) -> bool {
        let has_passed_by_boot_clock = match (self.since_boot, since_boot()) {
            (Some(due), Some(now)) => now >= due,
            _ => false,
        };
        Instant::now() >= self.instant || has_passed_by_boot_clock
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    /// A paused clock stands still as tokio's does during a suspend.
    #[tokio::test(start_paused = true)]
    async fn a_deadline_passes_by_either_clock() {
        let soon = Deadline::after(Duration::from_millis(20));
        let late = Deadline::after(Duration::from_secs(3600));
        std::thread::sleep(Duration::from_millis(20));
        assert!(Instant::now() < soon.instant() && soon.has_passed());

        assert!(!late.has_passed());
        tokio::time::sleep_until(late.instant()).await;
        assert!(late.has_passed());
    }
}
