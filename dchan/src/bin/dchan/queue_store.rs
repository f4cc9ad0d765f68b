//! Gives the replicated queues and the local queues of a node the same methods, for commands that cover both.

use dchan::{
    JobId, JobState, Namespace, Node, NodeId, QueueAt, QueueChange, QueueError, QueueJob,
    QueueStatus, core::StoredMessage, internal,
};
use dchan_jobs::internal::{Client, ExportSource};

/// Where some queues are stored.
pub(crate) enum QueueStore<'a> {
    /// On the founders.
    Replicated(&'a Client),
    /// On the disk of one node.
    Local(QueueAt),
}

impl<'a> QueueStore<'a> {
    pub(crate) fn replicated(node: &'a Node) -> Self {
        Self::Replicated(internal::queue_client(node))
    }

    /// Returns the own queues of the node `at`, without the replicated ones that it may lead.
    pub(crate) fn local(node: &Node, at: NodeId) -> Self {
        Self::Local(internal::own_queues(node, at))
    }

    /// Returns the status of all queues.
    pub(crate) async fn status(&self) -> Result<Vec<QueueStatus>, QueueError> {
        match self {
            Self::Replicated(client) => Ok(client.queues().await?),
            Self::Local(queues) => queues.try_status().await,
        }
    }

    /// Lists up to `most` jobs in one state that follow the job `after`. Only an empty list means that there are no more.
    pub(crate) async fn jobs(
        &self,
        queue: &Namespace,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Result<Vec<QueueJob>, QueueError> {
        match self {
            Self::Replicated(client) => {
                let after = after.map(|job| job.number);
                Ok(client.jobs(queue, state, after, most).await?)
            }
            Self::Local(queues) => queues.try_jobs(queue, state, after, most).await,
        }
    }

    /// Reads the content of a job. Returns `None` if the queue has no such job.
    pub(crate) async fn read(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<StoredMessage>, QueueError> {
        match self {
            Self::Replicated(client) => {
                let content = client.read(queue, job).await?;
                Ok(content.map(|(_headers, message)| message))
            }
            Self::Local(queues) => queues.try_read(queue, job).await,
        }
    }

    /// Returns the start of a job as text, or `None` if the queue has no such job.
    pub(crate) async fn excerpt(
        &self,
        queue: &Namespace,
        job: JobId,
    ) -> Result<Option<String>, QueueError> {
        match self {
            Self::Replicated(client) => Ok(client.excerpt(queue, job).await?),
            Self::Local(queues) => queues.excerpt(queue, job).await,
        }
    }

    /// Applies a change to a queue, and returns the number of affected jobs. That is 0 if there is no such queue.
    pub(crate) async fn change(
        &self,
        queue: &Namespace,
        change: QueueChange,
    ) -> Result<usize, QueueError> {
        match self {
            Self::Replicated(client) => Ok(client.change(queue, change).await?.unwrap_or(0)),
            Self::Local(queues) => queues.try_change(queue, change).await,
        }
    }

    /// Deletes a queue, and returns the number of its jobs.
    pub(crate) async fn delete(&self, queue: &Namespace) -> Result<usize, QueueError> {
        match self {
            Self::Replicated(client) => Ok(client.delete(queue).await?),
            Self::Local(queues) => queues.delete(queue).await,
        }
    }

    pub(crate) fn export_source(&self) -> &dyn ExportSource {
        match self {
            Self::Replicated(client) => *client,
            Self::Local(queues) => queues,
        }
    }
}
