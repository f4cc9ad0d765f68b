//! Timers that share one `timerfd`, so that periodic work adds no latency to messages.

#[cfg_attr(not(target_os = "linux"), path = "timers/no_driver.rs")]
mod driver;
mod stalls;

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime::{EnterGuard, Handle, RuntimeFlavor},
    time::Instant,
};

use self::driver::{SleepEntry, TimerDriver};
pub(crate) use self::stalls::{RuntimeWatch, on_delivery};

/// Stands in for a time that is too long to be added to an instant. It is about 34 years.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// Timers for periodic work that do not add latency to messages.
///
/// tokio passes the time until its next timer as a timeout to each wait for I/O. While any tokio timer is pending, each
/// such wait therefore sets and clears an operating system timer. With request/reply traffic that happens thousands of
/// times per second, which is slow on a virtual machine. These timers share one `timerfd` instead. It is set once, and
/// becomes readable like a socket when the earliest timer is due.
///
/// The `timerfd` is used on Linux, in a multi-threaded runtime. Everywhere else these are ordinary tokio timers, so
/// tests in a current-thread runtime can pause time.
///
/// Like tokio's timers, they have a resolution of one millisecond and never fire early. All clones of one `Timers` must
/// be used in the same runtime. For timeouts that rarely expire, tokio's timers are just as good.
///
/// ```
/// # #[tokio::main]
/// # async fn main() {
/// use std::time::Duration;
///
/// let timers = dchan_core::Timers::default();
/// timers.sleep(Duration::from_millis(5)).await;
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Timers {
    /// The pending sleeps own the driver, so it exists only while there are any.
    driver: Arc<Mutex<Weak<TimerDriver>>>,
}

/// The future returned by [`Timers::sleep`] and [`Timers::sleep_until`].
///
/// # Cancel safety
///
/// Dropping the future cancels the timer. It may be polled again after it has completed, and then returns `Ready` at
/// once.
#[derive(Debug)]
#[must_use = "futures do nothing unless they are awaited"]
pub struct Sleep(Kind);

#[derive(Debug)]
enum Kind {
    Tokio(Pin<Box<tokio::time::Sleep>>),
    TimerDriver(SleepEntry),
    /// The sleep has completed, and has released its timer.
    Done,
}

impl Timers {
    /// Returns a future that completes after `time` has elapsed.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime, or in a runtime without I/O and time enabled.
    pub fn sleep(&self, time: Duration) -> Sleep {
        let now = Instant::now();
        self.sleep_until(now.checked_add(time).unwrap_or(now + FOREVER))
    }

    /// Returns a future that completes at `deadline`.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime, or in a runtime without I/O and time enabled.
    pub fn sleep_until(&self, deadline: Instant) -> Sleep {
        // A current-thread runtime may have paused its clock, which only tokio's own timers follow.
        if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread
            && let Some(driver) = self.driver()
        {
            return Sleep(Kind::TimerDriver(SleepEntry::new(driver, deadline)));
        }
        Sleep::of_tokio(deadline)
    }

    /// The shared driver, which is started if there is none. `None` if the system has no file descriptor for it.
    fn driver(&self) -> Option<Arc<TimerDriver>> {
        let mut known = self.driver.lock();
        if let Some(driver) = known.upgrade() {
            return Some(driver);
        }

        match TimerDriver::start() {
            Ok(driver) => {
                *known = Arc::downgrade(&driver);
                Some(driver)
            }
            Err(error) => {
                tracing::debug!(%error, "using the timers of tokio");
                None
            }
        }
    }
}

impl Sleep {
    /// Falls back to a tokio timer, if there is no [`TimerDriver`] or it has failed.
    fn of_tokio(deadline: Instant) -> Self {
        Self(Kind::Tokio(Box::pin(tokio::time::sleep_until(deadline))))
    }
}

/// Polls a future within `runtime` if the calling thread is in none, for example that of another executor. The future
/// may then spawn tasks and use timers wherever it is polled.
pub(crate) fn in_runtime<F: Future + Unpin>(
    runtime: &Handle,
    mut future: F,
) -> impl Future<Output = F::Output> + use<F> {
    let runtime = runtime.clone();
    poll_fn(move |cx| {
        let _entered = enter_if_outside(&runtime);
        Pin::new(&mut future).poll(cx)
    })
}

/// Enters `runtime` if the calling thread is in none.
pub(crate) fn enter_if_outside(runtime: &Handle) -> Option<EnterGuard<'_>> {
    Handle::try_current().is_err().then(|| runtime.enter())
}

impl Future for Sleep {
    type Output = ();

    /// Continues with a timer of tokio if the driver fails.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let is_done = match &mut self.0 {
            Kind::Tokio(sleep) => sleep.as_mut().poll(cx).is_ready(),
            Kind::TimerDriver(entry) => match entry.poll(cx) {
                Ok(poll) => poll.is_ready(),
                Err(_) => {
                    *self = Self::of_tokio(entry.deadline());
                    return self.poll(cx);
                }
            },
            Kind::Done => true,
        };
        if !is_done {
            return Poll::Pending;
        }

        self.0 = Kind::Done;
        Poll::Ready(())
    }
}

#[cfg(test)]
#[path = "timers_tests.rs"]
mod tests;
