//! What the founders tell about a batch.

use serde::{Deserialize, Serialize};

/// How far a batch is. Returned by [`Batch::counts`](crate::Batch::counts).
///
/// Each member counts once, however often it has run, and the follow-up is no member. The counts are fixed once the
/// follow-up is ready to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BatchCounts {
    /// The number of all members so far.
    pub total: u64,
    /// The members that workers have completed.
    pub done: u64,
    /// The members that have failed for good. One that is retried is unfinished again, and one that is discarded stays here.
    pub failed: u64,
    /// The members that were cancelled, discarded or replaced from outside the batch, or have expired, or whose queue was deleted.
    pub removed: u64,
    /// Whether [`after_batch`](crate::ReplicatedPush::after_batch) has closed the batch.
    pub is_closed: bool,
    /// Whether the batch has ended, which has made its follow-up ready, or has failed it. After such a failure, the retry of
    /// a member opens the batch again.
    pub has_ended: bool,
}

impl BatchCounts {
    /// Returns the number of members that are waiting, delayed or running.
    pub fn unfinished(&self) -> u64 {
        self.total
            .saturating_sub(self.done)
            .saturating_sub(self.failed)
            .saturating_sub(self.removed)
    }
}
