//! The metadata that a lane keeps beside its frames, until each message is settled or leaves the lane.

use std::{ops::Range, sync::Arc};

use crate::{
    lane::{ByNumber, Key, Meta, ReceiptCell},
    wire::Flags,
};

/// The parts of the unsettled messages' [`Meta`] that their frames do not contain.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct RetainedMeta {
    receipts: ByNumber<Arc<ReceiptCell>>,
    keys: ByNumber<Key>,
    /// The other fields, for the few messages that are restricted or whose receiver does not support headers.
    others: ByNumber<Box<Meta>>,
}

impl RetainedMeta {
    /// Takes the receipt out of `meta`, and copies what else a frame with these `flags` lacks.
    #[inline(always)]
    pub(super) fn keep(&mut self, number: u64, meta: &mut Meta, flags: Flags) {
        let is_in_frame = flags.has(Flags::HEADERS) && !meta.is_restricted();
        if !is_in_frame || meta.receipt.is_some() || meta.key.is_some() {
            self.keep_fields(number, meta, flags);
        }
    }

    fn keep_fields(&mut self, number: u64, meta: &mut Meta, flags: Flags) {
        if let Some(receipt) = meta.receipt.take() {
            self.receipts.push(number, receipt);
        }
        if let Some(key) = meta.key {
            self.keys.push(number, key);
        }
        if meta.is_restricted() || (!flags.has(Flags::HEADERS) && meta.has_block()) {
            self.others.push(number, Box::new(Meta { key: None, ..meta.clone() }));
        }
    }

    /// Keeps the key of the newest message.
    #[inline]
    pub(super) fn keep_key(&mut self, number: u64, key: Key) {
        self.keys.push(number, key);
    }

    /// Returns the receipt of the newest message, and creates it if there is none.
    pub(super) fn ensure_receipt(&mut self, number: u64) -> Arc<ReceiptCell> {
        self.receipts.get(number).cloned().unwrap_or_else(|| {
            let receipt = Arc::new(ReceiptCell::patient());
            self.receipts.push(number, receipt.clone());
            receipt
        })
    }

    /// Returns the number of the message with this receipt, if it is at least `first`.
    pub(super) fn find(&self, receipt: &Arc<ReceiptCell>, first: u64) -> Option<u64> {
        let found = self.receipts.iter_from(first).find(|(_, other)| Arc::ptr_eq(other, receipt));
        found.map(|(number, _)| *number)
    }

    /// Removes the metadata of a message that leaves the lane.
    pub(super) fn take(&mut self, number: u64) -> Meta {
        let (receipt, key) = (self.receipts.take(number), self.keys.take(number));
        Meta { receipt, key, ..Meta::from_boxed(self.others.take(number)) }
    }

    /// Drops the metadata of settled messages, and returns their receipts for the caller to settle.
    pub(super) fn settle(
        &mut self,
        numbers: Range<u64>,
    ) -> impl Iterator<Item = (u64, Arc<ReceiptCell>)> {
        self.keys.forget(numbers.clone());
        self.others.forget(numbers.clone());
        self.receipts.drain(numbers)
    }
}

/// For tests that search through states. Their messages have only receipts.
#[cfg(test)]
impl std::hash::Hash for RetainedMeta {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.receipts.hash(state);
    }
}
