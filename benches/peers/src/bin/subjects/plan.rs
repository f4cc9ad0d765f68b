//! Who publishes what, when and to which subject. Each instance computes that by itself.
//!
//! A *room* is a subject with one subscription. Rooms and messages are numbered, and the instances take turns with both.
//! Each change closes the oldest room and opens the next.

use std::ops::Range;

use clap::{ValueEnum, value_parser};

/// The number of rooms that are open at a time.
pub(crate) const ROOMS: u64 = 20_000;

/// A room gets messages only if it stays open for 5 s and has been for 1 s, so that each message must arrive.
const CLOSING_SOON_SECS: u64 = 5;
const JUST_OPENED_SECS: u64 = 1;
/// A prime, which spreads consecutive messages over the rooms.
const STRIDE: u64 = 7919;

/// The share of a run at its beginning that is not measured.
const WARM_UP: f64 = 1.0 / 6.0;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Plan {
    /// The number of processes of the application.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(2..=100))]
    pub(crate) instances: u64,
    /// Who wants each message.
    #[arg(long, default_value = "room")]
    pub(crate) to: Audience,
    /// Publishes per second, of all instances together.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..))]
    pub(crate) rate: u64,
    /// The size of a message.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(16..))]
    pub(crate) bytes: u32,
    /// How many rooms close and open per second, on all instances together.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(..=1000))]
    changes: u64,
    /// Another instance publishes to each new room as soon as its subscription is in effect.
    #[arg(long)]
    pub(crate) first_messages: bool,
    /// For how long the instances publish. The first sixth is not measured.
    #[arg(long, default_value_t = 3.0)]
    pub(crate) secs: f64,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Audience {
    /// One room, on another instance than the publisher.
    Room,
    /// One subscription on each instance. The rooms are open too, and get nothing.
    All,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Subject {
    Room(u64),
    All,
}

impl Subject {
    pub(crate) fn text(self) -> String {
        match self {
            Self::Room(room) => format!("room.{room}"),
            Self::All => "all".into(),
        }
    }
}

impl Plan {
    /// The number of messages that are published by the clock.
    pub(crate) fn scheduled(&self) -> u64 {
        (self.rate as f64 * self.secs) as u64
    }

    /// The number of all messages. The first messages of new rooms are numbered after the scheduled ones.
    pub(crate) fn messages(&self) -> u64 {
        let first_messages = if self.first_messages { self.change_count() } else { 0 };
        self.scheduled() + first_messages
    }

    /// The rooms that open during the run.
    pub(crate) fn new_rooms(&self) -> Range<u64> {
        ROOMS..ROOMS + self.change_count()
    }

    fn change_count(&self) -> u64 {
        (self.changes as f64 * self.secs) as u64
    }

    pub(crate) fn first_message_of(&self, new_room: u64) -> u64 {
        self.scheduled() + (new_room - ROOMS)
    }

    /// The room whose first message this is. `None` for a scheduled one.
    pub(crate) fn new_room_of(&self, message: u64) -> Option<u64> {
        Some(ROOMS + message.checked_sub(self.scheduled())?)
    }

    /// When a scheduled message is to be published, in seconds from the start.
    pub(crate) fn due(&self, message: u64) -> f64 {
        message as f64 / self.rate as f64
    }

    /// When a room is to be closed, in seconds from the start.
    pub(crate) fn closing_time(&self, room: u64) -> f64 {
        room as f64 / self.changes as f64
    }

    pub(crate) fn warm_up_secs(&self) -> f64 {
        self.secs * WARM_UP
    }

    pub(crate) fn is_timed(&self, message: u64) -> bool {
        let time = match self.new_room_of(message) {
            Some(room) => self.closing_time(room - ROOMS),
            None => self.due(message),
        };
        time >= self.warm_up_secs()
    }

    pub(crate) fn subject_of(&self, message: u64) -> Subject {
        match (self.new_room_of(message), self.to) {
            (Some(room), _) => Subject::Room(room),
            (None, Audience::Room) => Subject::Room(self.room_of(message)),
            (None, Audience::All) => Subject::All,
        }
    }

    fn room_of(&self, message: u64) -> u64 {
        let closing_soon = CLOSING_SOON_SECS * self.changes;
        let just_opened = JUST_OPENED_SECS * self.changes;
        let usable_per_instance = (ROOMS - closing_soon - just_opened) / self.instances - 1;

        let oldest_open = message * self.changes / self.rate;
        let first_turn = (oldest_open + closing_soon).div_ceil(self.instances);
        let turn = first_turn + message * STRIDE % usable_per_instance;
        turn * self.instances + self.partner_for(message)
    }

    /// The instance at the other end of a room or a message. It is never the one whose turn that is, so each message for a
    /// room crosses the network.
    pub(crate) fn partner_for(&self, number: u64) -> u64 {
        let distance = 1 + number / self.instances % (self.instances - 1);
        (number + distance) % self.instances
    }

    /// How many messages an instance must receive.
    pub(crate) fn expected_by(&self, instance: u64) -> u64 {
        let is_wanted = |message: &u64| match self.subject_of(*message) {
            Subject::Room(room) => room % self.instances == instance,
            Subject::All => true,
        };
        (0..self.messages()).filter(is_wanted).count() as u64
    }

    /// The rooms or messages among `numbers` that are the turn of an instance.
    pub(crate) fn turns(self, instance: u64, numbers: Range<u64>) -> impl Iterator<Item = u64> {
        numbers.filter(move |number| number % self.instances == instance)
    }
}
