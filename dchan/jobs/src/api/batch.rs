//! The handle of a batch.

use std::{fmt, sync::Arc};

use dchan_core::{JobId, Node};

use crate::{BatchCounts, QueueError, node::replicated::Replicated};

/// Many jobs with exact counts, and one job that follows them. Returned by `Node::batch`.
///
/// Pushes to any queues join it with [`batch`](crate::ReplicatedPush::batch), and
/// [`after_batch`](crate::ReplicatedPush::after_batch) closes it. It stays until 7 days after its end, and while its
/// follow-up exists. For that time, it takes about 250 bytes on each founder.
#[derive(Clone)]
pub struct Batch {
    id: JobId,
    /// Keeps the node running.
    _node: Node,
    replicated: Arc<Replicated>,
}

impl Batch {
    #[doc(hidden)]
    pub fn new(node: Node, replicated: Arc<Replicated>, id: JobId) -> Self {
        Self { id, _node: node, replicated }
    }

    /// Returns how far the batch is, or `None` if it has not begun, or is forgotten.
    ///
    /// # Errors
    ///
    /// Fails if no leader has answered for 10 s.
    #[doc(alias = "progress")]
    pub async fn counts(&self) -> Result<Option<BatchCounts>, QueueError> {
        Ok(self.replicated.client().batch_counts(self.id).await?)
    }

    /// Removes the batch with its counts, and returns whether there was one. A later push with its id begins a new batch.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`] while the batch has unfinished members or its follow-up.
    pub async fn forget(&self) -> Result<bool, QueueError> {
        Ok(self.replicated.client().forget_batch(self.id).await?)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("id", &self.id).finish_non_exhaustive()
    }
}
