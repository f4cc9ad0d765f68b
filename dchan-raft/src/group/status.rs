//! What a member tells its user.

use dchan_core::{Addr, Durations, NodeId};
use serde::{Deserialize, Serialize};

/// The member does not lead any more. An entry that it has proposed may still be committed by its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node does not lead any more")]
pub struct Deposed;

/// The reason why no group was founded. The texts name the node concerned, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundError {
    /// A founder cannot keep the group: it has no data directory.
    #[error("{0}")]
    Unable(String),
    /// A node that must answer has not. A later attempt may succeed.
    #[error("{0}")]
    Unanswered(String),
}

/// What a member knows of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether this node knows that the cluster has a group, even if it has no replica itself.
    pub is_known: bool,
    /// The node that leads, if this member has heard from it in the last few seconds.
    pub leader: Option<NodeId>,
    /// Why this member does not take part, and the remedy.
    pub fault: Option<String>,
    /// Whether the fault is only that this founder has had no replica for a while, and waits for one from a leader.
    pub awaits_replica: bool,
    /// On the leader, one entry for each founder and each other member. Otherwise it is empty.
    pub copies: Vec<Replica>,
    /// On the leader, the founders in the view that have been neither in step nor making progress for 20 s.
    #[serde(skip)]
    pub stalled: Vec<NodeId>,
    /// The path of a replica that this node has set aside, because it has committed entries that the others have lost.
    pub diverged: Option<String>,
    /// The node has read its directory since its start. Until then, the other fields say nothing.
    #[serde(skip)]
    pub has_read: bool,
}

impl Status {
    /// Clears what only a leader knows.
    pub(crate) fn forget_replicas(&mut self) {
        self.copies.clear();
        self.stalled.clear();
    }
}

/// A node that has a replica of the group, or should have one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The id of the node.
    pub node: NodeId,
    /// The address of the node, if it is known.
    pub addr: Option<Addr>,
    /// Whether this is the replica of a founder. A lost replica that a founder has replaced by a new one is not.
    pub is_founder: bool,
    /// Whether it votes in a committed configuration. During a change, that is the old or the new one.
    pub votes: bool,
    /// How far the replica is.
    pub state: ReplicaState,
}

/// How far a replica is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// It has all entries that were committed a moment ago.
    InStep,
    /// It receives a snapshot or older entries.
    CatchingUp,
    /// The node does not answer or cannot keep a replica, for this reason.
    Missing(String),
}

/// How fast the disk under a running replica is.
#[derive(Clone, Debug, Default)]
pub struct DiskSpeed {
    /// The writes to the log since the replica was opened, each with its fsync.
    pub writes: Durations,
    /// What has been slow for some seconds.
    pub slowness: Option<String>,
}
