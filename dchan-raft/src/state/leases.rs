//! Lease-based failure detection on the leader (rule `view-founders`).

use std::{collections::HashMap, time::Duration};

use dchan_core::NodeId;
use tokio::time::Instant;

/// The time at which each node last renewed its lease with this leader. Only the leader's clock is used.
#[derive(Debug)]
pub(crate) struct Leases {
    /// How long a lease lasts.
    duration: Duration,
    /// The term of the last check.
    term: u64,
    /// When a lease was last renewed or checked.
    last_activity: Instant,
    leases: HashMap<NodeId, Lease>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    /// When the node got its lease, or when all leases were last restarted.
    begun: Instant,
    renewed: Instant,
}

impl Lease {
    fn new(now: Instant) -> Self {
        Self { begun: now, renewed: now }
    }
}

impl Leases {
    /// Leases that last for `duration`. No node has one until the first call of [`check`](Self::check).
    pub(crate) fn new(duration: Duration) -> Self {
        Self { duration, term: 0, last_activity: Instant::now(), leases: HashMap::new() }
    }

    /// Renews a node's lease, or all leases if this process has just resumed from a suspension. A node that was not
    /// passed to the last call of [`check`](Self::check) gets no lease.
    pub(crate) fn renew(&mut self, id: NodeId, now: Instant) {
        self.renew_all_after_pause(now);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.renewed = now;
        }
    }

    /// Restarts the leases of all nodes.
    pub(crate) fn renew_all(&mut self, now: Instant) {
        for lease in self.leases.values_mut() {
            *lease = Lease::new(now);
        }
    }

    /// How long ago the lease of a node began or was last renewed; `None` if it has none.
    pub(crate) fn time_since_renewal(&self, id: NodeId, now: Instant) -> Option<Duration> {
        Some(now.duration_since(self.leases.get(&id)?.renewed))
    }

    /// Returns whether the node `old` has not renewed its lease since the lease of the node `new` began, which suggests
    /// that `new` has replaced it. Returns `false` if either has no lease.
    pub(crate) fn may_be_replaced(&self, old: NodeId, new: NodeId) -> bool {
        match (self.leases.get(&old), self.leases.get(&new)) {
            (Some(old), Some(new)) => old.renewed <= new.begun,
            _ => false,
        }
    }

    /// Returns the nodes whose leases have expired. `nodes` lists every node that should have a lease: new nodes get
    /// one, and nodes that are not listed are forgotten. All leases restart in a new term, and after this process was
    /// suspended.
    pub(crate) fn check(
        &mut self,
        term: u64,
        nodes: impl IntoIterator<Item = NodeId>,
        now: Instant,
    ) -> Vec<NodeId> {
        self.renew_all_after_pause(now);

        // Since an earlier term, the nodes may have renewed their leases with another leader.
        let mut previous = std::mem::take(&mut self.leases);
        if self.term != term {
            previous.clear();
            self.term = term;
        }

        self.leases = nodes
            .into_iter()
            .map(|id| (id, previous.get(&id).copied().unwrap_or(Lease::new(now))))
            .collect();

        let mut expired = Vec::new();
        for (id, lease) in &self.leases {
            if now.duration_since(lease.renewed) > self.duration {
                expired.push(*id);
            }
        }
        // The order of the hash map must not decide the order of the removals.
        expired.sort();
        expired
    }

    /// Renews all leases if more than half of the lease duration has passed since the previous renewal or check, which
    /// means that this process was suspended. It could not take renewals meanwhile, so the nodes' silence proves
    /// nothing. The threshold is not lower because openraft can delay the next check.
    fn renew_all_after_pause(&mut self, now: Instant) {
        if now.duration_since(self.last_activity) > self.duration / 2 {
            self.renew_all(now);
        }
        self.last_activity = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DURATION: Duration = Duration::from_secs(10);

    #[test]
    fn a_lease_that_is_not_renewed_expires() {
        let (mut leases, start) = (Leases::new(DURATION), Instant::now());
        let nodes = [NodeId(1), NodeId(2)];
        for second in 0..=10 {
            let now = start + Duration::from_secs(second);
            assert!(leases.check(1, nodes, now).is_empty());
            leases.renew(NodeId(1), now);
        }
        assert_eq!(leases.check(1, nodes, start + Duration::from_secs(11)), [NodeId(2)]);
    }

    #[test]
    fn leases_begin_anew_in_a_new_term_and_after_a_pause() {
        let (mut leases, start) = (Leases::new(DURATION), Instant::now());
        leases.check(1, [NodeId(1)], start);
        let late = start + Duration::from_secs(4);
        leases.check(1, [NodeId(1)], late);
        leases.check(2, [NodeId(1)], late + Duration::from_secs(4));
        let after = late + Duration::from_secs(8);
        assert!(leases.check(2, [NodeId(1)], after).is_empty(), "a new term");
        let resumed = after + Duration::from_secs(60);
        assert!(leases.check(2, [NodeId(1)], resumed).is_empty(), "a pause");
    }

    #[test]
    fn a_node_that_renews_its_lease_is_not_replaced() {
        let (mut leases, start) = (Leases::new(DURATION), Instant::now());
        let (old, new, second) = (NodeId(1), NodeId(2), Duration::from_secs(1));
        leases.check(1, [old], start);
        leases.check(1, [old, new], start + second);
        assert!(leases.may_be_replaced(old, new));
        assert!(!leases.may_be_replaced(new, old));
        leases.renew(old, start + second * 2);
        assert!(!leases.may_be_replaced(old, new));
        leases.renew_all(start + second * 3);
        assert!(leases.may_be_replaced(old, new), "it may have ended before");
    }

    #[test]
    fn renewals_count_as_activity_while_no_lease_is_checked() {
        let (mut leases, start) = (Leases::new(DURATION), Instant::now());
        let nodes = [NodeId(1), NodeId(2)];
        leases.check(1, nodes, start);
        for second in 1..=11 {
            leases.renew(NodeId(1), start + Duration::from_secs(second));
        }
        assert_eq!(leases.check(1, nodes, start + Duration::from_secs(11)), [NodeId(2)]);
    }

    #[test]
    fn unknown_nodes_get_no_lease() {
        let mut leases = Leases::new(DURATION);
        leases.renew(NodeId(9), Instant::now());
        assert!(leases.leases.is_empty());
    }
}
