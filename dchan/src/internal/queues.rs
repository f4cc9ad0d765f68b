//! What the command line asks of the queues of a node, beyond the public API.

use dchan_core::{Namespace, NodeId};
use dchan_jobs::{
    QueueError, ReplicatedQueue,
    internal::{Client, replica_rows},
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
