//! The bundles that a node has in flight, and the sessions that number them (rule `queue-pipelining`).
//!
//! The founders recognise only a repeat of a session's last bundle, so each bundle in flight has a session of its own. One
//! that is sent *ahead* names all that are in flight before it, and is applied only while each is the last of its session.
//!
//! That keeps their order, also if the node gives up. Its next bundle then takes the session of the oldest one. Once that
//! next bundle is applied, the founders take neither the oldest one nor any that names it.

use std::collections::VecDeque;

use dchan_core::internal::environment;

use crate::{entry::BundleId, protocol::MAX_BUNDLES_IN_FLIGHT};

/// The bundles in flight, each with a `T` for those who wait for it.
#[derive(Default)]
pub(super) struct Window<T> {
    /// Oldest first.
    in_flight: VecDeque<(BundleId, T)>,
    /// The last id of each session that has no bundle in flight. The next bundle takes the last session in this list.
    idle: Vec<BundleId>,
    /// The number of log entries as of the last answer.
    seen: u64,
    /// Whether those in flight may be followed by another bundle.
    is_open: bool,
}

impl<T> Window<T> {
    /// Returns the ids of the bundles in flight.
    pub(super) fn ids(&self) -> Vec<BundleId> {
        self.in_flight.iter().map(|(id, _)| *id).collect()
    }

    pub(super) fn has_room_ahead(&self) -> bool {
        // Before the first answer, the founders may not recognise the oldest bundle as new. All behind it would then come
        // out of turn.
        let has_answer = self.seen > 0;
        has_answer && self.is_open && self.in_flight.len() < MAX_BUNDLES_IN_FLIGHT
    }

    /// Adds a bundle, and returns its id.
    pub(super) fn add(&mut self, waiters: T, can_overlap: bool) -> BundleId {
        let last = self.idle.pop().unwrap_or_else(new_session);
        let id = BundleId { session: last.session, sequence: last.sequence + 1, seen: self.seen };

        self.in_flight.push_back((id, waiters));
        self.is_open = can_overlap;
        id
    }

    /// Takes no further bundle until the window is empty. After one has come out of turn, all behind it would, too.
    pub(super) fn stop_sending_ahead(&mut self) {
        self.is_open = false;
    }

    pub(super) fn oldest(&self) -> &T {
        let (_, waiters) = self.in_flight.front().expect("a bundle is in flight");
        waiters
    }

    /// Removes the oldest bundle, which has succeeded or failed. `seen` is from the last answer.
    pub(super) fn remove_oldest(&mut self, seen: u64) -> T {
        let (id, waiters) = self.in_flight.pop_front().expect("a bundle is in flight");
        self.idle.push(id);
        self.seen = seen;
        waiters
    }

    /// Removes all bundles, after the one before them has failed. The next bundle gets the session of that one.
    pub(super) fn give_up(&mut self) -> impl Iterator<Item = T> {
        for (id, _) in &self.in_flight {
            self.idle.insert(0, *id);
        }
        self.in_flight.drain(..).map(|(_, waiters)| waiters)
    }
}

/// Returns the id that precedes the first bundle of a new session.
pub(super) fn new_session() -> BundleId {
    BundleId { session: environment::unpredictable(), sequence: 0, seen: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bundle_after_a_failure_takes_the_session_of_the_failed_one() {
        let mut window = Window::default();
        let failed = window.add("failed", true);
        let ahead = window.add("ahead", true);
        assert_ne!(failed.session, ahead.session);

        assert_eq!(window.remove_oldest(7), "failed");
        assert_eq!(Vec::from_iter(window.give_up()), ["ahead"]);

        let next = window.add("next", true);
        assert_eq!(next, BundleId { session: failed.session, sequence: 2, seen: 7 });
    }
}
