//! What the view tells about the nodes that store queues.

use dchan_core::{Node, NodeEntry, NodeId, View};
use dchan_raft::internal::MEMBER_TAG;

/// The tag of nodes that have a disk for queues.
pub const QUEUES_TAG: &str = "dchan.queues";

/// Iterates over the nodes that the view shows with a copy of the replicated queues.
pub fn members(view: &View) -> impl Iterator<Item = (&NodeId, &NodeEntry)> {
    view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(MEMBER_TAG))
}

/// Returns whether the view shows a node with a copy of replicated queues.
pub(crate) fn has_members(node: &Node) -> bool {
    members(&node.view().borrow()).next().is_some()
}
