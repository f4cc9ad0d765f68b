//! Starts and stops the replication of the log to a node, by adding it to the Raft membership or removing it.

use std::time::Duration;

use dchan_core::{Addr, NodeId};
use openraft::{BasicNode, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;

use crate::{
    network::{CallError, Request, Response},
    state::Shared,
    storage::Raft,
};

/// Makes a node run Raft, now and after each restart, and makes it a learner. `within` is the timeout for its answer.
pub(super) async fn start_replication(
    shared: &Shared,
    raft: &Raft,
    id: NodeId,
    addr: &Addr,
    within: Duration,
) -> Result<(), CallError> {
    let response = shared.peers.call(id, addr, Request::RunRaft, within).await?;
    if !matches!(response, Response::Done) {
        return Err(CallError::Unexpected);
    }

    let is_learner = set_replication(shared, raft, id, Some(BasicNode::new(addr))).await;
    if is_learner { Ok(()) } else { Err(CallError::Unexpected) }
}

/// Makes openraft replicate to a node at `addr`, or stop if that is `None`. Returns whether that is committed within
/// the request timeout. If not, it may still be committed later: repeat it. Stopping has no effect on a voter, and
/// counts as committed.
pub(super) async fn set_replication(
    shared: &Shared,
    raft: &Raft,
    id: NodeId,
    addr: Option<BasicNode>,
) -> bool {
    let change = shared.state.member_changes.change(raft, id, addr);
    timeout(shared.config.times.request, change).await.unwrap_or(false)
}

/// The address at which openraft replicates to a node; `None` if it does not.
pub(super) fn replication_addr(raft: &Raft, id: NodeId) -> Option<String> {
    let metrics = raft.metrics();
    let latest = metrics.borrow_watched();
    let node = latest.membership_config.membership().get_node(&id.0)?;
    Some(node.addr.clone())
}
