//! Detects a node that was started from a copy of another node's data directory.

use dchan_core::{Addr, ErrorKind, MembershipError, NodeId, RequestError};

use crate::{state::Shared, storage::storage_error};

/// The maximum number of attempts to query an address if the connection breaks.
const MAX_ATTEMPTS: u32 = 3;

/// Returns an error if another process with this node's identity responds at the address where the node last ran. That
/// happens when a data directory is copied, and two voters would then share one vote. Skips the check if the address
/// has not changed. On success, stores the current address in the directory.
pub(crate) async fn ensure_single_instance(shared: &Shared) -> Result<(), MembershipError> {
    let me = &shared.me;
    if let Some(last) = shared.store.recorded_addr().filter(|last| *last != me.addr)
        && another_instance_runs_at(shared, &last).await
    {
        return Err(MembershipError::Refused(duplicate_identity(me.id, &last)));
    }

    shared.store.record_addr(&me.addr).await.map_err(storage_error)
}

/// Returns the error message for a node whose identity another process is using.
pub(super) fn duplicate_identity(id: NodeId, at: &Addr) -> String {
    format!(
        "node {id} runs at {at} already: was its data directory copied? Give each node an empty directory of its own, \
         but keep `queues` and `queue-copies` if they hold jobs that no other node has"
    )
}

/// Returns whether another process with this node's id responds at an address. Tries up to `MAX_ATTEMPTS` times if the
/// connection breaks before the response, and once otherwise. Returns `false` if there is no response.
async fn another_instance_runs_at(shared: &Shared, addr: &Addr) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        match shared.peers.requests.identify(addr, shared.config.times.request).await {
            // The same boot id means that this process was reached under another address.
            Ok(found) => return found.id == shared.me.id && found.boot != shared.me.boot,
            Err(RequestError::Unreachable { kind: ErrorKind::Broken, reason, .. }) => {
                tracing::debug!(%addr, reason, "the connection broke before the node said who it is");
            }
            Err(_) => return false,
        }
    }
    false
}
