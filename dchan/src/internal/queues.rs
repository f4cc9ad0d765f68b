//! What the command line asks of the queues of a node, beyond the public API.

use std::time::Duration;

use dchan_core::{Headers, JobId, Namespace, NodeId, StoredMessage};
use dchan_jobs::{
    PushError, PushOutcome, QueueError, ReplicatedQueue,
    internal::{Client, ExportedJob, FoundJob, replica_rows},
};
use dchan_report::internal::MoveReport;

use crate::{Node, overview::CopyRow};

/// Describes the local queues of earlier releases that are still in the node's data directory.
pub fn moves(node: &Node) -> Vec<MoveReport> {
    node.replicated().moves()
}

/// Returns the node's client of the queues, which follows their leader.
pub fn queue_client(node: &Node) -> &Client {
    node.replicated().client()
}

/// Returns what a queue knows of an id.
pub async fn find_job(
    node: &Node,
    queue: &Namespace,
    id: JobId,
) -> Result<Option<FoundJob>, QueueError> {
    let mut found = queue_client(node).find(Some(queue.clone()), id).await?;
    Ok(found.pop())
}

/// Reads a job of a queue.
pub async fn read_job(
    node: &Node,
    queue: &Namespace,
    id: JobId,
) -> Result<Option<(Headers, StoredMessage)>, QueueError> {
    Ok(queue_client(node).read(queue, id).await?)
}

/// Returns whether the cluster has queues, or has had any. It needs no leader.
pub async fn has_replicated_queues(node: &Node) -> Result<bool, QueueError> {
    Ok(queue_client(node).is_in_use().await?)
}

/// Returns the leader of the queues and their replicas, or `None` if the cluster has never had a queue.
pub async fn replicas(node: &Node) -> Result<Option<(NodeId, Vec<CopyRow>)>, QueueError> {
    let client = queue_client(node);
    if !client.is_in_use().await? {
        return Ok(None);
    }

    let replicas = client.replicas().await?;
    Ok(Some((replicas.leader, replica_rows(replicas.leader, &replicas.all))))
}

/// Returns a handle for a queue, without creating the queue.
pub fn unopened(node: &Node, queue: &Namespace) -> ReplicatedQueue<()> {
    let core: &dchan_core::Node = node;
    ReplicatedQueue::new(queue.clone(), core.clone(), node.replicated().clone())
}

/// Adds an exported job to a queue, and keeps its id taken for the time `remember` after its end. Small jobs
/// are added in the order in which their futures are first polled.
pub async fn import(
    node: &Node,
    queue: &Namespace,
    job: ExportedJob,
    remember: Duration,
) -> Result<PushOutcome, PushError<()>> {
    let client = queue_client(node);
    client.import(queue, job, remember).await.map_err(|error| error.for_push(()))
}
