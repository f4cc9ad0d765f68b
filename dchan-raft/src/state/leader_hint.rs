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
    /// The address at which a request has timed out, unless a leader has answered or a founder was picked since.
    timed_out: Option<Addr>,
    /// Counts the turns of the founders, which are asked while no leader is known.
    founder_turn: usize,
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

    /// Whether a founder has ever been [picked](Self::pick_founder).
    pub(crate) fn has_picked_founder(&self) -> bool {
        self.founder_turn > 0
    }

    /// Picks the founder to ask because no leader is known, round-robin. Returns `None` if there is none. Also forgets
    /// which node has failed.
    pub(crate) fn pick_founder<'a>(&mut self, founders: &'a [Addr]) -> Option<&'a Addr> {
        // That node may recover before the next attempt.
        self.unresponsive = None;
        let timed_out = self.timed_out.take();

        // A leader that hangs would cost a second timeout.
        let founder = self.take_turn(founders)?;
        if Some(founder) == timed_out.as_ref() {
            return self.take_turn(founders);
        }
        Some(founder)
    }

    /// Returns the founder whose turn is next, if there is any.
    fn take_turn<'a>(&mut self, founders: &'a [Addr]) -> Option<&'a Addr> {
        self.founder_turn = self.founder_turn.wrapping_add(1);
        let index = self.founder_turn.checked_rem(founders.len())?;
        founders.get(index)
    }

    /// Records that the node `id` answered as the leader.
    pub(crate) fn record_leader(&mut self, id: NodeId, addr: Addr) {
        self.leader = Some((id, addr));
        self.unresponsive = None;
        self.timed_out = None;
    }

    /// Records that the node `id` does not lead or did not answer, and the leader that it named.
    pub(crate) fn record_failure(&mut self, id: NodeId, named: Option<(NodeId, Addr)>) {
        self.leader = named.filter(|(leader, _)| *leader != id);
        self.unresponsive = Some(id);
    }

    /// Records that a request to the node `id` has timed out.
    pub(crate) fn record_timeout(&mut self, id: NodeId, addr: Addr) {
        self.record_failure(id, None);
        self.timed_out = Some(addr);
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
