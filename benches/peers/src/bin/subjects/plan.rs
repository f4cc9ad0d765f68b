//! Who publishes what, when and to which room. Each instance computes that by itself.
//!
//! A *room* is a subject with one subscription. Rooms and messages are numbered, and the instances take turns with both.
//! Each change closes the oldest room and opens the next.

use std::ops::Range;

pub(crate) const INSTANCES: u64 = 3;
/// The number of rooms that are open at a time.
pub(crate) const ROOMS: u64 = 20_000;
const CHANGES_PER_SEC: u64 = 200;

/// A room gets messages only if it stays open for 5 s and has been for 1 s, so that each message must arrive.
const CLOSING_SOON: u64 = 5 * CHANGES_PER_SEC;
const JUST_OPENED: u64 = CHANGES_PER_SEC;
/// How many rooms of one instance can get a message at any time.
const ROOMS_IN_USE: u64 = (ROOMS - CLOSING_SOON - JUST_OPENED) / INSTANCES - 1;
/// A prime, which spreads consecutive messages over the rooms.
const STRIDE: u64 = 7919;

/// The share of the messages at the beginning whose times are not counted.
const WARM_UP: f64 = 1.0 / 6.0;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Plan {
    /// Publishes per second, of all instances together.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rate: u64,
    /// For how long the instances publish. The first sixth is not timed.
    #[arg(long, default_value_t = 3.0)]
    pub(crate) secs: f64,
}

impl Plan {
    pub(crate) fn messages(&self) -> u64 {
        (self.rate as f64 * self.secs) as u64
    }

    pub(crate) fn changes(&self) -> u64 {
        (CHANGES_PER_SEC as f64 * self.secs) as u64
    }

    /// When a message is to be published, in seconds from the start.
    pub(crate) fn due(&self, message: u64) -> f64 {
        message as f64 / self.rate as f64
    }

    pub(crate) fn is_timed(&self, message: u64) -> bool {
        self.due(message) >= self.secs * WARM_UP
    }

    pub(crate) fn room_of(&self, message: u64) -> u64 {
        let oldest_open = message * CHANGES_PER_SEC / self.rate;
        let first_turn = (oldest_open + CLOSING_SOON).div_ceil(INSTANCES);
        let turn = first_turn + message * STRIDE % ROOMS_IN_USE;
        turn * INSTANCES + subscriber_of(message)
    }
}

/// The instance that has the room of a message. It is never the publisher, so each message crosses the network.
pub(crate) fn subscriber_of(message: u64) -> u64 {
    let distance = 1 + message / INSTANCES % (INSTANCES - 1);
    (message + distance) % INSTANCES
}

/// When a room is to be closed, in seconds from the start.
pub(crate) fn closing_time(room: u64) -> f64 {
    room as f64 / CHANGES_PER_SEC as f64
}

/// The rooms or messages among `numbers` that are the turn of an instance.
pub(crate) fn turns(instance: u64, numbers: Range<u64>) -> impl Iterator<Item = u64> {
    numbers.filter(move |number| number % INSTANCES == instance)
}

pub(crate) fn subject(room: u64) -> String {
    format!("room.{room}")
}
