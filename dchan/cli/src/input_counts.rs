//! Counts the messages of the input, for the summary of `send` and `push` and for reports of a stalled sender.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts messages when they are read. A sender's ledger counts them only when it accepts them.
#[derive(Debug, Default)]
pub(crate) struct InputCounts {
    /// How many messages were read.
    read: AtomicU64,
    /// How many of them cannot be sent, as they are too large or no JSON.
    unsendable: AtomicU64,
}

impl InputCounts {
    /// Counts messages that were read.
    pub(crate) fn add_read(&self, messages: u64) {
        self.read.fetch_add(messages, Ordering::Relaxed);
    }

    /// Counts a message that was read, but cannot be sent.
    pub(crate) fn add_unsendable(&self) {
        self.unsendable.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many messages were read.
    pub(crate) fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Returns how many sendable messages still wait for a sender that has accepted `accepted` messages.
    pub(crate) fn waiting(&self, accepted: u64) -> u64 {
        let unsendable = self.unsendable.load(Ordering::Relaxed);
        self.read().saturating_sub(accepted + unsendable)
    }
}
