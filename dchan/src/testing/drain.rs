//! Waits until the replicated queues of a test cluster have no work left.

use std::time::Duration;

use dchan_core::{Namespace, internal::Erased};
use dchan_jobs::QueueJob;
use tokio::time::{Instant, sleep};

use crate::Node;

/// How often the queues are looked at. Workers get their jobs in between.
const PAUSE: Duration = Duration::from_millis(10);

/// The error returned by [`Cluster::drain`](super::Cluster::drain). Its message says what is stuck.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queues are not drained after {waited:.0?}: {stuck}")]
pub struct DrainError {
    waited: Duration,
    stuck: String,
}

/// Implements [`Cluster::drain_within`](super::Cluster::drain_within). `nodes` returns the cluster's current nodes.
pub(super) fn drain(
    nodes: &(dyn Fn() -> Vec<Node> + Sync),
    limit: Duration,
) -> Erased<'_, Result<Vec<(Namespace, QueueJob)>, DrainError>> {
    Erased::new(async move {
        let began = Instant::now();
        loop {
            sleep(PAUSE).await;

            let replicas: Vec<_> = nodes().iter().map(|node| node.replicated().clone()).collect();
            let stuck = match replicas.iter().find_map(|replica| replica.leader()) {
                Some(leader) => {
                    let left = leader.work_left();
                    if left.queues.is_empty() {
                        return Ok(leader.failed_jobs());
                    }
                    let stuck = left.queues.join("; ");
                    if left.is_endless {
                        return Err(DrainError { waited: began.elapsed(), stuck });
                    }

                    // While no job runs, the clocks jump to the end of the next backoff or rate limit.
                    leader.skip(left.idle_for.unwrap_or_default());
                    stuck
                }
                // The cluster has queues, or a node that is still reading its directory may find some.
                None if replicas
                    .iter()
                    .any(|replica| replica.is_known_here() || replica.is_reading()) =>
                {
                    "the founders have no leader".into()
                }
                // The cluster has never had a queue.
                None => return Ok(Vec::new()),
            };

            if began.elapsed() >= limit {
                return Err(DrainError { waited: limit, stuck });
            }
        }
    })
}
