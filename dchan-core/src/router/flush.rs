//! Tracks what each `flush` waits for: all messages that were accepted before the call. It reads the lanes that it is
//! given, and changes a message only by giving it a receipt.
//!
//! Meanwhile other senders may continue, and messages may be rerouted. A flush therefore records a watermark for each
//! lane, below which all messages must be settled, and follows the messages that leave those lanes by their receipts. A
//! receipt is the shared cell that gets the outcome of a message, in whichever lane that happens.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Route, lanes::Lanes};
use crate::{
    ReceiverId,
    lane::{Message, ReceiptCell},
};

/// The flushes that are in progress at one router.
#[derive(Default)]
pub(super) struct Flushes(Vec<Flush>);

/// One flush, shared by its task and the router.
pub(super) struct Flush(Arc<Mutex<Awaited>>);

/// The messages that one flush is waiting for.
struct Awaited {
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

impl Flushes {
    /// Begins a flush that waits for the messages in these lanes, and for those in the backlog, which have these
    /// `receipts`. Asks the receivers to report at once.
    pub(super) fn begin(&mut self, lanes: &Lanes, receipts: Vec<Weak<ReceiptCell>>) -> Flush {
        let mut watermarks = Vec::new();
        for route in lanes.all() {
            route.request_prompt_ack();
            watermarks.push(Watermark { route: route.clone(), end: route.flush_target() });
        }

        let awaited = Arc::new(Mutex::new(Awaited { watermarks, moved: receipts }));
        self.0.push(Flush(awaited.clone()));
        Flush(awaited)
    }

    /// Forgets a flush that is done or cancelled.
    pub(super) fn end(&mut self, ended: &Flush) {
        self.0.retain(|flush| !Arc::ptr_eq(&flush.0, &ended.0));
    }

    /// Whether any flush waits.
    pub(super) fn are_waiting(&self) -> bool {
        !self.0.is_empty()
    }

    /// Follows a message that has left the lane to the receiver `from`, for each flush that waits for that lane.
    pub(super) fn on_left(&self, message: &mut Message, from: ReceiverId) {
        for flush in &self.0 {
            let mut flush = flush.0.lock();
            if flush.watermarks.iter().any(|watermark| watermark.route.receiver() == from) {
                flush.moved.push(follow(message));
            }
        }
    }
}

impl Flush {
    /// Whether all messages that the flush waits for are settled.
    pub(super) fn is_done(&self, lanes: &Lanes) -> bool {
        let mut awaited = self.0.lock();
        awaited.watermarks.retain(|watermark| !watermark.is_reached(lanes));
        // A receipt that nobody holds any more belongs to a message that is gone.
        awaited
            .moved
            .retain(|moved| moved.upgrade().is_some_and(|receipt| receipt.outcome().is_none()));
        awaited.watermarks.is_empty() && awaited.moved.is_empty()
    }
}

impl Watermark {
    /// Whether all messages below the watermark are settled, or have left the lane.
    fn is_reached(&self, lanes: &Lanes) -> bool {
        let has_ended = !lanes.all().any(|route| route.is(&self.route));
        has_ended || self.route.progress().has_reached(self.end)
    }
}

/// Returns the receipt of a message, which goes with it from lane to lane. A message without a receipt gets one.
pub(super) fn follow(message: &mut Message) -> Weak<ReceiptCell> {
    Arc::downgrade(message.meta.ensure_receipt())
}
