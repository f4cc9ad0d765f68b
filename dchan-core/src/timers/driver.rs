//! The timer driver for Linux: multiplexes all sleeps onto one `timerfd`.

use std::{
    collections::BTreeMap,
    io,
    os::fd::OwnedFd,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

const NANOS_PER_MILLI: u128 = 1_000_000;

/// A handle to the task that wakes sleepers. The task ends when the last sleep is over.
#[derive(Debug)]
pub(super) struct TimerDriver {
    state: Arc<DriverState>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct DriverState {
    timer: AsyncFd<OwnedFd>,
    /// Deadlines are rounded up to full milliseconds since this time.
    began: Instant,
    sleepers: Mutex<Sleepers>,
}

#[derive(Debug, Default)]
struct Sleepers {
    /// The wakers of the pending sleeps, earliest first.
    wakers: BTreeMap<Key, Waker>,
    /// The serial number of the last key.
    last_serial: u64,
    /// When the system's timer expires, if it is set.
    armed_for: Option<Instant>,
}

/// The deadline of a sleep, and a serial number that distinguishes equal deadlines.
type Key = (Instant, u64);

/// One pending sleep.
#[derive(Debug)]
pub(super) struct SleepEntry {
    driver: Arc<TimerDriver>,
    deadline: Instant,
    /// The key among the driver's sleepers, from the first poll on.
    key: Option<Key>,
}

impl TimerDriver {
    /// Creates the timer of the system, and spawns the task that wakes sleepers. Called when a sleep begins while no
    /// other sleep is pending.
    ///
    /// # Errors
    ///
    /// The system has no free file descriptor, or the runtime has no I/O.
    #[allow(
        deprecated,
        reason = "the newer way is unsafe, for types that let go of their descriptor: this one does not"
    )]
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;

        let state =
            Arc::new(DriverState { timer, began: Instant::now(), sleepers: Mutex::default() });
        // This task needs no `environment::task`: a simulation in virtual time has a current-thread runtime, and
        // therefore no driver.
        let task = AbortOnDropHandle::new(tokio::spawn(state.clone().run()));
        Ok(Arc::new(Self { state, _task: task }))
    }

    /// When the timer of the system expires. `None` if it is not set.
    #[cfg(test)]
    pub(super) fn set_for(&self) -> Option<Instant> {
        self.state.sleepers.lock().armed_for
    }
}

impl DriverState {
    /// Wakes sleepers whose deadline has passed, until the [`TimerDriver`] is dropped or the runtime ends.
    async fn run(self: Arc<Self>) {
        // The wait fails only when the runtime ends, and all sleepers with it.
        while let Ok(mut readable) = self.timer.readable().await {
            // The readiness is cleared before the timer is set again, so that its next expiry is not lost.
            readable.clear_ready();
            self.wake_due();
        }
    }

    /// Wakes the sleepers whose deadline has passed, and sets the timer for the next one. Called when the timer has
    /// expired.
    fn wake_due(&self) {
        self.change(|sleepers| {
            // The timer has expired, so it must be set again even if it was early and the first deadline is the same.
            sleepers.armed_for = None;
            sleepers.take_due(Instant::now())
        });
    }

    /// Applies `change`, sets the timer for the next deadline, and wakes the sleepers that `change` returns. If the
    /// timer cannot be set, all are woken, and use tokio's timers.
    fn change(&self, change: impl FnOnce(&mut Sleepers) -> BTreeMap<Key, Waker>) {
        let mut sleepers = self.sleepers.lock();
        let mut woken = change(&mut sleepers);
        if sleepers.arm(&self.timer).is_err() {
            woken.append(&mut sleepers.wakers);
        }
        drop(sleepers);

        for waker in woken.into_values() {
            waker.wake();
        }
    }

    /// Rounds up to a full millisecond, so that deadlines that are close to each other expire together.
    fn round_up(&self, deadline: Instant) -> Instant {
        let nanos = deadline.saturating_duration_since(self.began).as_nanos();
        let Ok(millis) = u64::try_from(nanos.div_ceil(NANOS_PER_MILLI)) else {
            return deadline;
        };
        self.began.checked_add(Duration::from_millis(millis)).unwrap_or(deadline)
    }
}

impl Sleepers {
    /// Removes and returns the sleepers whose deadline has passed.
    fn take_due(&mut self, now: Instant) -> BTreeMap<Key, Waker> {
        // No key has so high a serial, so a deadline of exactly `now` is due too.
        let later = self.wakers.split_off(&(now, u64::MAX));
        std::mem::replace(&mut self.wakers, later)
    }

    /// Sets the timer for the earliest deadline, or clears it if there is none.
    fn arm(&mut self, timer: &AsyncFd<OwnedFd>) -> io::Result<()> {
        let earliest = self.wakers.keys().next().map(|(deadline, _)| *deadline);
        if earliest == self.armed_for {
            return Ok(());
        }

        // A time of zero clears the timer, so a deadline that has passed gets the shortest other time.
        let left = match earliest {
            Some(deadline) => {
                deadline.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1))
            }
            None => Duration::ZERO,
        };
        let once = Itimerspec { it_interval: timespec(Duration::ZERO), it_value: timespec(left) };

        // If the call fails, the timer counts as not set.
        self.armed_for = None;
        timerfd_settime(timer.get_ref(), TimerfdTimerFlags::empty(), &once)?;
        self.armed_for = earliest;
        Ok(())
    }
}

/// Converts a duration for the system call.
fn timespec(time: Duration) -> Timespec {
    let tv_sec = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    Timespec { tv_sec, tv_nsec: time.subsec_nanos().into() }
}

impl SleepEntry {
    /// A wait until `deadline`, rounded up to a full millisecond. The driver learns of it with the first poll.
    pub(super) fn new(driver: Arc<TimerDriver>, deadline: Instant) -> Self {
        let deadline = driver.state.round_up(deadline);
        Self { driver, deadline, key: None }
    }

    /// The deadline, rounded up to a full millisecond.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether the deadline has passed. If not, the task is woken then.
    ///
    /// # Errors
    ///
    /// The timer cannot be set.
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> io::Result<Poll<()>> {
        if self.deadline <= Instant::now() {
            return Ok(Poll::Ready(()));
        }

        let state = &*self.driver.state;
        let mut sleepers = state.sleepers.lock();
        let key = *self.key.get_or_insert_with(|| {
            sleepers.last_serial += 1;
            (self.deadline, sleepers.last_serial)
        });
        sleepers.wakers.insert(key, cx.waker().clone());
        sleepers.arm(&state.timer)?;
        Ok(Poll::Pending)
    }
}

impl Drop for SleepEntry {
    fn drop(&mut self) {
        let Some(key) = self.key else {
            return;
        };

        // No sleeper is woken, but the timer moves on if it was set for this sleep.
        self.driver.state.change(|sleepers| {
            sleepers.wakers.remove(&key);
            BTreeMap::new()
        });
    }
}
