//! The interface to the membership, which tracks the nodes of a cluster and their receivers.

mod fixed;
mod founders;
mod status;
mod view;

use std::{fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use imbl::OrdMap;
use tokio::sync::{mpsc, watch};

use crate::{
    Addr, Boot, Incarnation, Namespace, NodeId, Question, ReceiverId, Requests, Timers, Version,
};

pub use fixed::StaticMembership;
pub use founders::{Founder, FounderChange};
pub use status::{MembershipStatus, Sample};
pub use view::{NodeEntry, View};

/// Tracks the nodes of a cluster and their receivers in a *membership view*.
///
/// `docs/contract.md` lists the numbered rules that an implementation must follow. The view is only used for routing.
/// It never proves that a node is dead, and messages on an open channel never wait for it.
#[async_trait]
pub trait Membership: Debug + Send + Sync + 'static {
    /// Joins the cluster, and returns when this node is in the view.
    ///
    /// The node calls this method once. Connections already work at that point, so requests can arrive before the call.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the join. After a cancellation or an error, call [`leave`](Membership::leave) and
    /// then drop the membership.
    async fn start(&self, context: Context) -> Result<(), MembershipError>;

    /// Applies the changes atomically, and returns the version of the view that contains them.
    ///
    /// The method returns once the changes are committed and visible in [`view`](Membership::view) on this node.
    /// Changes are idempotent: applying one again is not an error. Implementations should batch concurrent calls into
    /// one commit.
    ///
    /// It waits for as long as there is no leader or no quorum. The caller applies the timeout.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the changes may or may not be applied.
    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError>;

    /// Returns a watch receiver for this node's copy of the membership view.
    ///
    /// The node also calls this method before [`start`](Membership::start).
    fn view(&self) -> watch::Receiver<Arc<View>>;

    /// Asks for the cluster's current view, and returns its version. [`view`](Membership::view) may reach it later.
    ///
    /// The version includes every change for which [`apply`](Membership::apply) had returned on any node before this
    /// call. `None`, the default, means that there is nobody to ask, so the node goes on with the view that it has.
    ///
    /// The node calls this method when a broadcast waits for a newer view, when the last sender of a channel is dropped,
    /// and before a receiver closes because its senders are done. Implementations should combine concurrent calls.
    ///
    /// # Cancel safety
    ///
    /// The node drops the future when it has waited long enough.
    async fn refresh_view(&self) -> Option<Version> {
        None
    }

    /// Returns the status of the membership. This method must not block.
    ///
    /// The node calls it about every two seconds, and whenever the application asks for the status.
    fn status(&self) -> MembershipStatus {
        MembershipStatus::default()
    }

    /// Returns the founders, which are the nodes that vote on changes to the view.
    ///
    /// In a cluster with certificates, only the leader and the founders may relay connections. For that decision, the
    /// node uses this method only if it returns without waiting.
    ///
    /// # Errors
    ///
    /// The default implementation always returns [`MembershipError::NoFounders`].
    async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        Err(MembershipError::NoFounders)
    }

    /// Changes the set of founders, and returns when the change is complete.
    ///
    /// # Errors
    ///
    /// The default implementation always returns [`MembershipError::NoFounders`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not take effect.
    async fn change_founders(&self, _change: FounderChange) -> Result<(), MembershipError> {
        Err(MembershipError::NoFounders)
    }

    /// Removes this node and its receivers from the view, and stops the membership.
    ///
    /// It must stop everything that [`start`](Membership::start) has started, even if `start` failed. No task may
    /// remain when it returns.
    ///
    /// # Errors
    ///
    /// Without a quorum, it returns an error after `within`, and still stops. If the nodes that could change the view
    /// are gone, that is not an error, and the method does not need to wait.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, call the method again.
    async fn leave(&self, within: Duration) -> Result<(), MembershipError>;
}

/// A change to the membership view.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// Adds a node or updates its entry.
    ///
    /// If the boot id is new or the incarnation is higher, the receivers of the node's earlier processes are removed.
    /// The change is ignored if the view has a higher incarnation of the node.
    Node {
        /// The id of the node.
        id: NodeId,
        /// The node's entry in the view.
        entry: NodeEntry,
    },
    /// Removes a node and its receivers. Ignored if the view has a higher incarnation, which means that the node has
    /// rejoined.
    NodeGone {
        /// The id of the node.
        id: NodeId,
        /// The highest incarnation to remove.
        incarnation: Incarnation,
    },
    /// Adds a receiver. Ignored unless the view contains the receiver's node with the same boot id.
    Receiver {
        /// The name of the channel.
        namespace: Namespace,
        /// The id of the receiver.
        id: ReceiverId,
        /// The node that the receiver runs on.
        node: NodeId,
    },
    /// Removes a receiver.
    ReceiverGone {
        /// The name of the channel.
        namespace: Namespace,
        /// The id of the receiver.
        id: ReceiverId,
    },
}

/// The services that a node provides to its membership.
#[derive(Debug)]
pub struct Context {
    /// The identity of this node.
    pub me: Me,
    /// Sends requests to other nodes.
    pub requests: Requests,
    /// Receives requests from other nodes.
    pub questions: mpsc::Receiver<Question>,
    /// The state of the connections to other nodes.
    pub links: watch::Receiver<Links>,
    /// Timers for periodic work.
    pub timers: Timers,
}

/// The identity of the node that a membership belongs to.
#[derive(Clone, Debug)]
pub struct Me {
    /// The id of the node.
    pub id: NodeId,
    /// The id of the node's process.
    pub boot: Boot,
    /// The incarnation number that the node starts with. The membership increases it if the node was removed from the
    /// view.
    pub incarnation: Incarnation,
    /// The address that other nodes use to reach this node.
    pub addr: Addr,
    /// The node's tags.
    pub tags: OrdMap<String, String>,
}

/// The connection state of every peer that has ever been connected.
pub type Links = OrdMap<NodeId, LinkState>;

/// The state of the connection to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkState {
    /// The id of the peer's process.
    pub boot: Boot,
    /// Whether the peer is connected and has sent something recently.
    pub alive: bool,
    /// The version of the peer's view, as of its last heartbeat.
    pub version: Version,
    /// The most recently measured round-trip time.
    pub round_trip: Option<Duration>,
}

/// The error returned when a membership operation fails.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// This node cannot join the cluster, for example because it belongs to another cluster or its data directory was
    /// wiped.
    #[error("cannot join the cluster: {0}")]
    Refused(String),
    /// No cluster was found.
    #[error("found no cluster: {0}")]
    NotFound(String),
    /// The changes may or may not have been applied.
    #[error("the changes may have been applied or not: {0}")]
    Unknown(String),
    /// The changes of one call are too large to be committed together.
    #[error("changes of {len} bytes: expected at most {max}")]
    TooLarge {
        /// The size of the changes in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The membership has no founders (voters).
    #[error("this membership has no founders")]
    NoFounders,
    /// The requested change to the founders is not possible. The text gives the reason.
    #[error("the founders are not changed: {0}")]
    FoundersNotChanged(String),
    /// The founders are changed, but the replicated queues have not moved to the new ones yet. They go on trying, and
    /// may need a former founder until then. The text gives the reason.
    #[error("the founders are changed, but the replicated queues have not moved to them yet: {0}")]
    QueuesNotMoved(String),
    /// The membership cannot read or write its storage.
    #[error("storage failed")]
    Storage(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The membership has stopped.
    #[error("the membership has stopped")]
    Stopped,
}
