//! Waiting with a deadline, for a condition or for a future.

use std::{fmt, panic::Location, thread, time::Duration};

use tokio::time::{Instant, sleep, timeout};

/// The timeout for events that must happen. It is far longer than they take on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// The longest pause between two checks that are costly, such as a request or a command.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// [`Wait::until`], for at most [`PATIENCE`].
#[track_caller]
pub fn until<C: Condition>(what: &str, check: impl FnMut() -> C) -> impl Future<Output = C::Value> {
    Wait::at_most(PATIENCE).until(what, check)
}

/// [`Wait::soon`], for at most [`PATIENCE`].
#[track_caller]
pub fn soon<F: IntoFuture>(what: &str, future: F) -> impl Future<Output = F::Output> {
    Wait::at_most(PATIENCE).soon(what, future)
}

/// Blocks the thread until a condition holds, for at most [`PATIENCE`] of real time.
#[track_caller]
pub fn until_blocking<C: Condition>(what: &str, mut check: impl FnMut() -> C) -> C::Value {
    #[expect(clippy::disallowed_methods, reason = "a paused clock would never reach the deadline")]
    let start = std::time::Instant::now();
    let awaited = Awaited::new(what, PATIENCE);
    loop {
        match check().into_result() {
            Ok(value) => return value,
            Err(found) => assert!(start.elapsed() < PATIENCE, "{awaited}{found}"),
        }
        thread::sleep(pause_after(start.elapsed(), Duration::from_millis(5)));
    }
}

/// Returns the pause before the next costly check. It grows, so that a long wait is at most a twentieth too long.
fn pause_after(waited: Duration, shortest: Duration) -> Duration {
    (waited / 20).min(MAX_PAUSE).max(shortest)
}

/// A time limit and a polling interval, both on tokio's clock, which may be paused.
///
/// A wait that reaches the limit panics, and says what was awaited and where. The `try_` methods return that message.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    limit: Duration,
    interval: Duration,
}

impl Wait {
    /// Creates a wait that checks its condition every 2 ms.
    pub const fn at_most(limit: Duration) -> Self {
        Self { limit, interval: Duration::from_millis(2) }
    }

    /// Sets the pause between two checks.
    pub const fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Waits until a condition holds, and returns its value.
    #[track_caller]
    pub fn until<C: Condition>(
        self,
        what: &str,
        check: impl FnMut() -> C,
    ) -> impl Future<Output = C::Value> {
        let waiting = self.try_until(what, check);
        async { waiting.await.unwrap_or_else(|message| panic!("{message}")) }
    }

    /// Like [`until`](Self::until), but does not panic.
    #[track_caller]
    pub fn try_until<C: Condition>(
        self,
        what: &str,
        mut check: impl FnMut() -> C,
    ) -> impl Future<Output = Result<C::Value, String>> {
        let awaited = Awaited::new(what, self.limit);
        async move {
            let start = Instant::now();
            loop {
                match check().into_result() {
                    Ok(value) => return Ok(value),
                    Err(_) if start.elapsed() < self.limit => {}
                    Err(found) => return Err(format!("{awaited}{found}")),
                }
                sleep(self.interval).await;
            }
        }
    }

    /// Like [`until`](Self::until), with an asynchronous check. The time limit also applies to each check, and the
    /// pauses of a long wait grow up to 50 ms.
    #[track_caller]
    pub fn until_async<C: Condition>(
        self,
        what: &str,
        mut check: impl AsyncFnMut() -> C,
    ) -> impl Future<Output = C::Value> {
        let awaited = Awaited::new(what, self.limit);
        async move {
            let start = Instant::now();
            loop {
                match timeout(self.limit, check()).await.map(C::into_result) {
                    Ok(Ok(value)) => return value,
                    Ok(Err(found)) => assert!(start.elapsed() < self.limit, "{awaited}{found}"),
                    Err(_) => panic!("{awaited}: the check does not return"),
                }
                sleep(pause_after(start.elapsed(), self.interval)).await;
            }
        }
    }

    /// Waits for the output of a future.
    #[track_caller]
    pub fn soon<F: IntoFuture>(self, what: &str, future: F) -> impl Future<Output = F::Output> {
        let waiting = self.try_soon(what, future);
        async { waiting.await.unwrap_or_else(|message| panic!("{message}")) }
    }

    /// Like [`soon`](Self::soon), but does not panic.
    #[track_caller]
    pub fn try_soon<F: IntoFuture>(
        self,
        what: &str,
        future: F,
    ) -> impl Future<Output = Result<F::Output, String>> {
        let awaited = Awaited::new(what, self.limit);
        async move { timeout(self.limit, future).await.map_err(|_| awaited.to_string()) }
    }
}

/// The result of one check: a `bool`, an `Option`, or a `Result` whose error describes what was found instead.
pub trait Condition {
    /// What the wait returns.
    type Value;

    /// Returns the value, or the text to append to the failure message.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Condition for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: fmt::Display> Condition for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|found| format!(": {found}"))
    }
}

/// The failure message of a wait. It is created outside the future, because `track_caller` does not reach into one.
struct Awaited<'a> {
    what: &'a str,
    limit: Duration,
    caller: &'static Location<'static>,
}

impl<'a> Awaited<'a> {
    #[track_caller]
    fn new(what: &'a str, limit: Duration) -> Self {
        Self { what, limit, caller: Location::caller() }
    }
}

impl fmt::Display for Awaited<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waited {:?} in vain at {}: {}", self.limit, self.caller, self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_says_what_was_awaited_and_where_and_what_was_found() {
        let (wait, start) = (Wait::at_most(Duration::from_secs(1)), Instant::now());
        let (failed, line) = (wait.try_until("tea", || Err::<(), _>("coffee")).await, line!());
        let message = failed.unwrap_err();
        assert!(message.starts_with(&format!("waited 1s in vain at {}:{line}:", file!())));
        assert!(message.ends_with(": tea: coffee") && start.elapsed() >= wait.limit);
    }
}
