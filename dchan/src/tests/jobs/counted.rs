//! A change that goes on from the start of a count takes no job that the count has not had.

use dchan_core::JobId;
use dchan_jobs::internal::{Bookmark, Change, Condition, Scan, Selection};

use super::*;
use crate::{JobState, internal::queue_client};

/// The jobs that a person has seen counted, and is about to change.
struct Count {
    node: Node,
    selection: Selection,
    start: Bookmark,
    jobs: usize,
}

impl Count {
    async fn take(
        cluster: &Cluster,
        queue: &ReplicatedQueue<u32>,
        conditions: &[Condition],
    ) -> Self {
        let node = cluster.node(CLIENT);
        let selection = Selection { queue: queue.name().clone(), conditions: conditions.to_vec() };

        let mut scan = Scan::new(queue_client(&node), selection.clone());
        while !scan.is_over() {
            scan.count_next().await.unwrap();
        }

        // A page gets the start as text.
        let start = scan.bookmark().unwrap().rewound().to_string().parse().unwrap();
        let jobs = scan.progress().matched;
        Self { node, selection, start, jobs }
    }

    async fn change(self, change: Change) -> usize {
        let mut scan = Scan::new(queue_client(&self.node), self.selection).resume_at(self.start);
        scan.change_all(change).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_been_running_at_the_count_is_spared() {
    type Ending = fn(Job<u32>);
    let retry: Ending = |job| job.retry_in(HOUR);
    let snooze: Ending = |job| job.snooze(HOUR);
    let refuse: Ending = |job| job.refuse("no");

    for (condition, end, status) in [
        (Condition::State(JobState::Delayed), retry, JobStatus::Delayed),
        (Condition::Retrying, retry, JobStatus::Delayed),
        (Condition::Scheduled, snooze, JobStatus::Delayed),
        (Condition::Allows(Change::RunNow), retry, JobStatus::Delayed),
        (Condition::Allows(Change::Discard), retry, JobStatus::Delayed),
        (Condition::Reason("asked for".into()), retry, JobStatus::Delayed),
        (Condition::State(JobState::Waiting), Job::hand_back, JobStatus::Waiting),
        (Condition::State(JobState::Failed), refuse, JobStatus::Failed),
        (Condition::NewerThan(10 * SECOND), refuse, JobStatus::Failed),
    ] {
        let (cluster, queue) = start().await;
        let mut worker = worker(&cluster.node(WORKER), 1).await;
        let id = queue.push(0).await.unwrap().id();
        let running = next(&mut worker).await;
        queue.pause().await.unwrap();
        cluster.skip(LONG).await;

        let conditions = [condition];
        let count = Count::take(&cluster, &queue, &conditions).await;
        assert_eq!(count.jobs, 0, "{conditions:?}");
        end(running);
        reaches(&queue, id, status).await;

        assert_eq!(Count::take(&cluster, &queue, &conditions).await.jobs, 1, "{conditions:?}");
        assert_eq!(count.change(Change::Cancel).await, 0, "{conditions:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_counted_retries_run_now_while_others_keep_failing_and_the_leader_changes() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 2).await;
    queue.push_all([0, 1]).await.unwrap();
    let later = next(&mut worker).await;
    let counted = next(&mut worker).await;
    let (later_id, counted_id) = (later.id(), counted.id());
    queue.pause().await.unwrap();

    counted.retry_in(HOUR);
    reaches(&queue, counted_id, JobStatus::Delayed).await;
    let count = Count::take(&cluster, &queue, &[Condition::Retrying]).await;
    later.retry_in(HOUR);
    reaches(&queue, later_id, JobStatus::Delayed).await;
    cluster.kill(leader(&cluster, &queue).await).await;

    assert_eq!(count.change(Change::RunNow).await, 1);
    assert_eq!(queue.state(counted_id).await, Ok(JobStatus::Waiting));
    assert_eq!(queue.state(later_id).await, Ok(JobStatus::Delayed));
}

#[tokio::test(start_paused = true)]
async fn a_counted_job_that_has_only_moved_on_is_cancelled() {
    let (cluster, queue) = start().await;
    let id = queue.push(0).group("a").await.unwrap().id();
    let count = Count::take(&cluster, &queue, &[Condition::Group("a".into())]).await;

    next(&mut worker(&cluster.node(WORKER), 1).await).await.retry_in(HOUR);
    reaches(&queue, id, JobStatus::Delayed).await;
    assert_eq!(count.change(Change::Cancel).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_that_no_retry_of_many_would_run_is_not_counted_for_one() {
    let (cluster, queue) = start().await;
    let batch = JobId(17);
    let member = queue.push(0).batch(batch).await.unwrap().id();
    let follow_up = queue.push(1).after_batch(batch).await.unwrap().id();
    queue.cancel(member).await.unwrap();
    reaches(&queue, follow_up, JobStatus::Failed).await;

    let count = Count::take(&cluster, &queue, &[Condition::Allows(Change::Retry)]).await;
    assert_eq!(count.jobs, 0);
    assert_eq!(count.change(Change::Retry).await, 0);

    assert_eq!(queue.retry(follow_up).await, Ok(true));
    assert_eq!(queue.state(follow_up).await, Ok(JobStatus::Waiting));
}
