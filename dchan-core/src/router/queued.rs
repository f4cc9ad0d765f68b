//! Routes the jobs of durable queues, which store each job until it is done.
//!
//! The router of a queue differs from other routers in two ways. It sends only to workers, and a failed job returns to
//! its queue, which schedules the next attempt. A job that a worker has returned or lost also returns to the queue if
//! the queue [takes its jobs back](super::Choice::takes_back); otherwise another worker gets it at once.

use bytes::Bytes;

use super::{Route, Router, State, fate::Reason, taps::TapCopy};
use crate::{
    base::retry::RetryPolicy,
    lane::{Destination, Encoding, Message, Meta},
    wire::Flags,
};

impl Router {
    /// Accepts a job from a queue. It waits in the backlog if no worker has a free slot. `message` begins with its
    /// schema, and `earlier` is the number of previous attempts. If the job `may_have_run`, it counts as redelivered even
    /// without any.
    pub(crate) fn send_queued(
        &self,
        message: Vec<u8>,
        earlier: u32,
        may_have_run: bool,
        meta: Meta,
    ) {
        let after_attempt = |flags: Flags, _| flags.with(Flags::REDELIVERED).after_attempt();
        let attempts = 0..earlier.min(RetryPolicy::MAX_ATTEMPTS);
        let flags = attempts.fold(Flags::AT_LEAST_ONCE, after_attempt);
        let flags = if may_have_run {
            flags.with(Flags::REDELIVERED)
        } else {
            flags
        };
        let pieces = vec![Bytes::from(message)];
        let copy = self.is_tapped().then(|| TapCopy::new(pieces.clone(), Some(&meta)));
        let job = Message::encoded(flags, pieces, Encoding::SelfDescribing, meta);
        self.change(|dispatch| dispatch.accept(job));
        self.send_to_taps(copy);
    }

    /// Gives all jobs in the backlog back to their queue.
    pub(crate) fn recall(&self) {
        let reason = |job: &Message| match job.meta.destination {
            Destination::Unreadable(_) => Reason::Unreadable,
            _ => Reason::Recalled,
        };
        self.change(|dispatch| dispatch.clear(reason));
    }

    /// Whether messages may take this lane, which is open.
    pub(super) fn may_use(&self, route: &Route) -> bool {
        !self.choice.is_for_queue()
            || match route {
                Route::Remote(lane) => {
                    route.leads_to_worker() && lane.read(|out| out.lane.takes_schemas())
                }
                Route::Local(lane) => lane.leads_to_worker(),
            }
    }

    /// Adds the lane of a queue if it has turned out to lead to a worker. Returns whether messages may take it.
    pub(super) fn has_found_worker(&self, route: &Route) -> bool {
        let is_known = || self.routes.look(|routes| routes.iter().any(|known| known.is(route)));
        if !is_known() {
            self.reorder();
        }
        is_known()
    }

    /// Waits until each receiver is known to be a worker, to be none, or to be unreachable, unless there is no choice.
    pub(crate) async fn wait_for_workers(&self) {
        let is_added = |route: &Route| self.routes.load().iter().any(|known| known.is(route));
        let is_known = |route: &Route| match route.has_answered() {
            true => !self.may_use(route) || is_added(route),
            false => route.is_unreachable(),
        };
        let are_known = || {
            let lanes: Vec<_> = self.state.lock().lanes.values().cloned().collect();
            lanes.len() < 2 || lanes.iter().all(is_known)
        };
        self.changes.wait_until(are_known).await;
    }

    /// Gives up all lanes, as the node stops. Workers keep the jobs that they have begun.
    pub(crate) fn leave_jobs(&self) {
        let lanes: Vec<_> = self.state.lock().all().cloned().collect();
        for route in lanes {
            if let Route::Remote(lane) = route {
                lane.peer().inspect(|peer| peer.give_up_lane(&lane));
            }
        }
        self.abandon_backlog();
    }

    /// Closes the router and gives up all lanes, also those within this process, while the node goes on.
    pub(crate) fn resign(&self) {
        self.close();
        self.end_lanes();
        self.leave_jobs();
        self.give_up_local();
    }
}

impl State {
    /// The lanes that accept new messages, for a router that may use them.
    pub(super) fn usable<'a>(&'a self, router: &'a Router) -> impl Iterator<Item = &'a Route> {
        self.lanes.values().filter(|route| router.may_use(route))
    }
}
