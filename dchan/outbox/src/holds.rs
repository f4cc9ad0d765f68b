//! Slows down the destinations that refuse rows, so that they cost the others little.
//!
//! After a refusal, a destination is *held*: it is left out for a pause that grows while the refusals go on. It is then
//! offered one row, and one more at a time for each row that it takes (slow start).

use std::{collections::BTreeMap, time::Duration};

use dchan_core::internal::retry::ExponentialBackoff;
use tokio::time::Instant;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_secs(1) };
/// A hold ends when its destination has refused no row for this long, plus the time between two polls.
const LIFETIME: Duration = Duration::from_secs(3);
/// The number of holds that the metrics name.
const MAX_REPORTED: usize = 10;

/// The holds, by the text in the column `destination`.
#[derive(Default)]
pub(crate) struct Holds(BTreeMap<String, Hold>);

struct Hold {
    reason: String,
    refused_at: Instant,
    /// The number of consecutive refusals, which sets the pause. With 0, the pause has been ended.
    refusals: u32,
    /// The number of rows that the destination has taken since.
    taken: i64,
    /// The log has this reason.
    is_announced: bool,
}

impl Hold {
    fn is_paused(&self) -> bool {
        self.refusals > 0 && self.refused_at.elapsed() < BACKOFF.after(self.refusals)
    }
}

impl Holds {
    /// Returns how many rows a destination may be offered now.
    pub(crate) fn allowance(&self, destination: &str) -> i64 {
        match self.0.get(destination) {
            None => i64::MAX,
            Some(hold) if hold.is_paused() => 0,
            Some(hold) => hold.taken + 1,
        }
    }

    pub(crate) fn has_reason(&self, reason: &str) -> bool {
        self.0.values().any(|hold| hold.reason == reason)
    }

    pub(crate) fn on_taken(&mut self, destination: &impl ToString) {
        if !self.0.is_empty()
            && let Some(hold) = self.0.get_mut(&destination.to_string())
        {
            hold.taken += 1;
        }
    }

    pub(crate) fn on_refused(&mut self, destination: String, reason: String) {
        let earlier = self.0.get(&destination);
        let refusals = match earlier {
            Some(hold) if hold.taken == 0 => hold.refusals.saturating_add(1),
            _ => 1,
        };
        let is_announced = earlier.is_some_and(|hold| hold.is_announced && hold.reason == reason);

        let hold = Hold { reason, refused_at: Instant::now(), refusals, taken: 0, is_announced };
        self.0.insert(destination, hold);
    }

    /// Lets the next pass offer a row to each destination.
    pub(crate) fn end_pauses(&mut self) {
        for hold in self.0.values_mut() {
            hold.refusals = 0;
        }
    }

    /// Passes each destination with a new reason to `log`, until that returns `false`.
    pub(crate) fn announce(&mut self, mut log: impl FnMut(&str, &str) -> bool) {
        for (destination, hold) in &mut self.0 {
            if !hold.is_announced && !log(destination, &hold.reason) {
                return;
            }
            hold.is_announced = true;
        }
    }

    pub(crate) fn expire(&mut self, poll: Duration) {
        self.0.retain(|_, hold| hold.refused_at.elapsed() < LIFETIME + poll);
    }

    /// Returns some of the held destinations, each with its reason.
    pub(crate) fn report(&self) -> BTreeMap<String, String> {
        let first = self.0.iter().take(MAX_REPORTED);
        first
            .map(|(destination, hold)| (destination.clone(), hold.reason.clone()))
            .collect()
    }
}
