//! Finds out who is at the address of a founder, for a node that has no leader.

use std::time::Duration;

use dchan_core::{Addr, NodeId, RequestError, internal::OTHER_CLUSTER};

use super::{CallError, ClusterStatus, PeerClient};

/// What a node finds at an address.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Occupant {
    /// Nothing answers.
    Nobody,
    /// A node of this cluster, or one that has no cluster yet.
    Node(NodeId),
    /// A node of another cluster with the same name.
    OtherCluster,
    /// One of the two nodes refuses the other for this reason, and will do so until its settings change.
    Refusing(String),
}

impl PeerClient {
    /// Asks the node at an address who it is, and which cluster it belongs to.
    pub(crate) async fn occupant(&self, addr: &Addr, within: Duration) -> Occupant {
        let id = match self.requests.identify(addr, within).await {
            Ok(found) => found.id,
            Err(RequestError::Unreachable { reason, .. }) if reason.contains(OTHER_CLUSTER) => {
                return Occupant::OtherCluster;
            }
            Err(RequestError::Unreachable { kind, reason, .. }) if !kind.is_transient() => {
                return Occupant::Refusing(reason);
            }
            Err(_) => return Occupant::Nobody,
        };

        // A connection stays open if it was made before that node founded its cluster.
        match self.status_of(id, addr, within).await {
            Ok(ClusterStatus::Joined { cluster, .. }) if Some(cluster) != self.cluster() => {
                Occupant::OtherCluster
            }
            // The node has accepted another cluster's claim to its address (rule `founder-second-cluster`).
            Err(CallError::Refused(reason)) => Occupant::Refusing(reason),
            _ => Occupant::Node(id),
        }
    }
}
