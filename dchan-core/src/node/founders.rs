//! Listing and changing the founders, which the node forwards to its membership, and the connections between them.

use std::time::Duration;

use futures::future::join_all;

use super::Node;
use crate::{Addr, Founder, FounderChange, MembershipError};

/// How long [`indirect_founders`] waits for a first connection. A probe of Kubernetes has one second in all.
const CONNECTION_PATIENCE: Duration = Duration::from_millis(150);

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

/// Returns the addresses of the running founders that this founder reaches only through a relay, or has not reached yet.
/// A node without a vote has none.
///
/// Followers need no connection to each other until their leader is gone, so this dials them.
pub async fn indirect_founders(node: &Node) -> Result<Vec<Addr>, MembershipError> {
    let founders = match node.founders().await {
        // A custom membership may have none.
        Err(MembershipError::NoFounders) => Vec::new(),
        founders => founders?,
    };

    // A founder that has lost its disk has a new id, and is about to get the vote of its address.
    let is_me = |founder: &Founder| founder.id == node.id() || founder.addr == *node.addr();
    if !founders.iter().any(is_me) {
        return Ok(Vec::new());
    }

    let inner = node.inner();
    let view = inner.shared.view.borrow().clone();
    let mut checks = Vec::new();
    for founder in founders.into_iter().filter(|founder| !is_me(founder)) {
        // A founder that is not in the view does not run.
        let Some(process) = view.nodes.get(&founder.id).map(|entry| entry.boot) else {
            continue;
        };
        let peer = inner.peers.peer(founder.id, None);
        checks.push(async move {
            let is_direct = peer.is_direct(process, CONNECTION_PATIENCE).await;
            (!is_direct).then_some(founder.addr)
        });
    }
    Ok(join_all(checks).await.into_iter().flatten().collect())
}
