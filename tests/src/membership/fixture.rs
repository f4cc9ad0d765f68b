use std::sync::Arc;

use async_trait::async_trait;
use dchan_core::{Addr, Incarnation, Membership, NodeId};

use crate::cluster::Cluster;

/// Tells the suite how to create and run a membership.
///
/// The suite creates a new fixture for each test. It identifies nodes by an index called `place`: 0, 1, 2 and so on.
#[async_trait]
pub trait MembershipFixture: Sync {
    /// Returns the network that connects the nodes. The suite calls this once per test.
    fn cluster(&self) -> Cluster;

    /// Prepares the next start of the node at `place`. The first call creates a new node, and later calls restart it
    /// with any state that it has persisted. By then, the previous process is dead or about to die.
    ///
    /// `founders` holds the addresses of the nodes 0 to 2, which form the cluster. Other nodes join later.
    async fn life(&self, place: usize, founders: &[Addr]) -> Life;

    /// Returns whether changes need a majority. If not, the suite requires that a partitioned node can still make
    /// changes and leave, and never reports the loss of a quorum.
    fn needs_quorum(&self) -> bool {
        true
    }

    /// Called when a node is partitioned from all others, and when the partition heals. Implement this if the
    /// membership reaches other nodes through connections of its own.
    fn cut_off(&self, place: usize, is_cut: bool) {
        let _ = (place, is_cut);
    }
}

/// A node that is about to start.
#[derive(Debug)]
pub struct Life {
    /// The node's id, which stays the same across restarts.
    pub id: NodeId,
    /// The node's incarnation, which increases with each restart.
    pub incarnation: Incarnation,
    /// The node's membership, which has not been started.
    pub membership: Arc<dyn Membership>,
}
