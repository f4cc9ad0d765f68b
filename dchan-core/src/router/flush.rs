//! Implements `flush`, which waits until all messages accepted before the call are settled.
//!
//! Meanwhile other senders may continue, and messages may be rerouted. A flush therefore records a watermark for each
//! lane, below which all messages must be settled, and follows the messages that leave those lanes by their receipts.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{
    ReceiverId,
    lane::{Message, ReceiptCell},
    router::{Route, Router, State},
};

/// The flushes that are in progress at one router.
#[derive(Default)]
pub(super) struct Flushes(Vec<Arc<Mutex<Flush>>>);

/// The messages that one flush is waiting for.
struct Flush {
    /// The lanes that had messages.
    lanes: Vec<LaneTarget>,
    /// Messages that had no lane, or have left one of `lanes`.
    moved: Vec<Weak<ReceiptCell>>,
}

/// The number below which all messages of a lane must be settled.
struct LaneTarget {
    route: Route,
    settled: u64,
}

/// Ends a flush when it is dropped.
struct FlushGuard<'r> {
    router: &'r Router,
    flush: Arc<Mutex<Flush>>,
}

impl Router {
    /// Waits until everything that was accepted before is settled.
    pub(crate) async fn flush(&self) {
        // A receiver in this process settles the messages of its current batch only when asked, so this asks again and
        // again.
        let look_again = self.peers.shared.config.times.heartbeat;
        let flush = self.begin_flush();
        while !flush.is_done() {
            self.wait_for_settling(look_again, |_| flush.is_done()).await;
        }
    }

    /// Notes what a flush that begins now waits for, and asks receivers to report it at once.
    fn begin_flush(&self) -> FlushGuard<'_> {
        let target = |route: &Route| {
            route.settle_early();
            LaneTarget { route: route.clone(), settled: route.flush_target() }
        };
        self.change(|dispatch| {
            let lanes = dispatch.state.all().map(target).collect();
            let flush = Arc::new(Mutex::new(Flush { lanes, moved: dispatch.follow_backlog() }));
            dispatch.state.flushes.0.push(flush.clone());
            FlushGuard { router: self, flush }
        })
    }
}

impl FlushGuard<'_> {
    /// Whether all messages that the flush waits for are settled.
    fn is_done(&self) -> bool {
        self.router.sync_local();
        let state = self.router.state.lock();
        let mut flush = self.flush.lock();
        flush.lanes.retain(|target| !target.is_reached(&state));
        let is_open = |moved: &Weak<ReceiptCell>| {
            moved.upgrade().is_some_and(|receipt| receipt.outcome().is_none())
        };
        flush.moved.retain(is_open);
        flush.lanes.is_empty() && flush.moved.is_empty()
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.router
            .state
            .lock()
            .flushes
            .0
            .retain(|flush| !Arc::ptr_eq(flush, &self.flush));
    }
}

impl Flushes {
    /// Whether any flush waits.
    pub(super) fn are_waiting(&self) -> bool {
        !self.0.is_empty()
    }

    /// Lets the flushes that wait for the lane to `from` wait for a message that has left it.
    pub(super) fn on_left(&self, message: &mut Message, from: ReceiverId) {
        for flush in &self.0 {
            let mut flush = flush.lock();
            if flush.lanes.iter().any(|target| target.route.receiver() == from) {
                flush.moved.push(follow(message));
            }
        }
    }
}

impl LaneTarget {
    /// Whether all messages up to the target are settled, or have left the lane.
    fn is_reached(&self, state: &State) -> bool {
        // A lane that has ended is not in the list any more.
        let mut routes = state.all().filter(|route| route.is(&self.route));
        routes.all(|route| {
            // Unsent messages may have left the lane, so that it never reaches the target.
            let (settled, open) = route.settled();
            open == 0 || settled >= self.settled
        })
    }
}

/// Gives a message a receipt if it has none, which goes with it from lane to lane.
pub(super) fn follow(message: &mut Message) -> Weak<ReceiptCell> {
    Arc::downgrade(message.meta.ensure_receipt())
}
