use serde::Serialize;

use crate::{Addr, NodeId};

/// A Raft voter: a node that votes in leader elections and on changes to the membership view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Founder {
    /// The founder's node id.
    pub id: NodeId,
    /// The founder's address.
    pub addr: Addr,
    /// Whether the founder is the current leader.
    pub leads: bool,
    /// Whether the founder is in the membership view. A founder that is not in the view counts as a missing vote.
    pub listed: bool,
}

impl Founder {
    /// Creates the description of a founder. Intended for implementations of a membership.
    pub fn new(id: NodeId, addr: Addr, leads: bool, listed: bool) -> Self {
        Self { id, addr, leads, listed }
    }
}

/// A change to the set of founders (Raft voters), for [`Node::change_founders`](crate::Node::change_founders).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FounderChange {
    /// The address of the node that becomes a founder.
    pub added: Option<Addr>,
    /// The address of the node that stops being a founder.
    pub removed: Option<Addr>,
    /// Whether to make the change even if nodes of dchan 0.2 or earlier could lose contact with the cluster as a
    /// result.
    pub forced: bool,
}

impl FounderChange {
    /// Promotes the node at this address to a founder. The node must already be a member of the cluster.
    pub fn add(addr: Addr) -> Self {
        Self { added: Some(addr), removed: None, forced: false }
    }

    /// Removes the vote of the founder at this address.
    ///
    /// The founder can be down. If it is running, it stays in the cluster as a non-voting member.
    pub fn remove(addr: Addr) -> Self {
        Self { added: None, removed: Some(addr), forced: false }
    }

    /// Moves the vote of the founder at `old` to the node at `new`, in a single step.
    pub fn replace(old: Addr, new: Addr) -> Self {
        Self { added: Some(new), removed: Some(old), forced: false }
    }

    /// Makes the change even if the cluster contains nodes of dchan 0.2 or earlier.
    ///
    /// Those nodes only look for the cluster at the founder addresses that they were started with.
    pub fn force(mut self) -> Self {
        self.forced = true;
        self
    }
}
