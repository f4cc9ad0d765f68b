//! Unanswered calls: counted for each lane, so that clients can choose the less busy server, and withdrawn when their
//! callers stop waiting. Also what the queue for one particular server needs of the router.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use super::{Outgoing, Unassigned};
use crate::{
    ReceiverId,
    lane::{Destination, ReceiptCell, Target},
    router::{Route, Router, admission::Claim, encode::is_encoding, fate::Reason},
};

/// A request that is in a lane. Its call counts as open there until this value is dropped.
pub(crate) struct OpenCall {
    pub(crate) target: Target,
    route: Route,
}

impl OpenCall {
    /// Counts one more unanswered call in the lane, until the returned value is dropped.
    pub(super) fn begin(route: &Route, target: Target) -> Self {
        route.calls().fetch_add(1, Ordering::Relaxed);
        Self { target, route: route.clone() }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.route.calls().fetch_sub(1, Ordering::Relaxed);
    }
}

impl Router {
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
        let bytes = message.measure(self.max_message);
        message.result(bytes.map(u64::from))
    }

    /// Counts one more message as waiting for the servers of `destination`, until the result is dropped.
    pub(crate) fn keep_slots_for<'a>(&'a self, destination: &'a Destination) -> impl Send + 'a {
        self.begin_waiting_for(destination)
    }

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

            // Only a lane to another process has unsent requests. A local lane puts them straight into the inbox.
            for route in dispatch.state.all_lanes() {
                if let Route::Remote(lane) = route
                    && lane.receiver == target.receiver
                {
                    let is_withdrawn = lane.update(|out| out.lane.withdraw(receipt));
                    if is_withdrawn {
                        return None;
                    }
                }
            }
            Some(target)
        })
    }
}

impl Route {
    /// How many calls in this lane are not answered.
    pub(super) fn open_calls(&self) -> usize {
        self.calls().load(Ordering::Relaxed)
    }

    fn calls(&self) -> &AtomicUsize {
        match self {
            Self::Remote(lane) => &lane.open_calls,
            Self::Local(lane) => &lane.open_calls,
        }
    }
}
