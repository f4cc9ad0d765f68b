//! The entry points through which senders and clients put a message without a key into a lane.
//!
//! A sender first tries without waiting, and then calls the variant `_in_line`, which waits for credit. The
//! [`balancer`] decides the order in which lanes are tried, [`admission`](super::admission) decides whether a lane may
//! accept the message, and [`outgoing`] puts it there.
//!
//! The *line* is the FIFO queue of senders that wait for credit. A `Claim` says which credit a sender may use: the
//! first in line may use any, and a sender that does not wait must leave enough for those that do (`Beyond`). A
//! *request* is the message of a call, and may be restricted to some servers by its `Destination`.
//!
//! `put` and the `visit` closures return `Some` to end the search for a lane. That includes a message which no lane can
//! accept, so each entry point ends with `message.result`, which turns that case into `Faulty`.

mod balancer;
mod open_call;
mod outgoing;
mod reserved;

pub(super) use self::{
    balancer::Balancer,
    outgoing::{Put, is_named, try_begin_type},
};
pub(crate) use self::{open_call::OpenCall, outgoing::Outgoing, reserved::Reserved};
use super::{
    Route, Router,
    admission::{Claim, PlaceForAny, PlaceForOne, WaitingSender},
};
use crate::{
    base::Erased,
    lane::{Destination, Target},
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
        message.result_of_put(found)
    }

    /// Puts a message into a lane, and waits in line until one has credit. Returns an error only if the router is
    /// closed, or if no lane can accept the message.
    pub(crate) async fn assign_in_line(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let found = self.first_lane_in_line(|route, claim| self.put(route, message, claim)).await;
        if found.is_none() {
            return Err(Unassigned::Closed);
        }
        message.result_of_put(found)
    }

    /// As [`assign`](Self::assign), for a sender that does not wait in line if it gets [`Unassigned::Full`]. In that
    /// case, this also requests what lanes lack to accept the messages that wait.
    pub(crate) fn assign_now(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let assigned = self.assign(message);
        if assigned == Err(Unassigned::Full) {
            self.ask_for_credit();
        }
        assigned
    }

    /// Puts a request into a lane to a receiver of `destination` that has credit. Returns `Full` whenever other
    /// messages wait: one task may have sent both, and rely on their order.
    pub(crate) fn assign_to(
        &self,
        destination: &Destination,
        message: &mut Outgoing,
    ) -> Result<OpenCall, Unassigned> {
        message.check_not_encoding()?;
        if self.is_closed() {
            return Err(Unassigned::Closed);
        }
        if self.demand.total() > 0 || !self.request_order.is_empty() {
            return Err(Unassigned::Full);
        }

        let claim = Claim::Beyond(0);
        let found = self.routes.with_snapshot(|routes| {
            // The default strategy of clients compares any two servers, so it applies only if all may get the request.
            let compares_two = !self.balancer.has_pick()
                && !self.breaker.has_pauses()
                && *destination == Destination::Any;
            if compares_two
                && let Some(route) = self.balancer.less_busy_of_two(routes)
                && let Some(call) = self.put_request(destination, route, message, claim)
            {
                return Some(call);
            }

            self.balancer.visit(routes, &self.breaker, |route| {
                self.put_request(destination, route, message, claim)
            })
        });
        message.result(found)
    }

    /// Waits until a receiver of `destination` has credit, and puts a request into its lane. The call counts as open
    /// there until the result is dropped. Only a request for any receiver waits in line, and has a place among the
    /// others.
    pub(crate) fn assign_to_in_line<'a>(
        &'a self,
        destination: &'a Destination,
        message: &'a mut Outgoing,
    ) -> Erased<'a, Result<OpenCall, Unassigned>> {
        Erased::new(async move {
            let put = |route: &Route, claim| self.put_request(destination, route, message, claim);
            let found = if *destination == Destination::Any {
                self.first_lane_in_order(put).await
            } else {
                self.first_lane_beside_line(destination, put).await
            };
            self.result_of_wait(found, message)
        })
    }

    /// Waits until the request with this place is the next for its server and has a slot, and puts it into the lane.
    /// The caller must [keep slots](Self::keep_slots_for) for it. Returns [`Unassigned::Full`] if there is no lane to
    /// that server.
    pub(crate) async fn assign_only_in_order(
        &self,
        place: &PlaceForOne,
        message: &mut Outgoing,
    ) -> Result<OpenCall, Unassigned> {
        let destination = Destination::Only(place.server);
        let mut found = None;
        self.changes
            .wait_until(|| {
                // The lane is looked up each time, because the server may have another one by now.
                let Some(route) = self.routes.find(place.server) else {
                    return true;
                };
                if self.is_closed() {
                    return true;
                }

                // Only the server's first answer tells how large a request may be.
                if route.has_ever_answered() && place.is_next() {
                    found = self.put_request(&destination, &route, message, Claim::FirstInLine);
                }
                found.is_some()
            })
            .await;
        self.result_of_wait(found, message)
    }

    /// Turns the end of a request's wait for a lane into a result.
    fn result_of_wait(
        &self,
        found: Option<OpenCall>,
        message: &Outgoing,
    ) -> Result<OpenCall, Unassigned> {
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

    /// Puts a request into a lane if the lane leads to a receiver of `destination` and has credit. Returns the call,
    /// which counts as open in this lane until it is dropped.
    fn put_request(
        &self,
        destination: &Destination,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
    ) -> Option<OpenCall> {
        if !destination.includes(route.receiver()) {
            return None;
        }

        // `Put::Faulty` must end the search too, so it also returns a call. `Outgoing::result` drops that call.
        self.put(route, message, claim)?;
        Some(OpenCall::begin(route, self.target(route)))
    }

    /// Calls `visit` with each lane, the preferred one first, until it returns something. A lane that was added a
    /// moment ago may be missing, but senders in line find it.
    #[inline]
    fn first_lane<R>(&self, mut visit: impl FnMut(&Route, Claim) -> Option<R>) -> Option<R> {
        let claim = Claim::Beyond(self.demand.total());
        self.routes.with_snapshot(|routes| {
            self.balancer.visit(routes, &self.breaker, |route| visit(route, claim))
        })
    }

    /// Waits in line, and calls `visit` with each lane until it returns something. `None` if the router is closed.
    async fn first_lane_in_line<R>(
        &self,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let waiting = WaitingSender::begin(self);
        self.wait_in_line(waiting, || self.first_lane_or_ask(&mut visit)).await
    }

    /// As [`first_lane_in_line`](Self::first_lane_in_line), for a request. Leaves out the servers for which an older
    /// request waits.
    async fn first_lane_in_order<R>(
        &self,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let waiting = WaitingSender::begin(self);
        let place = PlaceForAny::take(self);
        // Two threads could enter the line in another order than that of their places, and then wait for each other.
        place.wait_until_oldest().await;

        let mut visit_if_next = |route: &Route, claim| {
            if place.is_next_at(route.receiver()) {
                visit(route, claim)
            } else {
                None
            }
        };
        self.wait_in_line(waiting, || self.first_lane_or_ask(&mut visit_if_next)).await
    }

    /// Waits beside the line, and calls `visit` with each lane until it returns something. Returns `None` if the router
    /// is closed. This is for messages that only some lanes may accept, which would hold up the line.
    async fn first_lane_beside_line<R>(
        &self,
        destination: &Destination,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let _waiting = self.begin_waiting_for(destination);

        let mut found = None;
        self.changes
            .wait_until(|| {
                found = self.first_lane_or_ask(&mut visit);
                found.is_some() || self.is_closed()
            })
            .await;
        found
    }

    /// As [`first_lane`](Self::first_lane), for a sender that waits. It sees all present lanes, may use any credit, and
    /// requests what each lane lacks.
    fn first_lane_or_ask<R>(
        &self,
        visit: &mut impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let routes = self.routes.load();
        self.balancer
            .visit(&routes, &self.breaker, |route| visit(route, Claim::FirstInLine))
    }

    // ---- the credit of all lanes, for queues ----

    /// Asks each worker for slots, and waits until all have lent some. Does not wait if there are fewer than two
    /// workers, and so nothing to balance. A slot is a worker's credit for one job.
    pub(crate) async fn wait_for_slots(&self) {
        self.changes.wait_until(|| self.have_all_lent_or_ask()).await;
    }

    fn have_all_lent_or_ask(&self) -> bool {
        let routes = self.routes.load();
        if routes.len() < 2 {
            return true;
        }

        // The loop does not end early, so that all workers are asked at once.
        let mut have_all_lent = true;
        for route in routes.iter() {
            // A lane has a load only if it has credit.
            have_all_lent &= route.load_or_ask(false).is_some();
        }
        have_all_lent
    }

    /// Returns the number of messages that all lanes may accept now.
    pub(crate) fn credit(&self) -> u64 {
        self.routes.load().iter().map(Route::credit).fold(0, u64::saturating_add)
    }
}
