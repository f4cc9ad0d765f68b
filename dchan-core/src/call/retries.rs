//! Where the retries of a call go, and the retry budget, which keeps them from multiplying the load on a failing
//! service (rule `call-retry`).

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use super::CallError;
use crate::{
    ReceiverId,
    lane::{Destination, Target},
    router::Router,
};

/// The budget allows one retry per this many calls, plus [`FREE_RETRIES_PER_SECOND`] retries per second.
const CALLS_PER_RETRY: u32 = 5;
/// The retries that need not be earned by calls, so that a client with few calls can retry too.
const FREE_RETRIES_PER_SECOND: u32 = 10;
/// The maximum number of calls that can be saved up for later retries.
const MAX_SAVED_CALLS: u32 = 100 * CALLS_PER_RETRY;

/// The servers that have had a request of one call.
#[derive(Debug, Default)]
pub(super) struct Tried(Vec<ReceiverId>);

impl Tried {
    /// Records a server that has accepted a request.
    pub(super) fn add(&mut self, server: Target) {
        if !self.0.contains(&server.receiver) {
            self.0.push(server.receiver);
        }
    }

    /// Returns the servers for the next request: those that were not tried or, if none of them is usable, all.
    pub(super) fn destination(&self, router: &Router) -> Destination {
        if self.0.is_empty() {
            return Destination::Any;
        }

        let untried = Destination::Except(self.0.clone());
        if router.has_usable_server(&untried) {
            untried
        } else {
            Destination::Any
        }
    }

    /// As [`destination`](Self::destination), for a hedge, which never goes to the `slow` server.
    pub(super) fn destination_beside(&self, slow: Target, router: &Router) -> Destination {
        let untried = Destination::Except([&self.0[..], &[slow.receiver]].concat());
        if router.has_usable_server(&untried) {
            untried
        } else {
            Destination::Except(vec![slow.receiver])
        }
    }
}

/// Limits how often the calls of one client are retried.
#[derive(Debug)]
pub(super) struct RetryBudget(Mutex<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    /// The number of calls that have not been spent on a retry yet.
    saved_calls: u32,
    /// When the current second of free retries began.
    second_began: Instant,
    /// The number of retries requested in the current second beyond those that calls have earned.
    free_requested: u32,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        let state = BudgetState { saved_calls: 0, second_began: Instant::now(), free_requested: 0 };
        Self(Mutex::new(state))
    }

    /// Counts an idempotent call.
    fn on_call(&self) {
        let mut state = self.0.lock();
        state.saved_calls = (state.saved_calls + 1).min(MAX_SAVED_CALLS);
    }

    /// As [`try_spend`](Self::try_spend), for a stream that has stalled, after its router has
    /// [learnt](Router::on_call_stalled) of that. The retry is free while another server is healthy: all streams at a
    /// hung server stall together, and its breaker already keeps their number from growing.
    fn try_spend_after_stall(&self, router: &Router) -> bool {
        router.is_failing_over() || self.try_spend()
    }

    /// Charges one retry to the budget. Returns `false` if the budget is exhausted.
    pub(super) fn try_spend(&self) -> bool {
        let mut state = self.0.lock();
        if state.saved_calls >= CALLS_PER_RETRY {
            state.saved_calls -= CALLS_PER_RETRY;
            return true;
        }

        // Calls have not earned this retry, so it must be one of the free ones.
        if state.second_began.elapsed() >= Duration::from_secs(1) {
            state.second_began = Instant::now();
            state.free_requested = 0;
        }
        state.free_requested += 1;
        state.free_requested <= FREE_RETRIES_PER_SECOND
    }
}

/// Decides whether the failed requests of one call are followed by another.
pub(super) struct Retries<'a> {
    budget: &'a RetryBudget,
    router: &'a Router,
    left: u32,
    pub(super) tried: Tried,
    /// The error of the earlier requests.
    earlier_error: Option<CallError>,
}

impl<'a> Retries<'a> {
    /// Begins a call that may be retried `max` times. An idempotent one earns its client a share of a retry.
    pub(super) fn new(
        budget: &'a RetryBudget,
        router: &'a Router,
        max: u32,
        is_idempotent: bool,
    ) -> Self {
        if is_idempotent {
            budget.on_call();
        }
        Self { budget, router, left: max, tried: Tried::default(), earlier_error: None }
    }

    /// Handles the failure of a request. Returns the error of the call, unless the caller is to send another request.
    pub(super) fn on_error(&mut self, error: CallError) -> Result<(), CallError> {
        // The budget comes last, so that it is charged only for a retry that is sent.
        let will_retry = error.is_retryable() && self.left > 0 && self.try_spend(&error);
        if !will_retry {
            return Err(self.give_up(error));
        }

        self.left -= 1;
        self.earlier_error = Some(error);
        Ok(())
    }

    fn try_spend(&self, error: &CallError) -> bool {
        match error {
            CallError::ItemTimedOut { .. } => self.budget.try_spend_after_stall(self.router),
            _ => self.budget.try_spend(),
        }
    }

    /// Returns the error of a call whose last request has failed with `error`.
    pub(super) fn give_up(&mut self, error: CallError) -> CallError {
        error.combine(self.earlier_error.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fifth_of_the_calls_may_be_repeated_and_ten_a_second() {
        let budget = RetryBudget::new();
        let spent = |budget: &RetryBudget| (0..1000).filter(|_| budget.try_spend()).count();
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
