//! The founders of a cluster, which vote on changes to the view, and the changes to their set.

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
    /// Whether to make the change even if the membership advises against it. See [`force`](Self::force).
    pub forced: bool,
    /// Whether the new founder may be a node without a data directory.
    pub allows_no_data_dir: bool,
}

impl FounderChange {
    /// Promotes the node at this address to a founder. The node must already be a member of the cluster, and have
    /// a data directory if the leader has one.
    pub fn add(addr: Addr) -> Self {
        Self::new(Some(addr), None)
    }

    /// Removes the vote of the founder at this address.
    ///
    /// The founder can be down. If it is running, it stays in the cluster as a non-voting member.
    pub fn remove(addr: Addr) -> Self {
        Self::new(None, Some(addr))
    }

    /// Moves the vote of the founder at `old` to the node at `new`, in a single step.
    ///
    /// The old founder can be down. The new node must be as for [`add`](Self::add), and not be a founder yet. Afterwards,
    /// put the new list of founders into the settings of every node, for its next start.
    pub fn replace(old: Addr, new: Addr) -> Self {
        Self::new(Some(new), Some(old))
    }

    /// Makes the change even if the [`Membership`](crate::Membership) advises against it.
    ///
    /// The built-in one refuses only what is unsafe, which this does not override.
    pub fn force(mut self) -> Self {
        self.forced = true;
        self
    }

    /// Allows a new founder that has no data directory.
    ///
    /// Such a founder is a new node after each restart, and needs a quorum of the others to get its vote back.
    pub fn without_data_dir(mut self) -> Self {
        self.allows_no_data_dir = true;
        self
    }

    fn new(added: Option<Addr>, removed: Option<Addr>) -> Self {
        Self { added, removed, forced: false, allows_no_data_dir: false }
    }
}
