//! Replicated queues in test clusters, in virtual time.

mod accidents;
mod action_log;
mod attempts;
mod backups;
mod batches;
mod captured_log;
mod counted;
mod deletions;
mod dispatch;
mod ends;
mod failover;
mod groups;
mod logs;
mod long_jobs;
mod opening;
mod operators;
mod options;
mod orphans;
mod overload;
mod owned;
mod retries;
mod round_trips;
mod schedules;
mod selections;
mod singletons;
mod topics;
mod until_begun;
mod waiting_for_room;
mod without_faults;

use std::time::Duration;

use dchan_core::{Job, Worker};
use dchan_jobs::internal::{ClientError, ExportedJob, Scan, Selection};
use dchan_test_support::Wait;
use tokio::time::timeout;

use crate::{JobStatus, Node, ReplicatedQueue, testing::Cluster};

/// Longer than any failover, and than the removal of a node from the view.
const LONG: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const FOUNDERS: [usize; 3] = [0, 1, 2];
/// The nodes without a disk.
const CLIENT: usize = 3;
const WORKER: usize = 4;

/// Starts three founders and two other nodes, and opens a queue on [`CLIENT`].
async fn start() -> (Cluster, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(5).founders(3).await;
    let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
    (cluster, queue)
}

async fn worker(node: &Node, at_once: usize) -> Worker<u32> {
    node.worker("q").at_once(at_once).await.unwrap()
}

async fn next<T: serde::de::DeserializeOwned + Send + 'static>(worker: &mut Worker<T>) -> Job<T> {
    timeout(LONG, worker.recv()).await.expect("no job has come").unwrap().unwrap()
}

async fn assert_idle(worker: &mut Worker<u32>) {
    if let Ok(job) = timeout(LONG, worker.recv()).await {
        panic!("a job has come: {:?}", job.unwrap().map(|job| *job));
    }
}

/// What the handlers or hooks of a test have seen.
type Seen<T> = std::sync::Arc<parking_lot::Mutex<Vec<T>>>;

/// Returns the founder that leads, once the queue answers.
async fn leader(cluster: &Cluster, queue: &ReplicatedQueue<u32>) -> usize {
    queue.counts().await.unwrap();
    let leads = |at: &usize| cluster.node(*at).replicated().is_elected();
    FOUNDERS.into_iter().find(leads).unwrap()
}

/// Returns how often a founder has written its log.
fn count_writes(founder: &Node) -> u64 {
    founder.metrics().replica.unwrap().writes.count()
}

async fn reaches(queue: &ReplicatedQueue<u32>, id: dchan_core::JobId, status: JobStatus) {
    let has_it = async || queue.state(id).await.unwrap() == status;
    Wait::at_most(LONG).until_async(&format!("the job is {status:?}"), has_it).await;
}

/// Returns the jobs that an export of a queue has.
async fn export<T>(
    node: &Node,
    queue: &ReplicatedQueue<T>,
) -> Result<Vec<ExportedJob>, ClientError> {
    let mut scan = Scan::new(node.replicated().client(), Selection::new(queue.name().clone()));
    let mut jobs = Vec::new();
    while !scan.is_over() {
        jobs.extend(scan.export_next().await?.into_iter().map(Result::unwrap));
    }
    Ok(jobs)
}
