//! The load balancing strategies other than round robin: see [`Pick`].

use std::sync::Arc;

use crate::{
    Pick,
    peers::{OutLane, OutLaneState},
    router::{LocalLane, Route, Router, admission::Claim},
};

impl Router {
    /// Calls `visit` with each of the lanes, the one that `pick` prefers first, until it returns something.
    pub(in crate::router) fn visit_picked<R>(
        &self,
        pick: Pick,
        routes: &[Route],
        mut visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let first = match pick {
            // They are in this order.
            Pick::Nearest => return routes.iter().find_map(visit),
            Pick::RoundRobin => None,
            Pick::Random => Some(&routes[scatter(self.next_of(usize::MAX)) % routes.len()]),
            Pick::LeastBusy => self.least_busy(routes),
        };
        // If that one has no credit, this requests some of each, as for any message.
        first.and_then(&mut visit).or_else(|| self.visit_in_turn(routes, visit))
    }

    /// The lane with the fewest unsettled messages or unanswered calls, among those with credit. Of equals, the next in
    /// turn.
    fn least_busy<'a>(&self, routes: &'a [Route]) -> Option<&'a Route> {
        let (mut at, counts_calls) = (self.next_of(routes.len()), self.namespace.is_service());
        let (mut least, mut least_load) = (usize::MAX, u64::MAX);
        for _ in 0..routes.len() {
            match routes[at].load(counts_calls) {
                Some(0) => return routes.get(at),
                Some(load) if load < least_load => (least, least_load) = (at, load),
                _ => {}
            }
            at = if at + 1 == routes.len() { 0 } else { at + 1 };
        }
        routes.get(least)
    }
}

impl Route {
    /// Returns the lane's number of unsettled messages or, with `calls`, of unanswered calls. If the lane has no credit
    /// for another, returns `None` and requests some: a worker lends slots only to lanes that want them, so the least
    /// busy worker may have lent none.
    #[inline]
    fn load(&self, calls: bool) -> Option<u64> {
        let unsettled = match self {
            Self::Remote(lane) => lane.load().or_else(|| ask_for_credit(lane))?,
            Self::Local(lane) => local_load(lane)?,
        };
        Some(if calls { self.open_calls() as u64 } else { unsettled })
    }
}

#[cold]
fn ask_for_credit(lane: &Arc<OutLane>) -> Option<u64> {
    lane.update(OutLaneState::admit_or_ask);
    None
}

#[inline(never)]
fn local_load(lane: &LocalLane) -> Option<u64> {
    // A worker in this process lends a slot at once.
    lane.may_claim_or_ask(Claim::FirstInLine).then(|| lane.settled_and_open().1)
}

/// Mixes the bits of a number, so that numbers in a row seem random (splitmix64).
fn scatter(number: usize) -> usize {
    let mut mixed = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) as usize
}
