//! Cooperative scheduling: decides when a sending task must yield.
//!
//! The tasks that write its messages to connections may need the same thread, and the receiver is waiting for those
//! messages. The budget is counted per thread rather than per sender, because a task may have thousands of senders and
//! send little through each.

use std::cell::Cell;

/// The budget amounts to two frames of at least 70 KiB, or two large messages. With one frame, yielding costs a fifth
/// of the throughput for messages of 1 KiB. With three, receivers of 16-byte messages have to wait. Spread over many
/// lanes, the budget is one to three MiB.
const BUDGET: u32 = 256;
const FILLED_FRAME_COST: u32 = BUDGET / 2;
/// The credit of a lane with unsent messages is counted again after about 4 KiB.
const CREDIT_COUNT_COST: u32 = 1;

thread_local! {
    static USED: Cell<u32> = const { Cell::new(0) };
}

/// Charges the yield budget of this thread for a frame that a message has filled.
pub(in crate::router) fn on_filled_frame() {
    USED.set(USED.get().saturating_add(FILLED_FRAME_COST));
}

/// Charges the yield budget of this thread for counting the credit of a lane. Call this only if the lane has unsent
/// messages, so that a lone message costs nothing.
pub(super) fn on_credit_counted() {
    USED.set(USED.get().saturating_add(CREDIT_COUNT_COST));
}

/// Returns whether this thread has used up its budget for sending, so that the calling task must yield before its next
/// message. If so, resets the budget.
#[must_use]
#[inline]
pub(crate) fn must_yield() -> bool {
    let is_used = USED.get() >= BUDGET;
    if is_used {
        USED.set(0);
    }
    is_used
}
