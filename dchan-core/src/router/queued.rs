//! Routes the jobs of durable queues, which store each job until it is done.
//!
//! The router of a queue differs from other routers in two ways. It sends only to workers, and a job that a worker
//! has failed, returned or lost goes back to its queue, which schedules the next attempt.
//!
//! Such a router opens a lane to each receiver (`state.lanes`), but only the receiver's answer shows whether it is a
//! worker. Only then does the lane join the `routes`, from which messages choose.

use bytes::Bytes;

use super::{Route, Router, fate::Reason, taps::TapCopy};
use crate::{
    base::retry::RetryPolicy,
    lane::{Destination, Encoding, Message, Meta},
    wire::Flags,
};

impl Router {
    /// Accepts a job from a queue. The job waits in the backlog if no worker has a free slot. `message` begins with its
    /// schema. If the job `may_have_run`, it is marked as redelivered even without earlier attempts.
    pub(crate) fn send_queued(
        &self,
        message: Bytes,
        earlier_attempts: u32,
        may_have_run: bool,
        meta: Meta,
    ) {
        let mut flags = Flags::AT_LEAST_ONCE;
        for _ in 0..earlier_attempts.min(RetryPolicy::MAX_ATTEMPTS) {
            flags = flags.after_attempt();
        }
        if earlier_attempts > 0 || may_have_run {
            flags = flags.with(Flags::REDELIVERED);
        }

        let pieces = vec![message];
        let copy = self.is_tapped().then(|| TapCopy::new(pieces.clone(), Some(&meta)));
        let job = Message::encoded(flags, pieces, Encoding::SelfDescribing, meta);

        self.change(|dispatch| dispatch.accept(job));
        self.send_to_taps(copy);
    }

    /// Gives all jobs in the backlog back to their queue.
    pub(crate) fn recall(&self) {
        self.change(|dispatch| {
            dispatch.clear(|job| match job.meta.destination {
                Destination::Unreadable(_) => Reason::Unreadable,
                _ => Reason::Recalled,
            });
        });
    }

    /// Whether the router may put messages into this lane. A queue needs a worker (protocol rule 47).
    pub(super) fn may_use(&self, route: &Route) -> bool {
        !self.choice.is_for_queue() || route.leads_to_worker()
    }

    /// Adds a lane to the routes of a queue, if its receiver's answer shows that the queue [may use](Self::may_use) it.
    /// Returns whether the lane is among the routes.
    pub(super) fn try_add_worker(&self, route: &Route) -> bool {
        let is_added =
            || self.routes.with_snapshot(|routes| routes.iter().any(|added| added.is(route)));
        if !is_added() {
            // This publishes the routes again, with each lane that the queue may use by now.
            self.reorder();
        }
        is_added()
    }

    /// Waits until each receiver is known to be a worker, to be no worker, or to be unreachable. Does not wait if there
    /// are fewer than two receivers, and so nothing to balance.
    pub(crate) async fn wait_for_workers(&self) {
        self.changes
            .wait_until(|| {
                let lanes: Vec<_> = self.state.lock().lanes.values().cloned().collect();
                lanes.len() < 2 || lanes.iter().all(|route| self.is_classified(route))
            })
            .await;
    }

    /// Whether a lane is among the routes of a queue, or is known not to get there for the time being.
    fn is_classified(&self, route: &Route) -> bool {
        if !route.has_ever_answered() {
            return route.is_unreachable();
        }
        !self.may_use(route) || self.routes.load().iter().any(|added| added.is(route))
    }

    /// Gives up the lanes to other processes and the backlog, as the node stops. Workers keep the jobs that they have
    /// begun.
    pub(crate) fn leave_jobs(&self) {
        let lanes: Vec<_> = self.state.lock().all_lanes().cloned().collect();
        for route in lanes {
            if let Route::Remote(lane) = route
                && let Some(peer) = lane.peer()
            {
                peer.give_up_lane(&lane);
            }
        }
        self.abandon_backlog();
    }

    /// Closes the router of a queue whose leader has stopped lending, while the node goes on. Gives up all
    /// lanes, also those within this process.
    pub(crate) fn resign(&self) {
        self.close();
        self.end_lanes();
        self.leave_jobs();
        self.give_up_local();
    }
}
