//! Workers that return with a job after they were cut off.

use super::*;
use crate::JobEnd;

const STOP_TIME: Duration = Duration::from_secs(5);

/// Returns a job whose worker on [`WORKER`] has been cut off for so long that the leader has given it up.
async fn orphan() -> (Cluster, ReplicatedQueue<u32>, Worker<u32>, Job<u32>) {
    let (cluster, queue) = start().await;
    let mut first = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).await.unwrap();
    let job = next(&mut first).await;
    cluster.isolate(WORKER);
    tokio::time::sleep(2 * LONG).await;
    (cluster, queue, first, job)
}

#[tokio::test(start_paused = true)]
async fn a_job_stops_if_another_worker_has_it_or_has_completed_it() {
    for is_completed in [false, true] {
        let (cluster, queue, _first, stale) = orphan().await;
        let mut second = worker(&cluster.node(CLIENT), 1).await;
        let mut current = Some(next(&mut second).await);
        if let Some(job) = current.take_if(|_| is_completed) {
            job.done();
            assert_eq!(queue.outcome(stale.id()).await, Ok(JobEnd::Done));
        }
        cluster.reconnect(WORKER);
        timeout(STOP_TIME, stale.cancelled()).await.expect("the stale job goes on");
        if let Some(current) = current {
            timeout(LONG, current.cancelled())
                .await
                .expect_err("the current job is stopped");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_stops_if_it_was_cancelled_meanwhile() {
    let (cluster, queue, _first, stale) = orphan().await;
    queue.cancel(stale.id()).await.unwrap();
    cluster.reconnect(WORKER);
    timeout(STOP_TIME, stale.cancelled()).await.expect("the stale job goes on");
}

#[tokio::test(start_paused = true)]
async fn a_job_goes_on_if_no_other_worker_has_it() {
    let (cluster, queue, _first, job) = orphan().await;
    cluster.reconnect(WORKER);
    timeout(LONG, job.cancelled()).await.expect_err("the only attempt is stopped");
    let id = job.id();
    job.done();
    assert_eq!(queue.outcome(id).await, Ok(JobEnd::Done));
}
