//! Routes the jobs of durable queues, which store each job until it is done.
//!
//! The router of a queue differs from other routers in two ways. It sends only to workers, and a failed job returns to
//! its queue, which schedules the next attempt. A job that a worker has returned or lost also returns to the queue if
//! the queue [takes its jobs back](super::Choice::takes_back); otherwise another worker gets it at once.

use std::sync::Arc;

use bytes::Bytes;

use super::{Route, Router, State};
use crate::{
    lane::{Failure, ReceiptCell, Requeued, SentType},
    peers::OutLane,
    wire::Flags,
};

impl Router {
    /// Accepts a job from a queue. It waits here if no worker has a free slot. `message` begins with its schema, and
    /// `earlier` is the number of previous attempts.
    pub(crate) fn send_queued(&self, message: Vec<u8>, earlier: u8, receipt: Arc<ReceiptCell>) {
        let mut flags = Flags::AT_LEAST_ONCE;
        if earlier > 0 {
            flags =
                (0..earlier).fold(flags.with(Flags::REDELIVERED), |flags, _| flags.after_attempt());
        }
        let message = Bytes::from(message);
        let sent_type = Some(SentType { of: SentType::of_described(), trace: None });
        let copy = self.is_tapped().then(|| {
            let headers = ReceiptCell::for_headers(receipt.headers().clone());
            let copy = Requeued::encoded(Flags::COPY, vec![message.clone()], Some(headers.into()));
            Requeued { sent_type: sent_type.clone(), ..copy }
        });
        let job = Requeued::encoded(flags, vec![message], Some(receipt));
        self.keep(Requeued { sent_type, ..job });
        copy.inspect(|copy| self.send_to_taps(copy));
    }

    /// Whether messages may take this lane, which is open.
    pub(super) fn may_use(&self, route: &Route) -> bool {
        !self.choice.for_queue
            || match route {
                Route::Remote(lane) => {
                    route.leads_to_worker() && lane.read(|out| out.lane.takes_schemas())
                }
                Route::Local(lane) => lane.leads_to_worker(),
            }
    }

    /// Adds the lane of a queue if it has turned out to lead to a worker. Returns whether messages may take it.
    pub(super) fn has_found_worker(&self, lane: &Arc<OutLane>) -> bool {
        let is_it =
            |route: &Route| matches!(route, Route::Remote(known) if Arc::ptr_eq(known, lane));
        let is_known = || self.routes.look(|routes| routes.iter().any(is_it));
        if !is_known() {
            self.reorder();
        }
        is_known()
    }

    /// Tells the queue of a job why a worker has not finished it. Returns `false` if there is no queue.
    pub(super) fn tells_queue(&self, message: &Requeued, why: &Failure) -> bool {
        let is_queued = self.choice.for_queue;
        if is_queued && let Some(receipt) = &message.receipt {
            receipt.tell_failure(why);
        }
        is_queued
    }

    /// Gives up all lanes, as the node stops. Workers keep the jobs that they have begun.
    pub(crate) fn leave_jobs(&self) {
        let lanes: Vec<_> = self.state.lock().all().cloned().collect();
        for route in lanes {
            if let Route::Remote(lane) = route {
                lane.peer().inspect(|peer| peer.give_up_lane(&lane));
            }
        }
        self.drop_requeued();
    }
}

impl State {
    /// The lanes that accept new messages, for a router that may use them.
    pub(super) fn usable<'a>(&'a self, router: &'a Router) -> impl Iterator<Item = &'a Route> {
        self.lanes.values().filter(|route| router.may_use(route))
    }
}
