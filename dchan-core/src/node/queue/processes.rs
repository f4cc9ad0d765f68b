//! What the leader of the queues can find out about the processes of workers.

use std::{collections::BTreeMap, time::Duration};

use super::QueueHost;
use crate::{Boot, NodeId};

impl QueueHost<'_> {
    /// Returns the boot id of each node in the membership view, which identifies the node's current process.
    pub fn processes(self) -> BTreeMap<NodeId, Boot> {
        let view = self.0.inner().shared.view.borrow();
        view.nodes.iter().map(|(node, entry)| (*node, entry.boot)).collect()
    }

    /// Returns whether a process has ended, or has left the membership view.
    pub fn has_ended(self, node: NodeId, process: Boot) -> bool {
        let view = self.0.inner().shared.view.borrow().clone();
        let Some(entry) = view.nodes.get(&node) else {
            return true;
        };

        let is_replaced = entry.boot != process;
        is_replaced || self.0.inner().peers.has_lost_listed(node, entry)
    }

    /// Returns whether a process has been silent for a second, and its port is closed. That shows its end only if other
    /// nodes are able to dial it.
    pub fn is_presumed_gone(self, node: NodeId, process: Boot) -> bool {
        self.0.inner().peers.is_presumed_gone(node, process)
    }

    /// Returns whether the port of a process is closed, and nobody has reached that process since it fell silent. Unlike
    /// [`is_presumed_gone`](Self::is_presumed_gone), this leaves no time for a call-back or a relay.
    pub fn is_port_closed(self, node: NodeId, process: Boot) -> bool {
        self.0.inner().peers.is_port_closed(node, process)
    }

    /// Returns for how long a node has been silent on its connection, or its port has been closed. Zero if that is unknown.
    pub fn unresponsive_for(self, node: NodeId) -> Duration {
        self.0
            .inner()
            .peers
            .known(node)
            .map_or(Duration::ZERO, |peer| peer.unresponsive_for())
    }
}
