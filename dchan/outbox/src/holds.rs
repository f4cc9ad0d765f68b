//! Slows down the destinations that refuse rows, so that they cost the others little.
//!
//! After a refusal, a destination is *held*: it is left out for a pause that grows while the refusals go on. It is then
//! offered one row, and one more at a time for each row that it takes (slow start).

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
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
    pause: Duration,
    /// The number of rows that the destination has taken since.
    taken: i64,
}

impl Holds {
    /// Returns how many rows a destination may be offered now.
    pub(crate) fn allowance(&self, destination: &str) -> i64 {
        match self.0.get(destination) {
            None => i64::MAX,
            Some(hold) if hold.refused_at.elapsed() < hold.pause => 0,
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

    /// Holds a destination. Returns whether it was not held so far.
    pub(crate) fn on_refused(&mut self, destination: String, reason: String) -> bool {
        let pause = match self.0.get(&destination) {
            Some(hold) if hold.taken == 0 => LONGEST_PAUSE.min(2 * hold.pause),
            _ => FIRST_PAUSE,
        };

        let hold = Hold { reason, refused_at: Instant::now(), pause, taken: 0 };
        self.0.insert(destination, hold).is_none()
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
