//! The events that lanes report to their router.

use std::{
    collections::BTreeSet,
    convert::identity,
    sync::{Arc, atomic::Ordering},
};

use super::{LocalLane, Route, Router, fate::Reason};
use crate::{
    ReceiverId,
    inbox::Body,
    lane::{Message, Outcome, ReceiptCell, Returned},
    peers::{LaneOwner, OutLane, OutLaneState, TakeBack},
    wire::NackReason,
};

impl Router {
    /// Handles a lane that may have settled messages or gained credit. The backlog gets the credit first, and then the
    /// senders in line. The caller holds no lock.
    pub(super) fn on_lane_changed(&self, route: &Route) {
        self.on_jobs_done(route);
        self.dispatch();
        if self.admits_demand_or_asks(route) {
            self.line.wake_first();
        }
        if route.ahead().next_copy.load(Ordering::Relaxed) == 0 {
            self.give_kept();
        }
        if route.ahead().has_missed.load(Ordering::Acquire) {
            self.catch_up(route);
        }
        self.changes.on_change();
    }

    /// Whether messages wait for this lane and it may accept one. If it lacks anything for them, requests that.
    fn admits_demand_or_asks(&self, route: &Route) -> bool {
        let is_needed = || self.credit_needed_at(route.receiver()) > 0;
        match route {
            Route::Local(lane) => is_needed() && lane.admit_or_ask(),
            Route::Remote(lane) => lane.update(|out| {
                if out.lane.leads_to_worker() {
                    self.has_workers.store(true, Ordering::Relaxed);
                    out.hold_as_jobs(&self.peers.shared.job_budget);
                    // A burst reaches only the workers that have lent slots before it. Once another lane has needed
                    // them, they are requested only for jobs that wait.
                    if self.choice.is_fenced() && !out.lane.has_returned_credit() {
                        out.lane.request_credit();
                    }
                }
                is_needed() && out.admit_or_ask()
            }),
        }
    }

    /// Takes back a job that a worker of this process has returned unfinished.
    pub(super) fn take_back_job(&self, lane: &LocalLane, number: u64, why: NackReason, job: Body) {
        self.change(|dispatch| {
            let returned = lane.take_back_job(number, why, job);
            dispatch.take_back(returned, lane.receiver(), lane.ledger().taken);
        });
    }

    /// Removes a lane within this process that has ended, and takes back the messages that its receiver has returned.
    pub(super) fn remove_local(&self, lane: &Arc<LocalLane>, mut returned: Vec<Returned>) {
        self.change(|dispatch| {
            if dispatch.remove_lane(&Route::Local(lane.clone())).is_some() {
                let ledger = lane.end(returned.len() as u64);
                dispatch.state.retired += ledger;
                dispatch.take_back(std::mem::take(&mut returned), lane.receiver(), ledger.taken);
            }
        });
        // If any are left, the lane was given up before, and these messages with it.
        for Returned { message, .. } in returned {
            message.meta.settle(message.outcome_if_dropped());
        }
    }
}

impl LaneOwner for Router {
    fn changed(&self, lane: &Arc<OutLane>) {
        let route = Route::Remote(lane.clone());
        if self.choice.is_for_queue() && !self.has_found_worker(&route) {
            return self.changes.on_change();
        }
        self.on_lane_changed(&route);
    }

    fn take_back(&self, lane: &Arc<OutLane>, take: TakeBack<'_>, ended: bool) {
        let was_draining = self.change(|dispatch| {
            let ledger = lane.update(|out| {
                let returned = take(&mut out.lane);
                let ledger = out.lane.ledger();
                dispatch.take_back(returned, lane.receiver, ledger.taken);
                out.on_less();
                ledger
            });
            let removed = ended.then(|| dispatch.remove_lane(&Route::Remote(lane.clone())))?;
            removed.inspect(|_| dispatch.state.retired += ledger)
        });
        if was_draining == Some(true) {
            // The receiver may have come back into the view meanwhile.
            self.reopen(lane.receiver);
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

    /// Abandons the lane if its messages are requests, whose callers then learn that the server is lost, or if they can
    /// be redelivered. Messages that cannot would become unknown, so they keep the lane unless the process is certainly
    /// lost. A private channel keeps its lane, because its only receiver would mistake this for the end of the channel.
    fn presumed_gone(&self, lane: &Arc<OutLane>) {
        let is_lost = lane.is_lost();
        let can_move = |out: &OutLaneState| {
            let messages = || out.lane.redeliverable();
            out.lane.unsettled() > 0
                && (messages().all(identity) || is_lost && messages().any(identity))
        };
        let may_give_up = self.only_receiver().is_none() && lane.read(can_move);
        if self.namespace.is_service() || may_give_up {
            lane.peer().inspect(|peer| peer.give_up_lane(lane));
        }
        // The keys of an idle worker move to others, and broadcasts do not wait for a process that is lost.
        self.change(|dispatch| dispatch.on_lanes_changed());
    }

    fn has_broadcast(&self) -> bool {
        self.state.lock().broadcasts.has_sent()
    }

    /// Jobs that are still in the backlog are not redelivered. A job that another worker already has stays in flight
    /// until it is settled there too (protocol rule 26).
    fn done_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool> {
        let done: BTreeSet<_> = receipts.iter().map(Arc::as_ptr).collect();
        let is_done = |message: &Message| {
            message.meta.receipt.as_ref().is_some_and(|it| done.contains(&Arc::as_ptr(it)))
        };
        self.change(|dispatch| {
            dispatch.remove(is_done, &Reason::Done);
            receipts.iter().map(|receipt| receipt.try_settle(Outcome::Taken)).collect()
        })
    }

    fn giving_up(&self) {
        self.has_given_up.store(true, Ordering::Release);
    }

    /// Opens another lane if the membership view still has the receiver.
    fn lost(&self, lane: &OutLane) {
        self.reopen(lane.receiver);
    }
}
