//! Cancels unsent requests whose callers have stopped waiting.

use std::sync::Arc;

use super::Outbound;
use crate::lane::{Outcome, ReceiptCell};

impl Outbound {
    /// Marks the request with that receipt as withdrawn, if nothing of it was sent, and settles the receipt as
    /// [`Outcome::NoReceiver`]. The request is still sent, but its receiver does not run it. Returns `false` if the
    /// lane does not have the request, or its receiver may have it.
    pub(crate) fn withdraw(&mut self, receipt: &Arc<ReceiptCell>) -> bool {
        let first = self.receipts.partition_point(|(number, _)| *number < self.sent.messages);
        let unsent = self.receipts.range(first..);
        let Some(at) = unsent.into_iter().position(|(_, cell)| Arc::ptr_eq(cell, receipt)) else {
            return false;
        };
        let number = self.receipts[first + at].0;
        let is_withdrawn = self.unsent.withdraw(number - self.sent.messages);
        if is_withdrawn && let Some((_, receipt)) = self.receipts.remove(first + at) {
            receipt.settle(Outcome::NoReceiver);
        }
        is_withdrawn
    }
}
