//! The batches whose messages the application has got with `settle_on_next`, and may still hand back.

use super::Unacked;
use crate::{
    channel::decode::DecodedBatch,
    inbox::BegunBatch,
    lane::{Outcome, Volume},
    router::LocalItem,
};

/// A batch, with its messages that were returned to the application and are not settled.
pub(super) struct HeldBatch {
    pub(super) batch: DecodedBatch,
    /// Oldest first.
    pub(super) unacked: Vec<Unacked>,
}

impl HeldBatch {
    /// Moves the last messages of `untaken` back into the batch, as far as they have come from it. Returns those that
    /// the batch does not need, because their sender has its own.
    pub(super) fn put_back<T: 'static>(&mut self, untaken: &mut Vec<T>) -> Vec<LocalItem<T>> {
        let count = untaken.len().min(self.unacked.len());
        let unacked = self.unacked.split_off(self.unacked.len() - count);
        let values = untaken.split_off(untaken.len() - count);

        let mut items = Vec::with_capacity(count);
        for (value, Unacked { bytes, flags, meta, .. }) in values.into_iter().zip(unacked) {
            // Only a local value goes back as an item, and its size has come from the same `u32` field.
            items.push(LocalItem { value, bytes: bytes as u32, flags, meta });
        }
        self.batch.put_back(&mut items);
        items
    }

    /// Divides the batch into what the application keeps and what goes back. The former is added to `kept`.
    pub(super) fn divide(self, kept: &mut Vec<Unacked>) -> BegunBatch {
        let taken = volume_of(&self.unacked);
        kept.extend(self.unacked);
        BegunBatch { taken, rest: self.batch.into_rest() }
    }
}

/// Returns the number and the size of these messages.
pub(super) fn volume_of(messages: &[Unacked]) -> Volume {
    let bytes = messages.iter().map(|message| message.bytes).sum();
    Volume::new(messages.len() as u64, bytes)
}

/// Removes these messages, and resolves their receipts as taken.
pub(super) fn settle_receipts(messages: &mut Vec<Unacked>) {
    for meta in messages.drain(..).filter_map(|message| message.meta) {
        meta.settle(Outcome::Taken);
    }
}
