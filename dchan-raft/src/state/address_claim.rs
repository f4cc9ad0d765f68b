//! How a node learns that it has founded a second cluster by mistake: a voter of the first cluster *claims* its address
//! (rule `founder-second-cluster`).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a claim counts. Voters repeat it every few seconds, until they no longer expect a founder at the address.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(30);

/// The claim of another cluster that one of its founders belongs at this node's address.
#[derive(Debug, Default)]
pub(crate) struct AddressClaim(Mutex<Option<Claim>>);

#[derive(Debug)]
struct Claim {
    received: Instant,
    /// What the operator is told.
    fault: String,
}

impl AddressClaim {
    /// Records the claim of the voter at `claimant`. Returns the fault to log, unless an earlier claim still counts.
    pub(crate) fn record(&self, claimant: &str) -> Option<String> {
        let is_new = self.fault().is_none();

        let fault = format!(
            "this node has founded a second cluster: the founder {claimant} of another cluster with the same name \
             expects a founder at its address. It accepts no more nodes. Stop it, and export the jobs of any \
             replicated queues that it has (`dchan jobs NAME --export --from DIR`). Then move everything out of its data \
             directory except `queues` and `queue-copies`, and start it with all founders of that cluster in its list \
             (`founders`, `--peers`)"
        );
        *self.0.lock() = Some(Claim { received: Instant::now(), fault: fault.clone() });

        is_new.then_some(fault)
    }

    /// Describes the fault while there is a claim.
    pub(crate) fn fault(&self) -> Option<String> {
        match &*self.0.lock() {
            Some(claim) if claim.received.elapsed() < CLAIM_TIMEOUT => Some(claim.fault.clone()),
            _ => None,
        }
    }
}
