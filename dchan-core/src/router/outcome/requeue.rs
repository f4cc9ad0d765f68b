//! Rerouting and redelivery: assigns messages that have left a lane to other receivers.

mod guard;
mod messages;

use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep_until};
use tracing::warn;

pub(in crate::router) use self::{guard::RequeueGuard, messages::RequeuedMessages};
use super::attempts::GivenUp;
use crate::{
    lane::{Destination, EncodeFault, Outcome, Requeued},
    peers::{Missing, OutLaneState},
    router::{LocalLane, Route, Router, State},
};

impl Router {
    /// Assigns requeued messages to lanes with credit, oldest first, and requests credit for the rest. Drops those that
    /// are too large or cannot be encoded. Must be called before new messages may use credit that a lane has got.
    pub(in crate::router) fn place_requeued(&self) {
        if self.requeued.load(Ordering::Acquire) == 0 && !self.keys.have_work() {
            return;
        }
        let mut state = self.lock_requeued();
        let keyed = self.place_keyed(&mut state);
        let has_placed_keyed = !keyed.is_empty();
        // Dropped after the lock is free, as the `Drop` of a user's value may send other messages.
        let Looked { done: _done, dropped, unreadable, free_at } =
            self.look_at_requeued(&mut state, keyed);
        let mut given_up = Vec::new();
        for message in unreadable {
            if self.namespace.is_service() || self.choice.takes_back || self.is_closed() {
                given_up.push(GivenUp::unreadable(message));
            } else {
                self.delay_unreadable(&mut state, message);
            }
        }
        given_up.iter().for_each(|message| message.count(&mut state.retired));
        state.retired.dropped.decode += dropped;
        let left = state.requeued.without_key();
        drop(state);
        if has_placed_keyed {
            // Senders wait until no other message with a key does.
            self.readiness.on_change();
        }
        if dropped > 0 {
            warn!(namespace = %self.namespace, messages = dropped, "messages dropped: they are too large for the other receivers, or cannot be encoded");
        }
        self.routes.load().iter().for_each(Route::run_deferred_effects);
        if left > 0 {
            self.ask_for_credit();
        }
        if self.has_workers.load(Ordering::Relaxed) {
            // Slots may have been kept for messages that have gone elsewhere.
            self.release_places();
        }
        if let Some(free_at) = free_at {
            self.look_again_at(free_at);
        }
        if !given_up.is_empty() {
            self.give_up(given_up);
            self.on_settled();
        }
    }

    /// Assigns messages to lanes with credit, oldest first, until the first one that may go anywhere finds none. Does
    /// nothing if no message could be assigned. `keyed`: what became of messages with a key.
    fn look_at_requeued(&self, state: &mut State, keyed: Vec<Placed>) -> Looked {
        let (mut looked, mut restricted) = (Looked::default(), Vec::new());
        keyed.into_iter().for_each(|placed| looked.add(placed));
        // Types that one of `restricted` will describe to its receiver, for those behind it.
        let mut soon_described = Vec::new();
        let is_flushing = state.flushes.are_waiting();
        let routes = self.routes.load();
        if !state.requeued.has_changed()
            && !self.has_place_for(&state.requeued, &self.usable(&routes))
        {
            return looked;
        }
        loop {
            let Some(message) = state.requeued.pop_front() else {
                state.requeued.on_looked_at();
                break;
            };
            match self.place(message, &self.usable(&routes), Offer::WithCredit, is_flushing) {
                Placed::Nowhere(message) if message.destination != Destination::Any => {
                    let described = message.type_id().filter(|_| message.describes_itself());
                    soon_described.extend(described.filter(|of| !soon_described.contains(of)));
                    restricted.push(message);
                }
                Placed::Nowhere(message) => {
                    state.requeued.push_front(message);
                    break;
                }
                Placed::Unreadable(message)
                    if message.type_id().is_some_and(|of| soon_described.contains(&of)) =>
                {
                    restricted.push(message);
                }
                placed => looked.add(placed),
            }
        }
        looked.free_at = restricted.iter().filter_map(|message| message.free_at).min();
        restricted.into_iter().rev().for_each(|message| state.requeued.push_front(message));
        looked
    }

    /// Whether a lane has credit that some of the messages may use.
    fn has_place_for(&self, requeued: &RequeuedMessages, routes: &[Route]) -> bool {
        // Without another receiver, a message may return to the one that it avoids.
        routes.iter().any(|route| {
            let may_go = routes.len() == 1 || requeued.may_go_to(route.receiver());
            may_go && route.has_credit()
        })
    }

    /// Accepts a message that no lane has credit for. It is assigned to the first lane that has some.
    pub(in crate::router) fn keep(&self, message: Requeued) {
        let mut state = self.lock_requeued();
        state.retired.accepted += 1;
        if message.is_keyed() {
            state.requeued.push_keyed(message);
        } else {
            state.requeued.extend(vec![message]);
        }
        drop(state);
        self.place_requeued();
    }

    /// Spawns a task that re-examines the messages without a lane at the time `until`, when some may be due or may go
    /// to another receiver. Does nothing if another task will do so by then.
    pub(in crate::router) fn look_again_at(&self, until: Instant) {
        let mut next = self.next_look.lock();
        if next.is_some_and(|next| next <= until) {
            return;
        }
        *next = Some(until);
        drop(next);
        let (router, stopping) = (self.me.clone(), self.peers.shared.stopping.clone());
        self.peers.shared.spawn(async move {
            stopping.run_until_cancelled(sleep_until(until)).await;
            if let Some(router) = router.upgrade() {
                router.next_look.lock().take_if(|next| *next == until);
                router.state.lock().requeued.on_lanes_changed();
                router.end_pauses();
                router.end_waits();
            }
        });
    }

    /// Puts a message into the first lane with credit to a receiver that may have it. From its `free_at` on, or if there
    /// is only one lane, that is any. `is_flushing`: the receiver must report the message at once when it has taken it.
    pub(in crate::router) fn place(
        &self,
        mut message: Requeued,
        routes: &[Route],
        offer: Offer,
        is_flushing: bool,
    ) -> Placed {
        let (mut is_too_large, mut is_readable) = (false, false);
        if message.free_at.is_some_and(|at| at <= Instant::now() || routes.len() == 1) {
            message.lift_pause();
        }
        // Another receiver could not decode it, and the next one must not take it for something else.
        let must_describe = matches!(message.destination, Destination::Unreadable(_))
            || !routes.iter().any(|route| route.understands(&message)) && !routes.is_empty();
        for route in routes {
            let may_go = message.destination.includes(route.receiver());
            let is_told = !must_describe || route.can_describe(&message);
            if !may_go || !is_told || !route.understands(&message) {
                continue;
            }
            is_readable = true;
            match route {
                Route::Remote(lane) => {
                    let adopted = lane.update(|out| {
                        offer.is_admitted(out).then(|| {
                            self.on_moved(&message, route);
                            let adopted = out.lane.accept_requeued(&message, self.max_message);
                            if is_flushing {
                                out.lane.request_flush();
                            }
                            out.on_more();
                            adopted
                        })
                    });
                    match adopted {
                        Some(Ok(())) => return Placed::Copied(message),
                        // Another receiver may take larger ones.
                        Some(Err(EncodeFault::TooLarge { .. })) => is_too_large = true,
                        Some(Err(EncodeFault::Encode(_))) => return Placed::Unencodable(message),
                        None => {}
                    }
                }
                Route::Local(lane) if offer.is_admitted_locally(lane) => {
                    self.on_moved(&message, route);
                    match lane.put_requeued(message) {
                        Ok(()) => return Placed::Moved,
                        Err(refused) => message = *refused,
                    }
                }
                Route::Local(_) => {}
            }
        }
        if is_too_large {
            // A message that waited for a receiver of larger ones would hold up all others.
            Placed::Unencodable(message)
        } else if must_describe && !is_readable {
            Placed::Unreadable(message)
        } else {
            Placed::Nowhere(message)
        }
    }

    /// Gives all jobs that wait for a worker back to their queue.
    pub(crate) fn recall(&self) {
        if self.requeued.load(Ordering::Acquire) == 0 {
            return;
        }
        let mut state = self.lock_requeued();
        let jobs: Vec<_> = state.requeued.take_all().into_iter().map(GivenUp::recalled).collect();
        jobs.iter().for_each(|job| job.count(&mut state.retired));
        drop(state);
        self.give_up(jobs);
        self.release_places();
        self.on_settled();
    }

    /// Drops all requeued messages, as no receiver will get them.
    pub(crate) fn drop_requeued(&self) {
        let mut state = self.lock_requeued();
        let mut dropped = state.requeued.take_all();
        dropped.extend(state.delayed.take_all());
        let unknown = dropped
            .iter()
            .filter(|message| message.outcome_if_dropped() == Outcome::Unknown)
            .count();
        state.retired.unknown += unknown as u64;
        state.retired.dropped.no_receiver += (dropped.len() - unknown) as u64;
        drop(state);
        dropped.iter().for_each(|message| message.settle_receipt(message.outcome_if_dropped()));
        self.on_settled();
    }
}

/// The result of a pass over all requeued messages.
#[derive(Default)]
struct Looked {
    /// Messages that the router need not keep any more.
    done: Vec<Requeued>,
    /// How many could not be encoded, or were too large.
    dropped: u64,
    /// Messages that no receiver can decode.
    unreadable: Vec<Requeued>,
    /// When the first of the others may go to another receiver.
    free_at: Option<Instant>,
}

impl Looked {
    /// Records what became of a message that is not requeued any more.
    fn add(&mut self, placed: Placed) {
        match placed {
            Placed::Moved => {}
            Placed::Copied(message) => self.done.push(message),
            Placed::Unreadable(message) => self.unreadable.push(message),
            Placed::Nowhere(message) | Placed::Unencodable(message) => {
                self.dropped += 1;
                message.settle_receipt(Outcome::Undecodable);
                self.done.push(message);
            }
        }
    }
}

/// Which lanes may accept a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::router) enum Offer {
    /// Those with credit.
    WithCredit,
    /// Also one without credit, if no other message waits there: for messages that only one receiver may get.
    Ahead,
}

impl Offer {
    /// Whether a lane to another process may accept the message. This node holds that anyway: more memory is not needed.
    fn is_admitted(self, out: &mut OutLaneState) -> bool {
        match self {
            Self::WithCredit => out.admission() != Err(Missing::Credit),
            Self::Ahead => out.admit_ahead_or_ask(),
        }
    }

    /// As [`is_admitted`](Self::is_admitted), for a lane within this process.
    fn is_admitted_locally(self, lane: &LocalLane) -> bool {
        match self {
            Self::WithCredit => lane.credit() > 0,
            Self::Ahead => lane.may_put_ahead_or_ask(),
        }
    }
}

/// The result of an attempt to assign a requeued message.
pub(in crate::router) enum Placed {
    /// The message is in a lane of this process.
    Moved,
    /// Its bytes are in a lane to another process.
    Copied(Requeued),
    /// No lane has credit.
    Nowhere(Requeued),
    /// All receivers have failed to decode the message.
    Unreadable(Requeued),
    /// The message cannot be encoded, or is too large for the receivers with credit.
    Unencodable(Requeued),
}
