//! Implements `flush`, which waits until all messages accepted before the call are settled.
//!
//! Meanwhile other senders may continue, and messages may be rerouted. A flush therefore records a watermark for each
//! lane, below which all messages must be settled, and follows the messages that leave those lanes by their receipts. A
//! receipt is the shared cell that gets the outcome of a message, in whichever lane that happens.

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
    /// The watermarks that are not reached yet.
    watermarks: Vec<Watermark>,
    /// The receipts of the messages that were in the backlog, or have left the lane of a watermark.
    moved: Vec<Weak<ReceiptCell>>,
}

/// The number below which all messages of a lane must be settled.
struct Watermark {
    route: Route,
    end: u64,
}

/// Ends a flush when it is dropped.
struct FlushGuard<'r> {
    router: &'r Router,
    flush: Arc<Mutex<Flush>>,
}

impl Router {
    /// Waits until everything that was accepted before is settled.
    pub(crate) async fn flush(&self) {
        let flush = self.begin_flush();
        while !flush.is_done() {
            self.wait_for_settling(|| flush.is_done()).await;
        }
    }

    /// Notes what a flush that begins now waits for, and asks receivers to report it at once.
    fn begin_flush(&self) -> FlushGuard<'_> {
        self.change(|dispatch| {
            let mut watermarks = Vec::new();
            for route in dispatch.state.all_lanes() {
                route.request_prompt_ack();
                watermarks.push(Watermark { route: route.clone(), end: route.flush_target() });
            }
            let moved = dispatch.follow_backlog();

            let flush = Arc::new(Mutex::new(Flush { watermarks, moved }));
            dispatch.state.flushes.0.push(flush.clone());
            FlushGuard { router: self, flush }
        })
    }
}

impl FlushGuard<'_> {
    /// Whether all messages that the flush waits for are settled.
    fn is_done(&self) -> bool {
        self.router.settle_taken_locally();

        let state = self.router.state.lock();
        let mut flush = self.flush.lock();
        flush.watermarks.retain(|watermark| !watermark.is_reached(&state));
        // A receipt that nobody holds any more belongs to a message that is gone.
        flush
            .moved
            .retain(|moved| moved.upgrade().is_some_and(|receipt| receipt.outcome().is_none()));
        flush.watermarks.is_empty() && flush.moved.is_empty()
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.router.state.lock();
        state.flushes.0.retain(|flush| !Arc::ptr_eq(flush, &self.flush));
    }
}

impl Flushes {
    /// Whether any flush waits.
    pub(super) fn are_waiting(&self) -> bool {
        !self.0.is_empty()
    }

    /// Follows a message that has left the lane to the receiver `from`, for each flush that waits for that lane.
    pub(super) fn on_left(&self, message: &mut Message, from: ReceiverId) {
        for flush in &self.0 {
            let mut flush = flush.lock();
            if flush.watermarks.iter().any(|watermark| watermark.route.receiver() == from) {
                flush.moved.push(follow(message));
            }
        }
    }
}

impl Watermark {
    /// Whether all messages below the watermark are settled, or have left the lane.
    fn is_reached(&self, state: &State) -> bool {
        let has_ended = !state.all_lanes().any(|route| route.is(&self.route));
        has_ended || self.route.progress().has_reached(self.end)
    }
}

/// Returns the receipt of a message, which goes with it from lane to lane. A message without a receipt gets one.
pub(super) fn follow(message: &mut Message) -> Weak<ReceiptCell> {
    Arc::downgrade(message.meta.ensure_receipt())
}
