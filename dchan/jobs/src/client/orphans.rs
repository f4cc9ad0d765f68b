//! Stops the handlers of jobs that have gone on without their worker.
//!
//! A leader gives a job to another worker once the first one is cut off or frozen. If that one returns, it has an
//! *orphan*: a job whose lane is lost. It asks the leader about each, and only a certain answer stops the handler.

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
use crate::{
    protocol::{Answer, MAX_ENDS, Query, Request, Void},
    targets,
};

/// How often a process that has jobs looks for orphans.
const PERIOD: Duration = Duration::from_secs(1);
/// The pause after a leader has not understood the question.
const OLD_LEADER_PAUSE: Duration = Duration::from_secs(60);

/// Runs until the node closes.
pub(super) async fn run(node: Node, search: Arc<LeaderSearch>) {
    let host = QueueHost(&node);
    let log = LogLimit::default();
    let watching = async {
        loop {
            host.fenced_job_begun().await;
            while let Some(orphans) = next_orphans(host).await {
                for part in orphans.chunks(MAX_ENDS) {
                    let Err(error) = stop_void(host, &search, part, &log).await else {
                        continue;
                    };
                    debug!(target: targets::REPLICATED, %error, "it is unknown whether jobs have gone to other workers");
                    if matches!(error, ClientError::Refused(_)) {
                        sleep(OLD_LEADER_PAUSE).await;
                    }
                    break;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = node.closing() => {}
        () = watching => {}
    }
}

/// Returns the orphans after a pause, or `None` if the process has no job at all.
async fn next_orphans(host: QueueHost<'_>) -> Option<Vec<BegunJob>> {
    sleep(PERIOD).await;
    let begun = host.begun_fenced();
    (!begun.is_empty()).then(|| begun.into_iter().filter(|job| job.is_orphan).collect())
}

async fn stop_void(
    host: QueueHost<'_>,
    search: &LeaderSearch,
    orphans: &[BegunJob],
    log: &LogLimit,
) -> Result<(), ClientError> {
    let loans = orphans.iter().map(|job| (job.queue.clone(), job.id, job.stamp)).collect();
    let request = Request::Query(Query::Loans(loans));
    let Answer::Loans(verdicts) =
        search.ask(&request, &mut Attempts::since(Instant::now())).await?
    else {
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
    let loans: Vec<_> = void.iter().map(|(job, _)| (job.id, job.stamp)).collect();
    let stopped = host.cancel_fenced(host.0.id(), 0, &loans).await;
    let stopped = stopped.map_err(|error| ClientError::NoQuorum(error.to_string()))?;
    for (job, why) in void.into_iter().filter(|(job, _)| stopped.contains(&(job.id, job.stamp))) {
        let reason = match why {
            Void::Done => "another worker has completed it",
            Void::Cancelled => "it was cancelled",
            Void::Superseded => "another worker has it",
        };
        if let Some(held) = log.pass(reason) {
            warn!(target: targets::REPLICATED, queue = %job.queue, job = %job.id, suppressed = held.lines(), "a job that this worker has kept while it was out of reach is stopped: {reason}");
        }
    }
    Ok(())
}
