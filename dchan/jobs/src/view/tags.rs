//! What the view tells about nodes: their names, and which of them store queues.

use dchan_core::{
    Node, NodeEntry, NodeId, View,
    internal::{QueueHost, TextForm, escape},
};
use dchan_raft::internal::MEMBER_TAG;
use dchan_report::internal::NAME_TAG;

/// The tag of nodes that have a data directory. Its value means nothing.
pub const QUEUES_TAG: &str = "dchan.queues";

/// Iterates over the nodes that the view shows with a replica of the replicated queues.
pub(crate) fn members(view: &View) -> impl Iterator<Item = (&NodeId, &NodeEntry)> {
    view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(MEMBER_TAG))
}

/// Returns whether the view shows a node with a replica of replicated queues.
pub(crate) fn has_members(node: &Node) -> bool {
    members(&node.view().borrow()).next().is_some()
}

/// Returns how people know the node `id`. One that has left the view of `node` has no name any more.
pub(crate) fn describe_node(node: &Node, id: NodeId) -> String {
    let view = node.view().borrow().clone();
    let Some(entry) = view.nodes.get(&id) else {
        let addr = QueueHost(node).last_addr(id);
        return addr.map_or_else(|| format!("node {id}"), |addr| addr.to_string());
    };

    match entry.tags.get(NAME_TAG) {
        Some(name) => format!("{} ({})", escape(name, TextForm::Line), entry.addr),
        None => entry.addr.to_string(),
    }
}
