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

pub(super) fn drain(
    nodes: &(dyn Fn() -> Vec<Node> + Sync),
    limit: Duration,
) -> Erased<'_, Result<Vec<(Namespace, QueueJob)>, DrainError>> {
    Erased::new(async move {
        let began = Instant::now();
        loop {
            sleep(PAUSE).await;
            let all: Vec<_> = nodes().iter().map(|node| node.replicated().clone()).collect();
            let stuck = match all.iter().find_map(|it| it.leader()) {
                Some(leader) => {
                    let left = leader.work_left();
                    if left.queues.is_empty() {
                        return Ok(leader.failed_jobs());
                    }
                    if left.is_endless {
                        return Err(DrainError {
                            waited: began.elapsed(),
                            stuck: left.queues.join("; "),
                        });
                    }
                    leader.skip(left.idle_for.unwrap_or_default());
                    left.queues.join("; ")
                }
                None if all.iter().any(|it| it.is_known_here() || it.is_reading()) => {
                    "the founders have no leader".into()
                }
                None => return Ok(Vec::new()),
            };
            if began.elapsed() >= limit {
                return Err(DrainError { waited: limit, stuck });
            }
        }
    })
}
