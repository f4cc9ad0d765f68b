//! What a node keeps of the routers that it has removed.

use std::sync::Arc;

use crate::{Ledger, lane::Lost, router::Losses};

/// The outcomes of the messages of all removed routers.
#[derive(Default)]
pub(super) struct Retired {
    pub(super) ledger: Ledger,
    /// The unreported losses that a receipt may still report.
    with_receipts: Vec<Arc<Losses>>,
    /// The sum of the others.
    unreported: Lost,
}

impl Retired {
    /// Keeps the unreported losses of a router that is being removed.
    pub(super) fn add_losses(&mut self, losses: &Arc<Losses>) {
        if losses.unreported().is_empty() {
            return;
        }

        // Without its router and its receipts, an entry cannot change any more.
        for ended in self.with_receipts.extract_if(.., |losses| Arc::strong_count(losses) == 1) {
            self.unreported += ended.unreported();
        }
        self.with_receipts.push(losses.clone());
    }

    /// Returns the losses that nothing has reported, for a caller that reports them.
    pub(super) fn take_unreported(&mut self) -> Lost {
        let mut lost = std::mem::take(&mut self.unreported);
        for losses in self.with_receipts.drain(..) {
            lost += losses.take_unreported();
        }
        lost
    }
}
