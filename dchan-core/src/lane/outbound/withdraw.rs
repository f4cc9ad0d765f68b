//! Cancels unsent requests whose callers have stopped waiting.

use std::sync::Arc;

use super::Outbound;
use crate::lane::{Outcome, ReceiptCell};

impl Outbound {
    /// Marks the request with that receipt as withdrawn, if nothing of it was sent, and settles the receipt as
    /// [`Outcome::NoReceiver`]. The request is still sent, but its receiver does not run it. Returns `false` if the
    /// lane does not have the request, or its receiver may have it.
    pub(crate) fn withdraw(&mut self, receipt: &Arc<ReceiptCell>) -> bool {
        let Some(number) = self.meta.find(receipt, self.sent.messages) else { return false };
        let is_withdrawn = self.unsent.withdraw(number - self.sent.messages);
        if is_withdrawn {
            self.meta.take(number).settle(Outcome::NoReceiver);
        }
        is_withdrawn
    }
}
