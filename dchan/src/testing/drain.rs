//! Waits until the replicated queues of a test cluster have no work left.

use std::time::Duration;

use dchan_core::{Namespace, internal::Erased};
use dchan_jobs::QueueJob;
use tokio::time::{Instant, sleep};

use super::Cluster;

pub(super) const DEFAULT_LIMIT: Duration = Duration::from_secs(60);
/// How often the queues are looked at. Workers get their jobs in between.
pub(super) const PAUSE: Duration = Duration::from_millis(10);

/// The error returned by [`Cluster::drain`](super::Cluster::drain). Its message says what is stuck.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queues are not drained after {waited:.0?}: {stuck}")]
pub struct DrainError {
    waited: Duration,
    stuck: String,
}

/// What a test waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// No job is left but those that have failed or were pushed for later. The clocks jump on the way.
    Empty,
    /// No job runs or could run now.
    NothingDue,
}

/// What a look at the cluster has found.
enum Progress {
    /// The goal is reached, with these jobs to report.
    Drained(Vec<(Namespace, QueueJob)>),
    /// This work is left.
    Busy(String),
    /// This work is left, and will never end.
    Endless(String),
}

/// Implements [`Cluster::drain_within`] and [`Cluster::drain_ready`].
pub(super) fn drain(
    cluster: &Cluster,
    goal: Goal,
    limit: Duration,
) -> Erased<'_, Result<Vec<(Namespace, QueueJob)>, DrainError>> {
    Erased::new(async move {
        let began = Instant::now();
        loop {
            sleep(PAUSE).await;

            #[cfg(feature = "postgres")]
            let progress =
                look_with_outboxes(cluster, goal, limit.saturating_sub(began.elapsed())).await;
            #[cfg(not(feature = "postgres"))]
            let progress = look_at_queues(cluster, goal);

            match progress {
                Progress::Drained(jobs) => return Ok(jobs),
                Progress::Endless(stuck) => {
                    return Err(DrainError { waited: began.elapsed(), stuck });
                }
                Progress::Busy(stuck) if began.elapsed() >= limit => {
                    return Err(DrainError { waited: limit, stuck });
                }
                Progress::Busy(_) => {}
            }
        }
    })
}

/// A row becomes a job, whose handler can commit another row. So the queues must be drained both before and after a round
/// of the relays, and no row may have moved in between.
#[cfg(feature = "postgres")]
async fn look_with_outboxes(cluster: &Cluster, goal: Goal, time_left: Duration) -> Progress {
    let outboxes = super::outboxes::Outboxes::of(cluster);
    let progress = look_at_queues(cluster, goal);
    if outboxes.is_empty() || !matches!(progress, Progress::Drained(_)) {
        return progress;
    }

    match outboxes.confirm_quiet(time_left).await {
        Ok(()) => look_at_queues(cluster, goal),
        Err(stuck) => Progress::Busy(stuck),
    }
}

fn look_at_queues(cluster: &Cluster, goal: Goal) -> Progress {
    let replicas: Vec<_> = cluster.nodes().iter().map(|node| node.replicated().clone()).collect();
    let Some(leader) = replicas.iter().find_map(|replica| replica.leader()) else {
        // A node that is still reading its directory may find queues.
        if replicas.iter().any(|replica| replica.is_known_here() || replica.is_reading()) {
            return Progress::Busy("the founders have no leader".into());
        }
        return Progress::Drained(Vec::new());
    };

    let left = leader.work_left();
    if goal == Goal::NothingDue && !left.has_due_jobs {
        return Progress::Drained([leader.failed_jobs(), leader.jobs_to_retry()].concat());
    }
    if goal == Goal::Empty && left.queues.is_empty() {
        return Progress::Drained(leader.failed_jobs());
    }

    let stuck = left.queues.join("; ");
    if goal == Goal::Empty {
        if left.is_endless {
            return Progress::Endless(stuck);
        }

        // While no job runs, the clocks jump to the end of the next backoff or rate limit.
        leader.skip(left.idle_for.unwrap_or_default());
    }
    Progress::Busy(stuck)
}
