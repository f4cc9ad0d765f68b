//! A second Raft group, whose voters follow the founders. It replicates the queues of the `dchan` crate.
#![allow(clippy::todo, unused_variables, missing_docs)]

mod seq_map;
mod state_machine;

use std::{io, marker::PhantomData, path::PathBuf, time::Duration};

use bytes::Bytes;
use dchan_core::{Addr, Node, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::{
    seq_map::SeqMap,
    state_machine::{Blobs, Frozen, StateMachine},
};
use crate::Times;

/// The tag of each node that has a copy of the group, as a voter or as a learner.
pub const MEMBER_TAG: &str = "dchan.replica";

/// The limit for the command and the payloads of one entry together, in bytes.
pub const MAX_ENTRY: usize = 2 << 20;

/// The settings of a member.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The directory for the member's files. It is created when a group first needs this node.
    pub dir: PathBuf,
    /// The times of the membership's Raft, from which those of the group are derived.
    pub times: Times,
    /// Whether writes are fsynced. Only clusters for tests switch this off.
    pub fsync: bool,
    /// The size at which the log continues in a new file, in bytes. Checkpoints, the log that is kept for slow
    /// followers and the disk's reserve are multiples of it.
    pub segment: u64,
}

impl GroupConfig {
    /// Returns the default settings.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, times: Times::default(), fsync: true, segment: 16 << 20 }
    }
}

/// This node's part in the group. Every node with a data directory has one, which is idle until a group needs it.
///
/// Clones refer to the same member. It does not keep the node running, and ends when the node closes.
pub struct Group<S>(PhantomData<fn() -> S>);

impl<S> Clone for Group<S> {
    fn clone(&self) -> Self {
        Self(PhantomData)
    }
}

impl<S: StateMachine> Group<S> {
    /// Offers the group's services, and opens an existing copy in the background. Call it in the node's runtime.
    /// Problems with the files are reported as [`Status::fault`].
    pub fn start(node: &Node, config: GroupConfig) -> Self {
        todo!()
    }

    /// Makes sure that the cluster has a group, and founds one if it has none. Any founder may call this at any time,
    /// also concurrently with others. It returns within a few seconds, and need not wait for an election.
    pub async fn found(&self) -> Result<(), FoundError> {
        todo!()
    }

    /// Returns what this member knows. It changes when the leader, the members or the fault change.
    pub fn status(&self) -> watch::Receiver<Status> {
        todo!()
    }

    /// Waits until this member leads, has applied all entries of earlier terms, and may take writes. Each term is
    /// returned at most once. Returns `None` when the node closes.
    pub async fn lead(&self) -> Option<Term<S>> {
        todo!()
    }

    /// Reads the state as this member has applied it. `read` runs under the state's lock.
    pub fn read<R>(&self, read: impl FnOnce(&S) -> R) -> R {
        todo!()
    }

    /// Reads a blob and verifies its checksum. Returns `None` if it has been released. Blocks.
    ///
    /// After an error, the member has stepped down by itself, and replaces its copy.
    pub fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        todo!()
    }

    /// Returns the time of the group: a monotonic clock that goes on across leaders and restarts, whatever the wall
    /// clocks of the members say.
    pub fn now(&self) -> Duration {
        todo!()
    }

    /// Hands the leadership to another voter if this member leads, and avoids leading again, because the node is about
    /// to shut down. Returns within `within`. A sole voter goes on leading.
    pub async fn step_down(&self, within: Duration) {
        todo!()
    }

    /// Waits until the member's tasks have ended and its files are closed. Call it after the node has closed.
    pub async fn closed(&self) {
        todo!()
    }
}

/// One term in which this member leads. Clones refer to the same term.
pub struct Term<S>(PhantomData<fn() -> S>);

impl<S> Clone for Term<S> {
    fn clone(&self) -> Self {
        Self(PhantomData)
    }
}

impl<S: StateMachine> Term<S> {
    /// Returns the fencing token, which exceeds that of every earlier leader, also across recoveries.
    pub fn fence(&self) -> u64 {
        todo!()
    }

    /// Appends an entry, and returns its output once it is committed and applied here. Waits for as long as the term
    /// lasts. The entry takes effect in this term or never. Call it for one entry at a time.
    pub async fn commit(&self, command: Bytes, payloads: Vec<Bytes>) -> Result<S::Output, Deposed> {
        todo!()
    }

    /// Returns whether a majority has answered so recently that no other leader can have been elected. It is cheap.
    pub fn has_lease(&self) -> bool {
        todo!()
    }

    /// Confirms with a majority that this member still leads, so that a following read is linearizable. Fails within
    /// about a second otherwise. The term need not have ended then.
    pub async fn confirm(&self) -> Result<(), Deposed> {
        todo!()
    }

    /// Returns why entries must not bring new payloads, if the disks are too full. The text names the nodes. It is
    /// cheap.
    pub fn lack_of_room(&self) -> Option<String> {
        todo!()
    }

    /// Waits until the term has ended for this member, for whatever reason.
    pub async fn ended(&self) {
        todo!()
    }
}

/// The member does not lead any more. An entry that it has proposed may still be committed by its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node does not lead any more")]
pub struct Deposed;

/// The reason why no group was founded. The texts name the node concerned, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundError {
    /// A founder cannot keep the group: it runs an earlier release, or has no data directory.
    #[error("{0}")]
    Unable(String),
    /// A node that must answer has not. A later attempt may succeed.
    #[error("{0}")]
    Unanswered(String),
}

/// What a member knows of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Whether this node knows that the cluster has a group, even if it has no copy itself.
    pub is_known: bool,
    /// The node that leads, if this member knows one.
    pub leader: Option<NodeId>,
    /// Why this member does not take part, and the remedy.
    pub fault: Option<String>,
    /// On the leader, one entry for each founder and each other member. Otherwise it is empty.
    pub copies: Vec<Replica>,
}

/// A node that has a copy of the group, or should have one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub node: NodeId,
    pub addr: Option<Addr>,
    pub is_founder: bool,
    /// Whether it votes in a committed configuration. During a change, that is the old or the new one.
    pub votes: bool,
    pub state: ReplicaState,
}

/// How far a copy is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    InStep,
    CatchingUp,
    /// The node does not answer or cannot keep a copy, for this reason.
    Missing(String),
}
