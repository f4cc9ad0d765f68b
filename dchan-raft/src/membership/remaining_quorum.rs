//! Detects that too many voters have stopped for a quorum, so that a departing node does not wait for one.

use std::time::Duration;

use dchan_core::{Addr, ErrorKind, NodeId, RequestError};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::state::Shared;

/// The interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the voters that may still be running have been fewer than a majority for `times.election_min`. No leader
/// can change the view then. A shorter gap is ignored, because a voter may be restarting, or this node's view may lag.
///
/// The leader does not wait. Its view is current, and the last founder of a cluster that shuts down is its leader.
pub(super) async fn wait_until_quorum_gone(shared: &Shared) {
    let limit = shared.config.times.election_min;
    let mut gone_since = None;
    loop {
        let now = Instant::now();
        if is_quorum_left(shared).await {
            gone_since = None;
        } else {
            let since = *gone_since.get_or_insert(now);
            let leads = shared.leader().is_some_and(|(leader, _)| leader == shared.me.id);
            if leads || now - since >= limit {
                return;
            }
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a majority of the voters may still be running, so that they could change the view.
async fn is_quorum_left(shared: &Shared) -> bool {
    let voters = shared.voters();
    let checks = voters.iter().map(|(id, addr)| may_run(shared, *id, addr.as_ref()));
    let answers = join_all(checks).await;

    let running = answers.into_iter().filter(|may_run| *may_run).count();
    running > voters.len() / 2
}

/// Returns whether a voter's process may still be running. Returns `false` if its address is unreachable, another node
/// answers there, or the voter is not in the view. Returns `true` on timeout, because the voter may be cut off from
/// this node only. `member_addr` is its address in the Raft membership, which is used while the view is empty.
async fn may_run(shared: &Shared, id: NodeId, member_addr: Option<&Addr>) -> bool {
    if id == shared.me.id {
        return true;
    }

    // A node that has just joined has an empty view, and relies on the addresses in the Raft membership.
    let fallback = if shared.view().nodes.is_empty() {
        member_addr.cloned()
    } else {
        None
    };
    let Some(addr) = shared.peers.addr_of(id).or(fallback) else {
        return false;
    };

    match shared.peers.requests.identify(&addr, shared.config.times.election_min).await {
        Ok(found) => found.id == id,
        Err(RequestError::Unreachable { kind, .. }) => kind != ErrorKind::Unreachable,
        Err(_) => true,
    }
}
