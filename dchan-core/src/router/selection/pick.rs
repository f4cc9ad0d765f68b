//! The load balancing strategies other than round robin: see [`Pick`].

use crate::{
    Pick,
    peers::OutLaneState,
    router::{Route, Router, admission::Claim},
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
            Pick::LeastBusy => {
                let least = self.least_busy(routes);
                let found = least.and_then(&mut visit);
                if let Some(Route::Remote(lane)) = least {
                    lane.on_picked(found.is_some());
                }
                return found.or_else(|| self.visit_in_turn(routes, visit));
            }
        };
        // If that one has no credit, this requests some of each, as for any message.
        first.and_then(&mut visit).or_else(|| self.visit_in_turn(routes, visit))
    }

    /// The lane with the fewest unsettled messages or unanswered calls, among those with credit. Of equals, the next in
    /// turn.
    fn least_busy<'a>(&self, routes: &'a [Route]) -> Option<&'a Route> {
        let (before, after) = routes.split_at(self.next_of(routes.len()));
        let mut least = None;
        for route in after.iter().chain(before) {
            let Some(load) = route.load(self.namespace.is_service()) else { continue };
            if load == 0 {
                return Some(route);
            }
            if least.is_none_or(|(_, known)| load < known) {
                least = Some((route, load));
            }
        }
        least.map(|(route, _)| route)
    }
}

impl Route {
    /// Returns the lane's number of unsettled messages or, with `calls`, of unanswered calls. If the lane has no credit
    /// for another, returns `None` and requests some: a worker lends slots only to lanes that want them, so the least
    /// busy worker may have lent none.
    fn load(&self, calls: bool) -> Option<u64> {
        let open_calls = calls.then(|| self.open_calls() as u64);
        match self {
            Self::Remote(lane) => {
                let load = lane.load().map(|unsettled| open_calls.unwrap_or(unsettled));
                if load.is_none() {
                    lane.update(OutLaneState::admit_or_ask);
                }
                load
            }
            Self::Local(lane) => {
                let load = || open_calls.unwrap_or_else(|| lane.settled_and_open().1);
                // A worker in this process lends a slot at once.
                lane.may_claim_or_ask(Claim::FirstInLine).then(load)
            }
        }
    }
}

/// Mixes the bits of a number, so that numbers in a row seem random (splitmix64).
fn scatter(number: usize) -> usize {
    let mut mixed = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) as usize
}
