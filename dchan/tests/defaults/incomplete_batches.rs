//! A follow-up runs only after a batch whose members are all done.

use std::time::Duration;

use dchan::{
    Job, JobEnd, JobId, JobState, JobStatus, Node, QueueChange, ReplicatedQueue, Worker,
    testing::Cluster,
};
use dchan_test_support::soon;

const BATCH: JobId = JobId(17);
const MINUTE: Duration = Duration::from_secs(60);
/// The node that is no founder.
const CLIENT: usize = 3;

/// A batch of the rows 0 and 1, with its follow-up in the queue `summaries`.
struct Import {
    cluster: Cluster,
    node: Node,
    rows: ReplicatedQueue<u32>,
    summaries: ReplicatedQueue<u32>,
    members: Vec<JobId>,
    follow_up: JobId,
}

impl Import {
    async fn start() -> Self {
        let cluster = Cluster::start(4).founders(3).await;
        let node = cluster.node(CLIENT);
        let rows = node.jobs("rows").await.unwrap();
        let summaries = node.jobs("summaries").await.unwrap();

        let members = rows.push_all(0..2).batch(BATCH).await.unwrap();
        let follow_up = summaries.push(9).after_batch(BATCH).await.unwrap().id();
        Self { cluster, node, rows, summaries, members, follow_up }
    }

    /// Completes the first row, and lets the second one fail. Returns their worker.
    async fn fail_one_row(&self) -> Worker<u32> {
        let mut worker = self.node.worker("rows").at_once(1).await.unwrap();
        next(&mut worker).await.done();
        next(&mut worker).await.refuse("no such row");
        soon("its end", self.rows.outcome(self.members[1])).await.unwrap();
        worker
    }

    async fn status(&self) -> JobStatus {
        self.summaries.state(self.follow_up).await.unwrap()
    }

    async fn assert_held_back(&self, counts: &str) {
        assert_eq!(self.status().await, JobStatus::Failed);
        let end = soon("its end", self.summaries.outcome(self.follow_up)).await.unwrap();
        assert_eq!(end, JobEnd::Failed(format!("its batch is incomplete: of {counts}")));
    }
}

async fn next(worker: &mut Worker<u32>) -> Job<u32> {
    soon("a job", worker.recv()).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_follow_up_runs_once_when_the_failed_member_is_retried_and_done() {
    let import = Import::start().await;
    let mut summarizer = import.node.worker::<u32>("summaries").await.unwrap();
    let mut worker = import.fail_one_row().await;
    import.assert_held_back("2 members, 1 failed and 0 removed").await;

    // One of the founders is the leader.
    for founder in 0..3 {
        import.cluster.restart(founder).await;
        import.rows.counts().await.unwrap();
    }

    assert_eq!(import.rows.retry(import.members[1]).await, Ok(true));
    let row = next(&mut worker).await;
    assert_eq!(import.status().await, JobStatus::Delayed);
    row.done();

    let follow_up = next(&mut summarizer).await;
    let counts = import.node.batch(BATCH).counts().await.unwrap().unwrap();
    assert_eq!((follow_up.attempt(), counts.done, counts.failed), (1, 2, 0));
    follow_up.done();
    assert!(tokio::time::timeout(MINUTE, summarizer.recv()).await.is_err());
    assert_eq!(import.status().await, JobStatus::Done);
}

#[tokio::test(start_paused = true)]
async fn only_a_retry_by_its_id_forces_the_follow_up() {
    let import = Import::start().await;
    import.fail_one_row().await;

    let summaries = &import.summaries;
    assert_eq!(summaries.change(QueueChange::Retry(None)).await, Ok(0));
    assert_eq!(summaries.select().state(JobState::Failed).retry().await, Ok(0));
    assert_eq!(import.status().await, JobStatus::Failed);

    assert_eq!(summaries.retry(import.follow_up).await, Ok(true));
    assert_eq!(import.status().await, JobStatus::Waiting);
}

#[tokio::test(start_paused = true)]
async fn the_follow_up_fails_however_members_are_removed() {
    let cancelled = Import::start().await;
    assert_eq!(cancelled.rows.select().batch(BATCH).cancel().await, Ok(2));
    cancelled.assert_held_back("2 members, 0 failed and 2 removed").await;

    let deleted = Import::start().await;
    deleted.rows.delete().await.unwrap();
    deleted.assert_held_back("2 members, 0 failed and 2 removed").await;

    let expired = Import::start().await;
    let late = expired.node.jobs::<u32>("late").await.unwrap();
    let id = late.push(2).batch(BATCH).expires_after(MINUTE).await.unwrap().id();
    let mut worker = expired.node.worker("rows").await.unwrap();
    for member in &expired.members {
        next(&mut worker).await.done();
        soon("its end", expired.rows.outcome(*member)).await.unwrap();
    }
    expired.cluster.skip(2 * MINUTE).await;
    soon("its end", late.outcome(id)).await.unwrap();
    expired.assert_held_back("3 members, 0 failed and 1 removed").await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_replaced_within_its_batch_is_not_missing() {
    let import = Import::start().await;
    for version in [2, 3] {
        import.rows.push(version).unique("row 2").replace().batch(BATCH).await.unwrap();
    }

    let mut worker = import.node.worker("rows").at_once(1).await.unwrap();
    for expected in [0, 1, 3] {
        let row = next(&mut worker).await;
        assert_eq!(*row, expected);
        row.done();
    }

    next(&mut import.node.worker("summaries").await.unwrap()).await.done();
    let counts = import.node.batch(BATCH).counts().await.unwrap().unwrap();
    assert_eq!([counts.total, counts.done, counts.removed], [3, 3, 0]);
}
