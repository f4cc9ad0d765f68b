use dchan_core::{Addr, ErrorKind, MembershipError, NodeId, RequestError};

use crate::{state::Shared, storage::storage_error, telemetry::targets};

/// How often to ask at an address if the connection breaks.
const ATTEMPTS: u32 = 3;

/// Returns an error if another process with the identity of this node answers at the address where the node was started
/// last, as two voters would then share one vote. That happens when a data directory is copied. Asks nobody if the
/// address is still the same. Without an error, records the present address in the directory.
pub(crate) async fn ensure_single_instance(shared: &Shared) -> Result<(), MembershipError> {
    let me = &shared.me;
    if let Some(last) = shared.store.recorded_addr().filter(|last| *last != me.addr)
        && another_instance_runs_at(shared, &last).await
    {
        return Err(MembershipError::Refused(duplicate_identity(me.id, &last)));
    }
    shared.store.record_addr(&me.addr).await.map_err(storage_error)
}

/// The error for a node whose identity another process has.
pub(super) fn duplicate_identity(id: NodeId, at: &Addr) -> String {
    format!(
        "node {id} runs at {at} already: was its data directory copied? Give each node an empty directory of its own, \
         but keep `queues` and `queue-copies` if they hold jobs that no other node has"
    )
}

/// Whether another process with the id of this node answers at an address. Asks up to `ATTEMPTS` times if the
/// connection breaks before the answer, and once otherwise. Without an answer, returns false.
async fn another_instance_runs_at(shared: &Shared, addr: &Addr) -> bool {
    for _ in 0..ATTEMPTS {
        match shared.peers.requests.identify(addr, shared.config.times.request).await {
            // With the same boot it is this process, at its other address.
            Ok(found) => return found.id == shared.me.id && found.boot != shared.me.boot,
            Err(RequestError::Unreachable { kind: ErrorKind::Broken, reason, .. }) => {
                tracing::debug!(target: targets::BOOTSTRAP, %addr, reason, "the connection broke before the node said who it is");
            }
            Err(_) => return false,
        }
    }
    false
}
