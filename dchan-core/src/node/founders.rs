//! Listing and changing the founders. The node only forwards these requests to its membership.

use super::Node;
use crate::{Founder, FounderChange, MembershipError};

impl Node {
    /// Returns the founders (Raft voters) of the cluster.
    ///
    /// Opening a receiver, worker or server requires a quorum: a majority of the founders must be running.
    ///
    /// # Errors
    ///
    /// Returns an error if the node uses a custom membership that has no voters, or if the node has stopped.
    pub async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        self.inner().membership.founders().await
    }

    /// Adds, removes or replaces a founder (Raft voter) without interrupting message traffic.
    ///
    /// Returns when the change is complete. It waits for as long as the cluster has no leader, so apply a timeout.
    ///
    /// This example grows a cluster from one founder to three:
    ///
    /// ```no_run
    /// # async fn grow(node: &dchan_core::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use dchan_core::FounderChange;
    ///
    /// node.change_founders(FounderChange::add("10.0.0.2:7001".parse()?)).await?;
    /// node.change_founders(FounderChange::add("10.0.0.3:7001".parse()?)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`MembershipError::FoundersNotChanged`] with the reason if the change is not possible or not safe,
    /// for example because no majority of the old or of the new founders answers. Returns [`MembershipError::Unknown`]
    /// instead if an earlier attempt got no response, and may still take effect. Returns [`MembershipError::Stopped`] if
    /// this node has stopped.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not take effect. It is safe to repeat the call.
    pub async fn change_founders(&self, change: FounderChange) -> Result<(), MembershipError> {
        // The membership would look for a leader for ever, although a node that has stopped has no connections.
        let inner = self.inner();
        let changing = inner.membership.change_founders(change);
        let changed = inner.shared.stopping.run_until_cancelled(changing).await;
        changed.unwrap_or(Err(MembershipError::Stopped))
    }
}
