//! A job that has failed for good is in the way of no other.

use std::time::Duration;

use dchan::{
    Job, JobId, JobState, JobStatus, PushError, PushOutcome, ReplicatedQueue, Worker,
    testing::Cluster,
};
use dchan_test_support::Wait;

const WAIT: Wait = Wait::at_most(Duration::from_secs(60));

async fn start() -> (Cluster, ReplicatedQueue<u32>, Worker<u32>) {
    let cluster = Cluster::start(2).founders(1).await;
    let queue = cluster.node(1).jobs("q").await.unwrap();
    let worker = cluster.node(1).worker("q").await.unwrap();
    (cluster, queue, worker)
}

async fn next(worker: &mut Worker<u32>) -> Job<u32> {
    WAIT.soon("a job", worker.recv()).await.unwrap().unwrap()
}

async fn reaches(queue: &ReplicatedQueue<u32>, id: JobId, status: JobStatus) {
    let has_it = async || queue.state(id).await.unwrap() == status;
    WAIT.until_async(&format!("the job is {status}"), has_it).await;
}

/// Lets the next job fail for good, and returns its id.
async fn fail_next(queue: &ReplicatedQueue<u32>, worker: &mut Worker<u32>) -> JobId {
    let job = next(worker).await;
    let id = job.id();
    job.refuse("no");
    reaches(queue, id, JobStatus::Failed).await;
    id
}

#[tokio::test(start_paused = true)]
async fn a_push_with_the_key_of_a_failed_job_is_added_also_after_a_restart() {
    let (cluster, queue, mut worker) = start().await;
    for job in 0..3 {
        let pushed = queue.push(job).unique("account 7").await.unwrap();
        assert_eq!(pushed, PushOutcome::Added(pushed.id()), "push {job}");
        fail_next(&queue, &mut worker).await;
        if job == 1 {
            cluster.restart(0).await;
        }
    }

    let failed = queue.select().state(JobState::Failed).contains("account 7");
    assert_eq!(failed.count().await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_retried_job_gets_its_key_back_unless_a_newer_job_has_it() {
    let (_cluster, queue, mut worker) = start().await;
    queue.push(0).unique("k").await.unwrap();
    let old = fail_next(&queue, &mut worker).await;

    queue.retry(old).await.unwrap();
    assert_eq!(queue.push(1).unique("k").await.unwrap().id(), old);
    fail_next(&queue, &mut worker).await;

    queue.pause().await.unwrap();
    let new = queue.push(2).unique("k").await.unwrap().id();
    assert_ne!(new, old);
    assert_eq!(queue.retry(old).await, Ok(true));
    assert_eq!(queue.push(3).unique("k").await.unwrap().id(), new);

    queue.resume().await.unwrap();
    for expected in [0, 2] {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn failed_jobs_fill_no_bound_and_can_be_retried_beyond_it() {
    let (cluster, queue, mut worker) = start().await;
    let node = cluster.node(1);
    node.jobs::<u32>("q").at_most(2).subscribe("t").await.unwrap();
    for job in 0..3 {
        queue.push(job).await.unwrap();
        fail_next(&queue, &mut worker).await;
    }

    queue.pause().await.unwrap();
    let topic = node.topic::<u32>("t").await.unwrap();
    assert_eq!(topic.publish(3).await.unwrap().queues(), 1);
    queue.push(4).await.unwrap();
    assert!(matches!(queue.push(5).await, Err(PushError::Full { .. })));

    assert_eq!(queue.select().retry().await, Ok(3));
    assert_eq!(queue.counts().await.unwrap().waiting, 5);
}

#[tokio::test(start_paused = true)]
async fn a_producer_that_waits_for_room_gets_that_of_a_failed_job() {
    let (cluster, queue, mut worker) = start().await;
    cluster.node(1).jobs::<u32>("q").at_most(1).await.unwrap();

    let pushing = tokio::spawn(queue.push_all(0..3).wait_for_room().into_future());
    for _ in 0..3 {
        fail_next(&queue, &mut worker).await;
    }
    assert_eq!(pushing.await.unwrap().unwrap().len(), 3);
}
