//! The clock of the group, in microseconds since its birth.
//!
//! The leader's monotonic clock drives it, and followers take it from the leader's messages. A wall clock only measures
//! how long its own member was stopped, so the wall clocks of the members need not agree.

use std::time::SystemTime;

use dchan_core::internal::environment;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// One member's clock.
pub(crate) struct Clock(Mutex<State>);

struct State {
    /// The time of the group at the instant `at`.
    base: u64,
    at: Instant,
    /// The latest time that was read. If a leader is behind it, the clock stands still until the leader has caught up.
    floor: u64,
    source: Source,
}

#[derive(PartialEq)]
enum Source {
    None,
    /// The time follows from the wall clock, which may have been set while the member was stopped.
    Estimate,
    Leader,
}

/// The time of the group together with that of this member's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) time: u64,
    /// Microseconds since 1970.
    pub(crate) wall: u64,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State::new(0, Source::None)))
    }

    /// Goes on from a stored reading, unless the clock is running already.
    pub(crate) fn resume(&self, stored: Reading) {
        let mut state = self.0.lock();
        if state.source == Source::None {
            *state = State::new(stored.extrapolate(), Source::Estimate);
        }
    }

    /// Forgets the time, because the member's copy is gone.
    pub(crate) fn reset(&self) {
        *self.0.lock() = State::new(0, Source::None);
    }

    pub(crate) fn now(&self) -> u64 {
        self.0.lock().now()
    }

    pub(crate) fn reading(&self) -> Reading {
        Reading::at(self.now())
    }

    /// Takes the time of the leader. It replaces an estimate even if that was later, or a wrong wall clock on one
    /// member would end all delays once that member leads.
    pub(crate) fn follow(&self, time: u64) {
        let mut state = self.0.lock();
        let floor = if state.source == Source::Leader { state.floor } else { 0 };
        *state = State { floor, ..State::new(time, Source::Leader) };
    }

    /// Makes this member's time that of the group.
    pub(crate) fn lead(&self) {
        let mut state = self.0.lock();
        *state = State::new(state.now(), Source::Leader);
    }

    /// Moves the clock forward to the time of an applied entry.
    pub(crate) fn raise(&self, time: u64) {
        let mut state = self.0.lock();
        if state.now() < time {
            (state.base, state.at) = (time, Instant::now());
        }
    }
}

impl State {
    fn new(time: u64, source: Source) -> Self {
        Self { base: time, at: Instant::now(), floor: time, source }
    }

    fn now(&mut self) -> u64 {
        if self.source != Source::None {
            let elapsed = self.at.elapsed().as_micros() as u64;
            self.floor = self.floor.max(self.base.saturating_add(elapsed));
        }
        self.floor
    }
}

impl Reading {
    /// Pairs a time of the group with the present time of the wall clock.
    pub(crate) fn at(time: u64) -> Self {
        let wall = environment::wall_clock().duration_since(SystemTime::UNIX_EPOCH);
        Self { time, wall: wall.unwrap_or_default().as_micros() as u64 }
    }

    /// Returns the present time of the group, if the wall clock has not been set since this reading.
    pub(crate) fn extrapolate(self) -> u64 {
        self.time.saturating_add(Self::at(0).wall.saturating_sub(self.wall))
    }

    /// Returns whether one of the two clocks was set between two readings.
    pub(crate) fn differs_from(self, other: Self) -> bool {
        let offset = |reading: Self| i128::from(reading.wall) - i128::from(reading.time);
        offset(self).abs_diff(offset(other)) > 250_000
    }
}
