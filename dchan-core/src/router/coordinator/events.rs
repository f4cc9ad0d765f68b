//! What lanes call to report to their router. It passes their messages to the dispatcher, and their credit to the line.
//!
//! A lane to another process reports through the trait [`LaneOwner`]. A lane within this process calls the router's
//! methods directly.
//!
//! The *line* is the FIFO queue of senders that wait for credit. A lane is *given up* when a node ends it without the
//! receiver's consent: its sent messages are then redelivered, or end as unknown. A process is *presumed gone* if it is
//! silent and its host refuses connections, and *lost* if this node had reached that port before.

use std::{
    collections::BTreeSet,
    convert::identity,
    sync::{Arc, atomic::Ordering},
};

use super::Router;
use crate::{
    ReceiverId,
    id::ConnectionNumber,
    inbox::Body,
    lane::{Message, Outcome, ReceiptCell, Returned},
    peers::{LaneOwner, OutLane, OutLaneState, TakeBack},
    router::{LocalLane, Route, fate::Reason, lanes::RemovedLane},
    summary::TooManyEntries,
    wire::UpdatePart,
};

impl Router {
    /// Handles a lane that may have settled messages or gained credit. The backlog gets the credit first, and then the
    /// senders in line. The caller holds no lock.
    pub(in crate::router) fn on_lane_changed(&self, route: &Route) {
        self.forget_failures_if_recovered(route);
        self.dispatch_if_needed();
        if self.admits_demand_or_asks(route) {
            self.line.wake_first();
        }

        // A lane that has had no broadcast gets the retained one as soon as its receiver has answered.
        if route.ahead().next_copy.load(Ordering::Relaxed) == 0 {
            self.deliver_retained();
        }
        self.catch_up(route);

        self.changes.on_change();
    }

    /// Forgets the failures of a worker if it has finished a job since the last of them. Called at each change of any
    /// lane.
    fn forget_failures_if_recovered(&self, worker: &Route) {
        if self.breaker.has_failures() && !self.namespace.is_service() {
            self.breaker.on_success(worker.receiver(), Some(worker.ledger().taken));
        }
    }

    /// Whether messages wait for this lane and it may accept one. If it lacks anything for them, requests that.
    fn admits_demand_or_asks(&self, route: &Route) -> bool {
        let receiver = route.receiver();
        match route {
            Route::Local(lane) => self.credit_needed_at(receiver) > 0 && lane.admit_or_ask(),
            Route::Remote(lane) => lane.update(|out| {
                if out.lane.leads_to_worker() {
                    self.on_lane_to_worker(out);
                }
                self.credit_needed_at(receiver) > 0 && out.admit_or_ask()
            }),
        }
    }

    /// Treats a lane to another process as a lane to a worker, which only the receiver's answer reveals. Called at each
    /// change of such a lane.
    fn on_lane_to_worker(&self, out: &mut OutLaneState) {
        self.receivers.on_worker();
        // Jobs may stay for long, so their memory comes from a budget of its own.
        out.hold_as_jobs(&self.peers.shared.job_budget);

        // A queue asks for slots in advance, because a burst reaches only the workers that have lent some
        // before it. Once the worker has reclaimed slots for another lane, they are requested only for jobs that wait
        // (rule `job-slots`).
        if self.choice.is_for_queue() && !out.lane.has_returned_credit() {
            out.lane.request_credit();
        }
    }

    /// Takes back a message that a receiver of this process has not finished, or could not decode. `take` removes it
    /// from its lane, or fails with its value if it was given up before.
    pub(in crate::router) fn take_back_local(
        &self,
        lane: &LocalLane,
        take: impl FnOnce() -> Result<Vec<Returned>, Body>,
    ) {
        let given_up = self.change(|dispatch| match take() {
            Ok(returned) => {
                dispatch.take_back(returned, lane.receiver(), lane.ledger().taken);
                None
            }
            Err(value) => Some(value),
        });

        // The value may hold a sender of this channel, whose `Drop` locks the state.
        drop(given_up);
    }

    /// Removes a lane within this process that has ended, and takes back the messages that its receiver has returned.
    pub(in crate::router) fn remove_local(
        &self,
        lane: &Arc<LocalLane>,
        mut returned: Vec<Returned>,
    ) {
        self.change(|dispatch| {
            let removed = dispatch.remove_lane(&Route::Local(lane.clone()));
            if removed.is_some() {
                let ledger = lane.end(returned.len() as u64);
                dispatch.state.retired += ledger;
                dispatch.take_back(std::mem::take(&mut returned), lane.receiver(), ledger.taken);
            }
        });

        // Messages are left here if the lane was given up before. The ledger has counted them then.
        for Returned { message, .. } in returned {
            message.meta.settle(message.outcome_if_dropped());
        }
    }
}

impl LaneOwner for Router {
    fn changed(&self, lane: &Arc<OutLane>) {
        let route = Route::Remote(lane.clone());
        if self.choice.is_for_queue() && !self.try_add_worker(&route) {
            // The queue does not use this lane, but `wait_for_workers` may wait for the answer of its receiver.
            self.changes.on_change();
            return;
        }
        self.on_lane_changed(&route);
    }

    /// Reroutes, retries or gives up the messages that `take` removes from the lane. With `ended`, also removes the
    /// lane.
    fn take_back(&self, lane: &Arc<OutLane>, take: TakeBack<'_>, ended: bool) {
        let removed = self.change(|dispatch| {
            // The messages move under both locks, so that they are always counted either in the lane or in the backlog.
            let ledger = lane.update(|out| {
                let returned = take(&mut out.lane);
                let ledger = out.lane.ledger();
                dispatch.take_back(returned, lane.receiver, ledger.taken);
                out.shrink_allowance();
                ledger
            });
            if !ended {
                return None;
            }

            let removed = dispatch.remove_lane(&Route::Remote(lane.clone()))?;
            dispatch.state.retired += ledger;
            Some(removed)
        });

        if removed == Some(RemovedLane::Draining) {
            // The receiver may have come back into the view meanwhile.
            self.reopen(lane);
        }
    }

    fn waiting(&self, receiver: ReceiverId) -> u64 {
        self.credit_needed_at(receiver)
    }

    /// Unblocks messages that were waiting for the receiver, if it has never responded.
    fn unreachable(&self, lane: &OutLane) {
        if lane.kind().is_none() {
            self.change(|dispatch| dispatch.on_lanes_changed());
        }
    }

    /// Gives up the lane at once, instead of after a timeout, if it has requests, or if its messages can be
    /// redelivered or hold up their keys (rule `lane-failover`).
    fn presumed_gone(&self, lane: &Arc<OutLane>) {
        // Its keys move to others, and broadcasts do not wait for a process that is lost. This comes first, so that no
        // keyed message enters the lane after the decision below.
        self.change(|dispatch| dispatch.on_lanes_changed());

        let is_lost = lane.is_lost();
        // A private channel has no other receiver to fail over to. The peer ends its lane once the process is lost.
        let may_give_up =
            self.only_receiver().is_none() && lane.read(|out| can_fail_over(out, is_lost));

        // A lane with requests is always given up, so that their callers learn that the server is lost.
        if (self.namespace.is_service() || may_give_up)
            && let Some(peer) = lane.peer()
        {
            peer.give_up_lane(lane);
        }
    }

    fn has_broadcast(&self) -> bool {
        self.state.lock().broadcasts.has_sent()
    }

    fn follows_load(&self) -> bool {
        self.balancer.follows_load()
    }

    fn on_summary(
        &self,
        lane: &Arc<OutLane>,
        connection: ConnectionNumber,
        part: UpdatePart,
    ) -> Result<(), TooManyEntries> {
        self.on_update_part(lane, connection, part)
    }

    /// Settles jobs that a worker has finished after its lane was given up, and returns for each whether that is its
    /// first outcome. Jobs that are still in the backlog are not redelivered. A job that another worker already has
    /// stays in flight until it is settled there too (rule `job-late-done`).
    fn done_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool> {
        let done: BTreeSet<_> = receipts.iter().map(Arc::as_ptr).collect();
        let is_done = |message: &Message| {
            let receipt = message.meta.receipt.as_ref();
            receipt.is_some_and(|receipt| done.contains(&Arc::as_ptr(receipt)))
        };

        self.change(|dispatch| {
            dispatch.remove(is_done, &Reason::Done);
            receipts.iter().map(|receipt| receipt.try_settle(Outcome::Taken)).collect()
        })
    }

    fn giving_up(&self) {
        self.receivers.on_given_up();
    }

    /// Opens another lane if the membership view still has the receiver.
    fn lost(&self, lane: &OutLane) {
        self.reopen(lane);
    }
}

/// Whether the messages of a lane to a process that is presumed gone should go to other receivers at once.
///
/// A message that must not be delivered twice would end as unknown. So it keeps the lane, unless the process `is_lost`
/// for certain and other messages would wait with it: those that can be redelivered, or later ones with its key.
fn can_fail_over(out: &OutLaneState, is_lost: bool) -> bool {
    if out.lane.unsettled() == 0 {
        return false;
    }
    if out.lane.redeliverable().all(identity) {
        return true;
    }
    is_lost && (out.lane.has_keys() || out.lane.redeliverable().any(identity))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Boot, MemoryNetwork, Namespace, StaticMembership,
        inbox::Inbox,
        lane::Volume,
        node::tests::node,
        router::values::erase,
        wire::{Flags, NackReason},
    };

    /// Stands for a job with a sender in it, whose `Drop` needs the lock of the router.
    #[derive(serde::Serialize)]
    struct NeedsLock {
        #[serde(skip)]
        router: Arc<Router>,
    }

    impl Drop for NeedsLock {
        fn drop(&mut self) {
            assert!(!self.router.state.is_locked(), "a sender would deadlock here");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_returned_job_that_was_given_up_before_is_dropped_without_the_lock() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let node = node(&network, &list, "a:1").await;
        let name = Namespace::new("jobs").unwrap();
        let router = Router::new(name.clone(), node.inner().peers.clone());

        let id = ReceiverId { boot: Boot(1), counter: 1 };
        let capacity = Volume::new(1, 1000);
        let inbox = Inbox::new(id, name, capacity, 1000, false, Arc::default());
        inbox.with(|core| core.set_worker(capacity));
        let lane = LocalLane::open(inbox, Arc::downgrade(&router), node.id()).unwrap();

        // The lane has no open job with this number, as after it was given up.
        let value = erase(NeedsLock { router: router.clone() }, 0);
        let job = Body::Values(value.into_queue(Flags::default(), None));
        router.take_back_local(&lane, || lane.take_back_job(0, NackReason::Returned, job));
        assert_eq!(Arc::strong_count(&router), 1, "the job is dropped");

        node.shutdown().await.unwrap();
    }
}
