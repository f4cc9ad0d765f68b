//! The retry budget, which keeps retries from multiplying the load on a failing service.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// The budget allows one retry per this many calls, plus [`FREE_RETRIES_PER_SECOND`] retries per second.
const CALLS_PER_RETRY: u32 = 5;
const FREE_RETRIES_PER_SECOND: u32 = 10;
/// The maximum number of calls that can be saved up for later retries.
const MAX_SAVED_CALLS: u32 = 100 * CALLS_PER_RETRY;

/// Limits how often the calls of one client are retried.
#[derive(Debug)]
pub(super) struct RetryBudget(Mutex<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    /// The number of calls that have not been spent on a retry yet.
    calls: u32,
    second: Instant,
    /// The number of retries requested in the current second beyond those that calls have earned.
    free: u32,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        Self(Mutex::new(BudgetState { calls: 0, second: Instant::now(), free: 0 }))
    }

    /// Counts an idempotent call.
    pub(super) fn on_call(&self) {
        let mut spending = self.0.lock();
        spending.calls = (spending.calls + 1).min(MAX_SAVED_CALLS);
    }

    /// Charges one retry to the budget. Returns `false` if the budget is exhausted.
    pub(super) fn spend(&self) -> bool {
        let mut spending = self.0.lock();
        if spending.calls >= CALLS_PER_RETRY {
            spending.calls -= CALLS_PER_RETRY;
            return true;
        }
        if spending.second.elapsed() >= Duration::from_secs(1) {
            (spending.second, spending.free) = (Instant::now(), 0);
        }
        spending.free += 1;
        spending.free <= FREE_RETRIES_PER_SECOND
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
