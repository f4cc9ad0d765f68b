//! The retry budget, which keeps retries from multiplying the load on a failing service.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// The budget allows one retry per this many calls, plus [`EACH_SECOND`] retries per second.
const CALLS_FOR_ONE: u32 = 5;
const EACH_SECOND: u32 = 10;
/// The maximum number of calls that can be saved up for later retries.
const SAVED: u32 = 100 * CALLS_FOR_ONE;

/// Limits how often the calls of one client are retried.
#[derive(Debug)]
pub(super) struct RetryBudget(Mutex<Spending>);

#[derive(Debug)]
struct Spending {
    /// The number of calls that have not been spent on a retry yet.
    calls: u32,
    second: Instant,
    /// The number of retries requested in the current second beyond those that calls have earned.
    free: u32,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Spending { calls: 0, second: Instant::now(), free: 0 }))
    }

    /// Counts an idempotent call.
    pub(super) fn on_call(&self) {
        let mut spending = self.0.lock();
        spending.calls = (spending.calls + 1).min(SAVED);
    }

    /// Charges one retry to the budget. Returns `false` if the budget is exhausted.
    pub(super) fn spend(&self) -> bool {
        let mut spending = self.0.lock();
        if spending.calls >= CALLS_FOR_ONE {
            spending.calls -= CALLS_FOR_ONE;
            return true;
        }
        if spending.second.elapsed() >= Duration::from_secs(1) {
            (spending.second, spending.free) = (Instant::now(), 0);
        }
        spending.free += 1;
        spending.free <= EACH_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fifth_of_the_calls_may_be_repeated_and_ten_a_second() {
        let budget = RetryBudget::new();
        let spent = |budget: &RetryBudget| (0..1000).filter(|_| budget.spend()).count();
        assert_eq!(spent(&budget), 10);
        assert_eq!(spent(&budget), 0);
        (0..50).for_each(|_| budget.on_call());
        assert_eq!(spent(&budget), 10);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(spent(&budget), 10);
        (0..1_000_000).for_each(|_| budget.on_call());
        assert_eq!(spent(&budget), 100, "no more are saved up");
    }
}
