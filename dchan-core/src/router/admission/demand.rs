//! Counts the messages that wait for credit, and tells lanes what to request or return for them.
//!
//! Senders read the counts to leave enough credit for these messages. Lanes read them to decide whether to request more
//! credit, or to return the slots of a worker.
//!
//! The *total* has the messages of waiting senders, and the unkeyed messages of the backlog. The demand *at* one
//! receiver is that total, minus the messages that must not go there, plus the keyed messages that wait for this
//! receiver.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::restricted::{Restricted, RestrictedRequest};
use crate::{
    ReceiverId,
    lane::Destination,
    peers::OutLaneState,
    router::{Choice, Route, backlog::Backlog, breaker::Breaker},
};

/// The messages that wait for credit, with their senders or in the backlog.
///
/// The counters come last, because they are read for each message, and so are the fields that follow in the router.
#[derive(Default)]
#[repr(C)]
pub(in crate::router) struct Demand {
    restricted: Restricted,
    /// How many senders wait for credit, each with one message.
    senders: AtomicUsize,
    /// How many messages without a key wait for credit in the backlog.
    unkeyed: AtomicUsize,
}

impl Demand {
    /// How many messages need credit: those of waiting senders, and those without a key in the backlog.
    #[inline]
    pub(in crate::router) fn total(&self) -> u64 {
        let unkeyed = self.unkeyed.load(Ordering::Acquire);
        (self.senders.load(Ordering::SeqCst) + unkeyed) as u64
    }

    /// How many messages need credit and may go to this receiver, including those with a key.
    #[inline]
    pub(in crate::router) fn at(&self, receiver: ReceiverId, breaker: &Breaker) -> u64 {
        let restricted = self.restricted.at(receiver);
        let without_key = if breaker.skips(receiver) {
            // A paused receiver still gets the requests that no other receiver may have.
            restricted.only_there
        } else {
            self.total().saturating_sub(restricted.excluded)
        };
        without_key + restricted.keyed
    }

    /// How many senders wait for credit, for the metrics.
    pub(in crate::router) fn waiting_senders(&self) -> usize {
        self.senders.load(Ordering::Relaxed)
    }

    /// Whether messages without a key wait in the backlog.
    #[inline]
    pub(in crate::router) fn has_unkeyed(&self) -> bool {
        self.unkeyed.load(Ordering::Acquire) > 0
    }

    /// Whether any waiting message may go to only some of the receivers.
    pub(in crate::router) fn has_restricted(&self) -> bool {
        self.restricted.exist()
    }

    /// Counts a sender that begins to wait.
    pub(in crate::router) fn add_sender(&self) {
        self.senders.fetch_add(1, Ordering::SeqCst);
    }

    /// Counts a sender that stops waiting. Returns how many others still wait.
    pub(in crate::router) fn remove_sender(&self) -> usize {
        self.senders.fetch_sub(1, Ordering::SeqCst) - 1
    }

    /// Records that the message of a waiting sender may go only to `destination`, until the result is dropped.
    pub(in crate::router) fn restrict<'a>(
        &'a self,
        destination: &'a Destination,
    ) -> RestrictedRequest<'a> {
        self.restricted.begin(destination)
    }

    /// Sets how many messages with a key wait in the backlog for each receiver.
    pub(in crate::router) fn publish_keyed(&self, backlog: &Backlog) {
        self.restricted.set_keyed(backlog.keyed().demand().collect());
    }

    /// Sets how many messages without a key wait in the backlog, and which receivers they exclude.
    pub(in crate::router) fn publish_unkeyed(&self, backlog: &Backlog) {
        let excluded = backlog.unkeyed().excluded();
        let count = backlog.unkeyed().len();

        // `at` subtracts the exclusions from the total, and may run between the two stores. A message must therefore be
        // in the total for as long as it is excluded anywhere, or a waiting sender would seem to need no credit.
        if count >= self.unkeyed.load(Ordering::Acquire) {
            self.unkeyed.store(count, Ordering::Release);
            self.restricted.set_excluded(excluded);
        } else {
            self.restricted.set_excluded(excluded);
            self.unkeyed.store(count, Ordering::Release);
        }
    }

    /// Requests what each lane lacks to accept a message, except where no waiting message may go. This is for the
    /// messages in the backlog, which have no sender in line that would ask for them.
    pub(in crate::router) fn ask_for_credit(&self, routes: &[Route], breaker: &Breaker) {
        for route in routes {
            if self.at(route.receiver(), breaker) == 0 {
                continue;
            }
            match route {
                Route::Remote(lane) => lane.update(OutLaneState::admit_or_ask),
                Route::Local(lane) => lane.admit_or_ask(),
            };
        }
    }

    /// Returns the unused slots that workers have reclaimed, and cancels requests for more, in each lane for which no
    /// message needs credit.
    pub(in crate::router) fn return_unneeded_slots(
        &self,
        routes: &[Route],
        breaker: &Breaker,
        choice: &Choice,
    ) {
        for route in routes {
            if self.at(route.receiver(), breaker) > 0 {
                continue;
            }
            match route {
                Route::Remote(lane) => lane.update(|out| {
                    // A queue keeps its request for slots until the worker reclaims some
                    // (`owes_slots`). Otherwise its next burst would pass over a worker that was once full.
                    if !choice.is_for_queue() || out.lane.owes_slots() {
                        out.lane.return_unneeded_slots();
                    }
                }),
                Route::Local(lane) => lane.return_unneeded_slots(),
            }
        }
    }
}
