//! What clients call to put a request into a lane, to withdraw it, and to report its outcome.
//!
//! A *request* is the message of a call, and may be restricted to some servers by its `Destination`. It enters its lane
//! as any other message does ([`send`](super::send)). This file adds the order of the requests that wait
//! (`request_order`), and tells the `breaker` how calls have ended.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{Router, send::WaitingSender};
use crate::{
    ReceiverId,
    base::Erased,
    lane::{Destination, ReceiptCell, Target},
    router::{
        OpenCall, Outgoing, Route, Unassigned,
        admission::{Claim, RestrictedRequest},
        encode::is_encoding,
        fate::Reason,
    },
};

impl Router {
    // ---- without waiting ----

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
        if self.ask_least_busy(destination).is_some() {
            return Err(Unassigned::Full);
        }

        let claim = Claim::Beyond(0);
        let found = self.routes.with_snapshot(|routes| {
            self.balancer.visit_servers(routes, &self.breaker, destination, |route| {
                self.put_request(destination, route, message, claim)
            })
        });
        message.result(found)
    }

    /// Puts a request into the lane to `server`, if that has credit and no other message waits for it. Unlike with
    /// [`assign_to`](Self::assign_to), requests that wait for other servers make no difference.
    pub(crate) fn assign_only(
        &self,
        server: ReceiverId,
        message: &mut Outgoing,
    ) -> Result<OpenCall, Unassigned> {
        message.check_not_encoding()?;
        if self.is_closed() {
            return Err(Unassigned::Closed);
        }
        if self.credit_needed_at(server) > 0 || self.request_order.has_request_for(server) {
            return Err(Unassigned::Full);
        }

        let route = self.routes.find(server).ok_or(Unassigned::Full)?;
        let found = self.put_request(&Destination::Only(server), &route, message, Claim::Beyond(0));
        message.result(found)
    }

    /// Returns the encoded size of a request or an answer, or an error if no lane could ever accept it.
    pub(crate) fn measure(&self, message: &mut Outgoing) -> Result<u64, Unassigned> {
        message.check_not_encoding()?;
        let bytes = message.measure(self.max_message());
        message.result(bytes.map(u64::from))
    }

    /// The receivers to which there are lanes, one on each node. Some may not have answered yet, or lack credit.
    pub(crate) fn targets(&self) -> Vec<Target> {
        self.routes.targets(&self.peers.shared)
    }

    /// Whether a server of `destination` has answered its lane, and is not skipped by the circuit breaker.
    pub(crate) fn has_usable_server(&self, destination: &Destination) -> bool {
        self.routes.load().iter().any(|route| {
            let server = route.receiver();
            destination.includes(server)
                && !self.breaker.skips(server)
                && route.is_answered_or_ask()
        })
    }

    /// Whether the circuit breaker has paused some servers, and sends their requests to a healthy one.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.breaker.has_pauses() && self.breaker.has_healthy()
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
        Some(OpenCall::begin(route, route.target(&self.peers.shared)))
    }

    // ---- waiting for a slot ----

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

    /// As [`first_lane_in_line`](Self::first_lane_in_line), for a request. Leaves out the servers for which an older
    /// request waits.
    async fn first_lane_in_order<R>(
        &self,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let waiting = WaitingSender::begin(self);
        let place = self.request_order.take_for_any(&self.changes);
        // Two threads could enter the line in another order than that of their places, and then wait for each other.
        place.wait_until_oldest().await;
        self.wait_for_least_busy(&Destination::Any).await;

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
        self.wait_for_least_busy(destination).await;

        let mut found = None;
        self.changes
            .wait_until(|| {
                let routes = self.routes.load();
                found = self.balancer.visit_servers(&routes, &self.breaker, destination, |route| {
                    visit(route, Claim::FirstInLine)
                });
                found.is_some() || self.is_closed()
            })
            .await;
        found
    }

    /// Waits briefly until the least busy server of `destination` has lent a slot, if the client has asked for that
    /// server. The caller counts as waiting, so that the lane keeps the slot.
    async fn wait_for_least_busy(&self, destination: &Destination) {
        let Some(time) = self.ask_least_busy(destination) else {
            return;
        };

        let is_over = || self.is_closed() || self.ask_least_busy(destination).is_none();
        if timeout(time, self.changes.wait_until(is_over)).await.is_err() {
            self.patience.on_miss();
        }
    }

    /// Returns how long a request should wait for a slot of the least busy server, and asks for one. `None` if it need
    /// not wait, or the client has another strategy.
    #[inline]
    fn ask_least_busy(&self, destination: &Destination) -> Option<Duration> {
        if !self.balancer.follows_load() {
            return None;
        }

        let routes = self.routes.load();
        let usable = self.breaker.usable(&routes);
        if usable.len() < 2 {
            return None;
        }
        let allowed = usable.iter().filter(|route| destination.includes(route.receiver()));
        self.patience.ask_least_busy(allowed)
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

    /// Counts one more message as waiting for the servers of `destination`, until the result is dropped.
    pub(crate) fn keep_slots_for<'a>(&'a self, destination: &'a Destination) -> impl Send + 'a {
        self.begin_waiting_for(destination)
    }

    /// Counts a sender that waits beside the line, until the returned value is dropped. Other senders then leave credit
    /// for its message at the receivers of `destination`.
    fn begin_waiting_for<'a>(&'a self, destination: &'a Destination) -> WaitingFor<'a> {
        // The message must be in the total demand for as long as it is excluded from any receiver's share of it.
        let waiting = WaitingSender::begin(self);
        let restricted = self.demand.restrict(destination);
        WaitingFor { _restricted: restricted, _waiting: waiting }
    }

    // ---- the end of a call ----

    /// Tries to withdraw the request with this receipt, which works only while no receiver has it. `first` is the
    /// receiver to which the request went at first.
    ///
    /// Returns `None` if no receiver will run the request. Otherwise returns the receiver that may run it, which the
    /// caller must notify. If that receiver returns the request, no other receiver gets it.
    pub(crate) fn withdraw(&self, receipt: &Arc<ReceiptCell>, first: Target) -> Option<Target> {
        if is_encoding() {
            // This thread may hold the lock of the lane, so only the receiver can stop the request.
            return Some(first);
        }

        self.change(|dispatch| {
            let target = receipt.target().unwrap_or(first);
            receipt.withdraw();

            // A request that a server has returned may wait in the backlog for another one.
            let removed =
                dispatch.remove(|message| message.meta.has_receipt(receipt), &Reason::NoReceiver);
            if removed > 0 {
                return None;
            }

            let is_withdrawn = dispatch.state.lanes.withdraw(receipt, target.receiver);
            if is_withdrawn { None } else { Some(target) }
        })
    }

    /// Records that a server has answered a call, or has failed to. `receipt` belongs to the call's request.
    pub(crate) fn on_call_ended(&self, receipt: &ReceiptCell, has_failed: bool) {
        if !has_failed && !self.breaker.has_failures() {
            return;
        }
        let Some(Target { receiver, .. }) = receipt.target() else {
            return;
        };

        if has_failed {
            // A server has no count of finished jobs. Its successes are reported one by one, below.
            self.change(|dispatch| dispatch.on_failures(receiver, 1, 0));
        } else {
            self.breaker.on_success(receiver, None);
            self.dispatch_if_needed();
        }
    }

    /// Records that the next item of a stream has not come within `timeout`, which opens the circuit breaker of its server
    /// at once (rule `call-stall`). `receipt` belongs to the stream's request.
    pub(crate) fn on_call_stalled(&self, receipt: &ReceiptCell, timeout: Duration) {
        if let Some(Target { receiver, .. }) = receipt.target() {
            self.change(|dispatch| dispatch.on_stall(receiver, timeout));
        }
    }
}

/// Counts a sender as waiting for some of the receivers until it is dropped.
struct WaitingFor<'a> {
    // The fields are dropped in this order, the reverse of that in `begin_waiting_for`.
    _restricted: RestrictedRequest<'a>,
    _waiting: WaitingSender<'a>,
}

/// The place of a request for one server. Dropping it lets the later requests go on.
pub(crate) struct PlaceForOne {
    router: Arc<Router>,
    server: ReceiverId,
    number: u64,
}

impl PlaceForOne {
    /// Takes the place behind all requests that wait.
    pub(crate) fn take(router: &Arc<Router>, server: ReceiverId) -> Self {
        let number = router.request_order.take_for_one(server);
        Self { router: router.clone(), server, number }
    }

    /// Whether no older request for any server waits. The caller keeps the order of those for this server.
    fn is_next(&self) -> bool {
        !self.router.request_order.has_older_for_any(self.number)
    }
}

impl Drop for PlaceForOne {
    fn drop(&mut self) {
        self.router.request_order.release_for_one(self.server, self.number);
        self.router.line.wake_first();
    }
}
