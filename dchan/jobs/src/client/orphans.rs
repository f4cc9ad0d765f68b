//! Stops the handlers of jobs that have gone on without their worker (rule `queue-orphans`).
//!
//! A leader gives a job to another worker once the first one is cut off or frozen. If the first one returns, it has
//! an *orphan*: a running job whose lane is lost. Its node asks the leader about each orphan, and stops the handler only
//! if the leader knows that the loan is *void*: the job is done, is cancelled, or is at another worker.
//!
//! A *lane* is the stream over which one worker gets jobs from the leader. The host calls the jobs of replicated queues
//! *fenced*: each has the fence of its leader, a number that rises with each new leader. A *stamp* identifies one loan
//! of a job.

use std::{sync::Arc, time::Duration};

use dchan_core::{
    LogLimit, Node,
    internal::{BegunJob, QueueHost},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{
    ClientError,
    leader_search::{Attempts, LeaderSearch},
};
use crate::protocol::{Answer, MAX_ENDS, Query, Request, Void};

/// How often a process that has jobs looks for orphans.
const PERIOD: Duration = Duration::from_secs(1);

/// Looks for orphans whenever this process has jobs. Never returns.
pub(super) async fn run(node: Node, search: Arc<LeaderSearch>) {
    let host = QueueHost(&node);
    let log = LogLimit::default();
    loop {
        // A process without jobs needs no timer.
        host.fenced_job_begun().await;

        while let Some(orphans) = next_orphans(host).await {
            for chunk in orphans.chunks(MAX_ENDS) {
                if let Err(error) = stop_void(host, &search, chunk, &log).await {
                    debug!(%error, "it is unknown whether jobs have gone to other workers");
                    break;
                }
            }
        }
    }
}

/// Returns the orphans after a pause, or `None` if the process has no job at all.
async fn next_orphans(host: QueueHost<'_>) -> Option<Vec<BegunJob>> {
    sleep(PERIOD).await;

    let begun = host.begun_fenced();
    if begun.is_empty() {
        return None;
    }
    Some(begun.into_iter().filter(|job| job.is_orphan).collect())
}

/// Asks the leader about these orphans, and stops the handlers of those whose loans are void.
async fn stop_void(
    host: QueueHost<'_>,
    search: &LeaderSearch,
    orphans: &[BegunJob],
    log: &LogLimit,
) -> Result<(), ClientError> {
    let loans = orphans.iter().map(|job| (job.queue.clone(), job.id, job.stamp)).collect();
    let request = Arc::new(Request::Query(Query::Loans(loans)));
    let mut attempts = Attempts::since(Instant::now());
    let Answer::Loans(verdicts) = search.ask(&request, &mut attempts).await? else {
        return Err(ClientError::unexpected());
    };

    let void: Vec<_> = orphans
        .iter()
        .zip(verdicts)
        .filter_map(|(job, why)| Some((job, why?)))
        .collect();
    if void.is_empty() {
        return Ok(());
    }

    // This node asks its own workers, as a leader would. A fence of 0 leaves the fence of the process as it is.
    let void_loans: Vec<_> = void.iter().map(|(job, _)| (job.id, job.stamp)).collect();
    let stopped = host
        .cancel_fenced(host.0.id(), 0, &void_loans)
        .await
        .map_err(|error| ClientError::NoQuorum(error.to_string()))?;

    for (job, why) in void {
        // The handler may have ended by itself meanwhile.
        if !stopped.contains(&(job.id, job.stamp)) {
            continue;
        }

        let reason = match why {
            Void::Done => "another worker has completed it",
            Void::Cancelled => "it was cancelled",
            Void::Superseded => "another worker has it",
        };
        if let Some(held) = log.pass(reason) {
            warn!(queue = %job.queue, job = %job.id, suppressed = held.lines(), "a job that this worker has kept while it was out of reach is stopped: {reason}");
        }
    }

    Ok(())
}
