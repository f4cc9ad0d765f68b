//! Where this node sends its next request for the leader.

use dchan_core::{Addr, NodeId};

/// Caches where to send requests for the leader. The hint from the last response is used until openraft reports another
/// leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderHint {
    /// The leader that openraft reported when the other fields were set.
    reported: Option<NodeId>,
    /// The *hint*: the node that answered as the leader, or that another node named as the leader.
    leader: Option<(NodeId, Addr)>,
    /// The last node that did not respond, or responded that it is not the leader.
    unresponsive: Option<NodeId>,
    /// Counts how often a founder was asked because no leader was known.
    founders_asked: usize,
}

impl LeaderHint {
    /// Returns the node to ask next, or `None` if a founder must be asked. `reported` is the leader that openraft
    /// currently reports. This consumes the hint, so the caller must record the outcome of its request.
    pub(crate) fn take(&mut self, reported: Option<(NodeId, Addr)>) -> Option<(NodeId, Addr)> {
        // What the responses have shown is outdated once another leader is reported.
        let reported_id = reported.as_ref().map(|(id, _)| *id);
        if self.reported != reported_id {
            self.reported = reported_id;
            self.leader = None;
            self.unresponsive = None;
        }

        if let Some(leader) = self.leader.take() {
            return Some(leader);
        }
        reported.filter(|(id, _)| Some(*id) != self.unresponsive)
    }

    /// Returns the last node that responded as the leader or was named as the leader, unless a request to it is in
    /// flight.
    pub(crate) fn leader(&self) -> Option<(NodeId, Addr)> {
        self.leader.clone()
    }

    /// Counts an attempt to ask a founder because no leader is known, and returns the new count, which the caller uses
    /// to pick founders round-robin. Also forgets which node was unresponsive.
    pub(crate) fn count_founder_asked(&mut self) -> usize {
        // The unresponsive node may recover before the next attempt.
        self.unresponsive = None;

        self.founders_asked = self.founders_asked.wrapping_add(1);
        self.founders_asked
    }

    /// Records that the node `id` answered as the leader.
    pub(crate) fn record_leader(&mut self, id: NodeId, addr: Addr) {
        self.leader = Some((id, addr));
        self.unresponsive = None;
    }

    /// Records that the node `id` does not lead or did not answer, and the leader that it named.
    pub(crate) fn record_failure(&mut self, id: NodeId, named: Option<(NodeId, Addr)>) {
        self.leader = named.filter(|(leader, _)| *leader != id);
        self.unresponsive = Some(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> Option<(NodeId, Addr)> {
        Some((NodeId(id), format!("127.0.0.1:{id}").parse().unwrap()))
    }

    #[test]
    fn a_response_counts_until_another_leader_is_reported() {
        let mut hint = LeaderHint::default();
        assert_eq!(hint.take(node(1)), node(1));
        hint.record_failure(NodeId(1), node(2));
        assert_eq!(hint.take(node(1)), node(2), "named by the other node");
        hint.record_failure(NodeId(2), None);
        assert_eq!(hint.take(node(1)), node(1));
        hint.record_failure(NodeId(1), None);
        assert_eq!(hint.take(node(1)), None, "it did not answer");
        assert_eq!(hint.take(node(3)), node(3), "another leader is reported");
    }
}
