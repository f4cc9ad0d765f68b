//! The defaults hold for the jobs of a backup as for those that were pushed.

use std::time::Duration;

use dchan::{
    Job, JobId, JobState, JobStatus, Node, PushOutcome, ReplicatedQueue, Worker, testing::Cluster,
};
use dchan_test_support::{PATIENCE, Wait, soon};

const BATCH: JobId = JobId(17);
const HOUR: Duration = Duration::from_hours(1);

async fn start() -> (Cluster, Node, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs("q").await.unwrap();
    (cluster, node, queue)
}

/// Restores a backup of a cluster into a new one.
async fn move_to_new(old: &Cluster) -> (Cluster, Node, ReplicatedQueue<u32>) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    old.node(0).backup(&file).await.unwrap();

    let cluster = Cluster::start(1).founders(1).wall_clock(old.wall_clock()).await;
    let node = cluster.node(0);
    node.restore(&file).await.unwrap();
    node.resume_restored().await.unwrap();
    let queue = node.jobs("q").await.unwrap();
    (cluster, node, queue)
}

async fn next(worker: &mut Worker<u32>) -> Job<u32> {
    soon("a job", worker.recv()).await.unwrap().unwrap()
}

/// Lets a worker end the next attempt, and waits until the queue knows of that.
async fn attempt<T>(node: &Node, queue: &ReplicatedQueue<u32>, end: impl FnOnce(Job<u32>) -> T) {
    let mut worker = node.worker("q").at_once(1).await.unwrap();
    let job = next(&mut worker).await;
    let id = job.id();
    end(job);

    let has_ended = async || queue.state(id).await.unwrap() != JobStatus::Running;
    Wait::at_most(PATIENCE).until_async("the attempt has ended", has_ended).await;
}

#[tokio::test(start_paused = true)]
async fn chosen_ids_are_remembered_before_and_after_a_restore() {
    let (old, node, queue) = start().await;
    queue.push(1).id(JobId(1)).await.unwrap();
    attempt(&node, &queue, Job::done).await;
    queue.push(2).id(JobId(2)).after(HOUR).await.unwrap();

    let (_new, node, queue) = move_to_new(&old).await;
    queue.retry(JobId(2)).await.unwrap();
    attempt(&node, &queue, Job::done).await;
    for id in [JobId(1), JobId(2)] {
        assert_eq!(queue.push(0).id(id).await.unwrap(), PushOutcome::Known { id, state: None });
    }
}

#[tokio::test(start_paused = true)]
async fn failed_jobs_keep_the_text_of_their_key_and_their_age() {
    let (old, node, queue) = start().await;
    for job in [1, 2] {
        queue.push(job).unique("key").await.unwrap();
        attempt(&node, &queue, |job| job.refuse("no")).await;
        old.skip(10 * HOUR).await;
    }
    let holder = queue.push(3).unique("key").await.unwrap().id();

    // The failures precede the first new cluster, which must pass their ages on.
    let (first, ..) = move_to_new(&old).await;
    let (_second, _node, queue) = move_to_new(&first).await;
    let jobs = queue.select().jobs(None, 9).await.unwrap();
    let found: Vec<_> = jobs.iter().map(|job| (job.state, job.unique.as_deref())).collect();
    let states = [JobState::Failed, JobState::Failed, JobState::Waiting];
    assert_eq!(found, states.map(|state| (state, Some("key"))));
    assert_eq!(queue.push(4).unique("key").await.unwrap().id(), holder);

    for (hours, failed) in [(5, 2), (15, 1), (25, 0)] {
        assert_eq!(queue.select().failed_for(hours * HOUR).count().await, Ok(failed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_retry_and_a_short_snooze_are_told_apart() {
    let (old, node, queue) = start().await;
    let retried = queue.push(1).await.unwrap().id();
    attempt(&node, &queue, |job| job.retry_in(9 * HOUR)).await;

    let snoozed = queue.push(2).retry_after(9 * HOUR..=9 * HOUR).await.unwrap().id();
    attempt(&node, &queue, |job| job.fail("busy")).await;
    queue.select().reason("busy").run_now().await.unwrap();
    attempt(&node, &queue, |job| job.snooze(HOUR)).await;

    let (_new, _node, queue) = move_to_new(&old).await;
    let retrying = queue.select().retrying().jobs(None, 9).await.unwrap();
    assert!(retrying.iter().map(|job| job.id).eq([retried]), "{retrying:?}");
    assert_eq!(queue.state(snoozed).await, Ok(JobStatus::Delayed));
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_still_needs_all_members() {
    let (old, node, queue) = start().await;
    let member = queue.push(1).batch(BATCH).after(HOUR).await.unwrap().id();
    let summaries = node.jobs::<u32>("summaries").await.unwrap();
    let follow_up = summaries.push(9).after_batch(BATCH).await.unwrap().id();
    let status = async |node: &Node| {
        node.jobs::<u32>("summaries").await.unwrap().state(follow_up).await.unwrap()
    };

    let (first, node, queue) = move_to_new(&old).await;
    queue.retry(member).await.unwrap();
    attempt(&node, &queue, |job| job.refuse("no")).await;
    assert_eq!(status(&node).await, JobStatus::Failed);

    let (_second, node, queue) = move_to_new(&first).await;
    assert_eq!(status(&node).await, JobStatus::Failed);
    queue.retry(member).await.unwrap();
    assert_eq!(status(&node).await, JobStatus::Delayed);
    attempt(&node, &queue, Job::done).await;
    assert_eq!(status(&node).await, JobStatus::Waiting);
}
