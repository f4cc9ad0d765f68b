//! Chooses the lane for each message. The default is round robin over the lanes that [admit](super::admission) it.

mod open_call;
mod outgoing;
mod reserved;

use std::sync::{Arc, atomic::Ordering};

pub(super) use self::outgoing::{begin_type, is_named};
pub(crate) use self::{open_call::OpenCall, outgoing::Outgoing, reserved::Reserved};
use super::{LocalLane, Route, Router, admission::Claim};
use crate::{
    Pick,
    lane::{Destination, Target},
    peers::{OutLane, OutLaneState},
};

/// Why no lane has accepted a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unassigned {
    /// No lane has credit beyond what waiting messages need.
    Full,
    /// The router is closed.
    Closed,
    /// The message cannot be encoded, or is too large: see [`Outgoing::fault`].
    Faulty,
}

impl Router {
    /// Puts a message into the next lane in turn that has credit beyond what waiting messages need.
    pub(crate) fn assign(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;
        let found = self.first_lane(|route, claim| self.put(route, message, claim));
        message.result(found)
    }

    /// Puts a message into a lane, and waits in line until one has credit. Returns an error only if the router is
    /// closed, or if no lane can accept the message.
    pub(crate) async fn assign_in_line(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let found = self.first_lane_in_line(|route, claim| self.put(route, message, claim)).await;
        if found.is_none() {
            Err(Unassigned::Closed)
        } else {
            message.result(found)
        }
    }

    /// As [`assign`](Self::assign), for a sender that does not wait in line if it gets [`Unassigned::Full`]. Then also
    /// requests what lanes lack to accept the messages that wait.
    pub(crate) fn assign_now(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let assigned = self.assign(message);
        if assigned == Err(Unassigned::Full) {
            self.ask_for_credit();
        }
        assigned
    }

    /// Puts a message into a lane to a receiver of `destination` that has credit. Returns `Full` whenever other messages
    /// wait: one task may have sent both, and rely on their order.
    pub(crate) fn assign_to(
        &self,
        destination: &Destination,
        message: &mut Outgoing,
    ) -> Result<OpenCall, Unassigned> {
        message.check_not_encoding()?;
        if self.is_closed() {
            return Err(Unassigned::Closed);
        }
        if self.credit_needed() > 0 {
            return Err(Unassigned::Full);
        }
        let claim = Claim::Beyond(0);
        let found = self.routes.look(|routes| {
            let has_own_choice = self.pick.is_some()
                || self.has_pauses.load(Ordering::Relaxed)
                || *destination != Destination::Any;
            let idle = if has_own_choice { None } else { self.less_busy(routes) };
            idle.and_then(|route| self.put_to(destination, route, message, claim))
                .or_else(|| {
                    self.visit(routes, |route| self.put_to(destination, route, message, claim))
                })
        });
        message.result(found)
    }

    /// Compares the next lane in turn with one other, and returns the one with fewer unanswered calls (a deterministic
    /// variant of the power of two choices). Returns `None` if there are fewer than two lanes. Slow calls are spread
    /// nearly as evenly as by comparing all lanes, and fast calls go round robin.
    fn less_busy<'a>(&self, routes: &'a [Route]) -> Option<&'a Route> {
        let (first, others) = routes
            .len()
            .checked_sub(1)
            .filter(|others| *others > 0)
            .map(|others| (self.next_of(routes.len()), others))?;
        // The distance between the two varies: if they were always neighbours, two servers would never share the work
        // of a third.
        let second =
            (first + 1 + self.next.load(Ordering::Relaxed) / routes.len() % others) % routes.len();
        let [first, second] = [&routes[first], &routes[second]];
        Some(if second.open_calls() < first.open_calls() {
            second
        } else {
            first
        })
    }

    /// Waits until a receiver of `destination` has credit, and puts a request into its lane. The call counts as open
    /// there until the result is dropped. Only a request for any receiver waits in line. One for a single receiver may
    /// go [ahead of the credit](Self::put_ahead). Returns [`Unassigned::Full`] if there is no lane to that receiver.
    pub(crate) async fn assign_to_in_line(
        &self,
        destination: &Destination,
        message: &mut Outgoing,
    ) -> Result<OpenCall, Unassigned> {
        let mut put = |route: &Route, claim| self.put_to(destination, route, message, claim);
        let found = match destination {
            Destination::Any => self.first_lane_in_line(put).await,
            Destination::Only(receiver) => {
                // Only the receiver's first answer tells whether it understands schemas and headers.
                let put =
                    |route: &Route| route.has_answered().then(|| put(route, Claim::OneAhead))?;
                self.put_ahead(*receiver, put).await
            }
            _ => self.first_lane_beside_line(destination, put).await,
        };
        if found.is_none() && self.is_closed() {
            return Err(Unassigned::Closed);
        }
        message.result(found)
    }

    /// The receivers to which there are lanes, one on each node. Some may not have answered yet, or lack credit.
    pub(crate) fn targets(&self) -> Vec<Target> {
        let mut targets: Vec<_> =
            self.routes.load().iter().map(|route| self.target(route)).collect();
        targets.sort_by_key(|target| (target.node, target.receiver));
        targets.dedup_by_key(|target| target.node);
        targets
    }

    /// The receiver that a lane leads to, and its node.
    pub(super) fn target(&self, route: &Route) -> Target {
        let node = match route {
            Route::Remote(lane) => lane.node,
            Route::Local(_) => self.peers.shared.me.id,
        };
        Target { node, receiver: route.receiver() }
    }

    /// Puts a message into a lane if that leads to a receiver of `destination` and has credit. Returns the call, which
    /// counts as open in this lane until it is dropped.
    fn put_to(
        &self,
        destination: &Destination,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
    ) -> Option<OpenCall> {
        let may_have = destination.includes(route.receiver());
        let put = may_have.then(|| self.put(route, message, claim)).flatten();
        put.map(|()| OpenCall::begin(route, self.target(route)))
    }

    /// Calls `visit` with each lane, the next in turn first, until it returns something. A lane that was added a moment
    /// ago may be missing, but senders in line find it.
    #[inline]
    fn first_lane<R>(&self, mut visit: impl FnMut(&Route, Claim) -> Option<R>) -> Option<R> {
        let claim = Claim::Beyond(self.credit_needed());
        self.routes.look(|routes| self.visit(routes, |route| visit(route, claim)))
    }

    /// Waits in line, and calls `visit` with each lane until it returns something. `None` if the router is closed.
    async fn first_lane_in_line<R>(
        &self,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        self.wait_in_line(|| {
            self.visit(&self.routes.load(), |route| visit(route, Claim::FirstInLine))
        })
        .await
    }

    /// Waits beside the line, and calls `visit` with each lane until it returns something. `None` if the router is
    /// closed. For messages that only some lanes may accept, as these would hold up the line.
    async fn first_lane_beside_line<R>(
        &self,
        destination: &Destination,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let _waiting = self.begin_waiting_for(destination);
        let mut found = None;
        let is_over = || {
            found = self.visit(&self.routes.load(), |route| visit(route, Claim::FirstInLine));
            found.is_some() || self.is_closed()
        };
        self.changes.wait_until(is_over).await;
        found
    }

    /// Calls `visit` with each of the lanes, the next in turn or the one that senders prefer first, until it returns
    /// something.
    #[inline]
    fn visit<R>(&self, routes: &[Route], mut visit: impl FnMut(&Route) -> Option<R>) -> Option<R> {
        match (routes, self.pick) {
            ([], _) => None,
            ([only], _) => visit(only),
            (several, _) if self.has_pauses.load(Ordering::Relaxed) => {
                self.visit_usable(several, visit)
            }
            (several, None) => self.visit_in_turn(several, visit),
            (several, Some(pick)) => self.visit_picked(pick, several, visit),
        }
    }

    /// Calls `visit` with each of several lanes, the next in turn first, until it returns something.
    #[inline]
    fn visit_in_turn<R>(
        &self,
        routes: &[Route],
        visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let (before, after) = routes.split_at(self.next_of(routes.len()));
        after.iter().chain(before).find_map(visit)
    }

    /// Passes the turn on, and returns the position of the lane that has it, among `lanes`. Two threads may get the
    /// same one: an exact count would cost each message more than that is worth.
    fn next_of(&self, lanes: usize) -> usize {
        let next = self.next.load(Ordering::Relaxed);
        self.next.store(next.wrapping_add(1), Ordering::Relaxed);
        next % lanes
    }

    // ---- the strategies other than round robin ----

    /// Asks each worker for slots, and waits until all have lent some, unless there is no choice.
    pub(crate) async fn wait_for_places(&self) {
        let have_all_lent = || {
            let routes = self.routes.load();
            // Counted, so that all are asked at once.
            routes.len() < 2
                || routes.iter().filter(|route| route.load(false).is_none()).count() == 0
        };
        self.changes.wait_until(have_all_lent).await;
    }

    /// Returns the number of messages that all lanes may accept now.
    pub(crate) fn credit(&self) -> u64 {
        self.routes.load().iter().map(Route::credit).fold(0, u64::saturating_add)
    }

    /// Calls `visit` with each of the lanes, the one that `pick` prefers first, until it returns something.
    pub(super) fn visit_picked<R>(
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
