//! Tells whether a change of a queue's options, which this node has given up, may still take effect (rule `queue-opening`).
//!
//! Only a later command of the node rules that out, because the session keeps their order. A query does not.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::ClientError;

#[derive(Default)]
pub(super) struct Doubts {
    /// The number of changes that have failed, or whose futures were dropped.
    raised: AtomicU64,
    /// How many of them a later change has followed with success.
    settled: AtomicU64,
}

/// Raises a doubt when it is dropped, unless its change is confirmed.
struct Pending<'a> {
    doubts: &'a Doubts,
    is_confirmed: bool,
}

impl Doubts {
    pub(super) fn has_any(&self) -> bool {
        self.settled.load(SeqCst) < self.raised.load(SeqCst)
    }

    /// Runs a change, which must submit its command only when it is polled.
    pub(super) async fn watch<T>(
        &self,
        change: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let earlier = self.raised.load(SeqCst);
        let mut pending = Pending { doubts: self, is_confirmed: false };
        let outcome = change.await?;

        pending.is_confirmed = true;
        self.settled.fetch_max(earlier, SeqCst);
        Ok(outcome)
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if !self.is_confirmed {
            self.doubts.raised.fetch_add(1, SeqCst);
        }
    }
}
