//! The clock of the group, in microseconds since its birth (rule `raft-time`).
//!
//! The leader's monotonic clock drives it, which counts a suspend of its machine. Followers take it from the leader's
//! messages. A wall clock only measures how long its own member was stopped, so the wall clocks of the members need not agree.

use std::time::SystemTime;

use dchan_core::internal::{environment, suspend};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// If the two clocks of a [`Reading`] move against each other by more microseconds than this, one of them was set.
const MAX_DRIFT_MICROS: u128 = 250_000;

/// One member's clock.
pub(crate) struct Clock(Mutex<State>);

struct State {
    /// The time of the group at the instant `at`, which is a time of [`suspend::now`].
    base: u64,
    at: Instant,
    /// The latest time that was read. If a leader is behind it, the clock stands still until the leader has caught up.
    floor: u64,
    source: Source,
}

/// Where the time of a clock comes from.
#[derive(PartialEq)]
enum Source {
    /// The member has no time yet, and its clock stands still.
    None,
    /// The time follows from the wall clock, which may have been set while the member was stopped.
    Estimate,
    /// The time is that of a leader, which may be this member.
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

    /// Forgets the time, because the member's replica is gone.
    pub(crate) fn reset(&self) {
        *self.0.lock() = State::new(0, Source::None);
    }

    pub(crate) fn now(&self) -> u64 {
        self.0.lock().now()
    }

    pub(crate) fn reading(&self) -> Reading {
        Reading::at(self.now())
    }

    /// Takes the time of the leader.
    pub(crate) fn follow(&self, time: u64) {
        let mut state = self.0.lock();

        // A time from a leader never goes back, but an estimate is replaced even if it was later. Otherwise a wall
        // clock that is far ahead on one member would make all delayed jobs due once that member leads.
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
            state.base = time;
            state.at = suspend::now();
        }
    }
}

impl State {
    fn new(time: u64, source: Source) -> Self {
        Self { base: time, at: suspend::now(), floor: time, source }
    }

    /// Returns the time of the group, and raises the floor to it.
    fn now(&mut self) -> u64 {
        if self.source != Source::None {
            let elapsed = (suspend::now() - self.at).as_micros() as u64;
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
        // The 0 is a dummy, as only the wall clock is needed here.
        let wall_now = Self::at(0).wall;
        let elapsed = wall_now.saturating_sub(self.wall);
        self.time.saturating_add(elapsed)
    }

    /// Returns whether one of the two clocks was set between two readings.
    pub(crate) fn differs_from(self, other: Self) -> bool {
        self.offset().abs_diff(other.offset()) > MAX_DRIFT_MICROS
    }

    /// Returns how far the wall clock is ahead of the group's. That stays the same while both clocks just run.
    fn offset(self) -> i128 {
        i128::from(self.wall) - i128::from(self.time)
    }
}
