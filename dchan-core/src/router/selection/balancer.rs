//! The load balancing strategies: round robin, least busy, random, nearest, and the power of two choices for calls.
//!
//! A strategy only decides the order in which lanes are offered a message. The first lane with credit gets it. The
//! *load* of a lane is its number of unsettled messages or, for requests, of unanswered calls. A client that
//! asks for the least busy server goes by the [busy slots](super::least_busy) of the servers instead.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use super::least_busy::least_busy_with_slot;
use crate::{
    Pick,
    lane::Destination,
    peers::{OutLane, OutLaneState},
    router::{LocalLane, Route, admission::Claim, breaker::Breaker},
};

/// The load balancing strategy of a router, and whose turn it is.
pub(in crate::router) struct Balancer {
    /// The position of the next lane in turn, modulo the number of lanes.
    next: AtomicUsize,
    /// The strategy that the senders have asked for. `None` selects the default of senders or clients.
    pick: Option<Pick>,
    /// The messages are requests, so the load of a lane is its number of unanswered calls.
    counts_calls: bool,
}

impl Balancer {
    /// Creates a balancer whose first turn goes to the lane at position `first`, modulo the number of lanes.
    pub(in crate::router) fn new(pick: Option<Pick>, counts_calls: bool, first: usize) -> Self {
        Self { next: AtomicUsize::new(first), pick, counts_calls }
    }

    /// Whether the messages are requests that go to the server with the fewest busy slots.
    #[inline]
    pub(in crate::router) fn follows_load(&self) -> bool {
        self.counts_calls && self.pick == Some(Pick::LeastBusy)
    }

    /// Calls `visit` with each lane, the preferred one first, until it returns something. Leaves out the lanes that the
    /// circuit breaker skips.
    #[inline]
    pub(in crate::router) fn visit<R>(
        &self,
        routes: &[Route],
        breaker: &Breaker,
        mut visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        match (routes, self.pick) {
            ([], _) => None,
            ([only], _) => visit(only),
            (several, _) if breaker.has_pauses() => self.visit_usable(several, breaker, visit),
            (several, None) => self.visit_in_turn(several, visit),
            (several, Some(pick)) => self.visit_picked(pick, several, visit),
        }
    }

    /// As [`visit`](Self::visit), for a request to `destination`.
    #[inline]
    pub(in crate::router) fn visit_servers<R>(
        &self,
        routes: &[Route],
        breaker: &Breaker,
        destination: &Destination,
        mut visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        if *destination != Destination::Any {
            return self.visit_some(routes, breaker, destination, visit);
        }

        // The default strategy of clients compares any two servers, so it applies only if all may get the request.
        let compares_two = self.pick.is_none() && !breaker.has_pauses();
        if compares_two
            && let Some(route) = self.less_busy_of_two(routes)
            && let Some(found) = visit(route)
        {
            return Some(found);
        }

        self.visit(routes, breaker, visit)
    }

    /// As [`visit`](Self::visit), with only the lanes to `destination`. The strategy would otherwise prefer a server
    /// that the request avoids, and leave the choice among the others to chance.
    #[cold]
    fn visit_some<R>(
        &self,
        routes: &[Route],
        breaker: &Breaker,
        destination: &Destination,
        visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let mut allowed = breaker.usable(routes).into_owned();
        allowed.retain(|route| destination.includes(route.receiver()));
        self.visit_usable(&allowed, breaker, visit)
    }

    /// Round robin: calls `visit` with each of several lanes, the next in turn first, until it returns something.
    #[inline]
    fn visit_in_turn<R>(
        &self,
        routes: &[Route],
        visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let (before, after) = routes.split_at(self.take_turn(routes.len()));
        after.iter().chain(before).find_map(visit)
    }

    /// Calls `visit` with each of several lanes, the one that `pick` prefers first, until it returns something.
    fn visit_picked<R>(
        &self,
        pick: Pick,
        routes: &[Route],
        mut visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let preferred = match pick {
            // The router keeps the lanes sorted by their round-trip times.
            Pick::Nearest => return routes.iter().find_map(visit),
            Pick::RoundRobin => None,
            // With `usize::MAX` lanes, the turn is just a counter, which `scatter` makes look random.
            Pick::Random => Some(&routes[scatter(self.take_turn(usize::MAX)) % routes.len()]),
            Pick::LeastBusy if self.follows_load() => {
                let (before, after) = routes.split_at(self.take_turn(routes.len()));
                least_busy_with_slot(after.iter().chain(before))
            }
            Pick::LeastBusy => self.least_busy(routes),
        };

        // If the preferred lane has no credit, all lanes are tried in turn, which also requests credit for each.
        preferred.and_then(&mut visit).or_else(|| self.visit_in_turn(routes, visit))
    }

    /// As [`visit`](Self::visit), if only some receivers may get the message.
    #[cold]
    fn visit_usable<R>(
        &self,
        routes: &[Route],
        breaker: &Breaker,
        visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let usable = breaker.usable(routes);
        let are_all_paused = breaker.has_pauses() && !breaker.has_healthy();
        if are_all_paused || usable.len() < 2 {
            // Without a healthy receiver, the breaker has sorted the lanes, the least bad first.
            return usable.iter().find_map(visit);
        }

        let default = if self.counts_calls {
            Pick::LeastBusy
        } else {
            Pick::RoundRobin
        };
        self.visit_picked(self.pick.unwrap_or(default), &usable, visit)
    }

    /// Returns the lane with the lowest load among those with credit. Of equal lanes, the next in turn wins.
    fn least_busy<'a>(&self, routes: &'a [Route]) -> Option<&'a Route> {
        let mut position = self.take_turn(routes.len());
        // Out of range, so that the result is `None` if no lane has credit.
        let mut least_position = usize::MAX;
        let mut least_load = u64::MAX;

        for _ in 0..routes.len() {
            match routes[position].load_or_ask(self.counts_calls) {
                Some(0) => return routes.get(position),
                Some(load) if load < least_load => {
                    least_position = position;
                    least_load = load;
                }
                _ => {}
            }
            position = if position + 1 == routes.len() { 0 } else { position + 1 };
        }
        routes.get(least_position)
    }

    /// Compares the next lane in turn with one other, and returns the one with fewer unanswered calls (a deterministic
    /// variant of the power of two choices). Returns `None` if there are fewer than two lanes. Slow calls are spread
    /// nearly as evenly as by comparing all lanes, and fast calls go round robin.
    fn less_busy_of_two<'a>(&self, routes: &'a [Route]) -> Option<&'a Route> {
        let lanes = routes.len();
        if lanes < 2 {
            return None;
        }

        // The distance between the two lanes changes with each round. If they were always neighbours, two servers would
        // never share the work of a third.
        let position = self.take_turn(lanes);
        let round = self.next.load(Ordering::Relaxed) / lanes;
        let distance = 1 + round % (lanes - 1);
        let in_turn = &routes[position];
        let other = &routes[(position + distance) % lanes];

        if other.open_calls() < in_turn.open_calls() {
            Some(other)
        } else {
            Some(in_turn)
        }
    }

    /// Returns the position of the lane whose turn it is, among so many `lanes`, and passes the turn on. Two threads
    /// may get the same position: an exact count would cost each message more than it is worth.
    fn take_turn(&self, lanes: usize) -> usize {
        let next = self.next.load(Ordering::Relaxed);
        self.next.store(next.wrapping_add(1), Ordering::Relaxed);
        next % lanes
    }
}

impl Route {
    /// Returns the lane's number of unsettled messages or, with `counts_calls`, of unanswered calls. If the lane has no
    /// credit for another message, returns `None` and requests some: a worker lends slots only to lanes that want them,
    /// so the least busy worker may have lent none.
    #[inline]
    pub(in crate::router) fn load_or_ask(&self, counts_calls: bool) -> Option<u64> {
        let unsettled = match self {
            Self::Remote(lane) => {
                let Some(unsettled) = lane.load() else {
                    ask_for_credit(lane);
                    return None;
                };
                unsettled
            }
            Self::Local(lane) => local_load_or_ask(lane)?,
        };
        Some(if counts_calls {
            self.open_calls() as u64
        } else {
            unsettled
        })
    }
}

#[cold]
fn ask_for_credit(lane: &Arc<OutLane>) {
    lane.update(OutLaneState::admit_or_ask);
}

#[inline(never)]
fn local_load_or_ask(lane: &LocalLane) -> Option<u64> {
    // A worker in this process lends a free slot as soon as it is asked, so the lane may have credit after the request.
    if !lane.may_claim_or_ask(Claim::FirstInLine) {
        return None;
    }
    Some(lane.progress().unsettled)
}

/// Mixes the bits of a number, so that numbers in a row seem random (splitmix64).
fn scatter(number: usize) -> usize {
    let mut mixed = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) as usize
}
