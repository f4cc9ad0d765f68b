//! A chosen id stays taken for a while after its job is done, and no other id takes memory then.

use std::time::Duration;

use dchan::{
    Job, JobEnd, JobId, JobStatus, Node, PushOutcome, ReplicatedQueue, every, testing::Cluster,
};
use dchan_test_support::soon;
use futures::future::try_join_all;

const ID: JobId = JobId(17);
const KNOWN: PushOutcome = PushOutcome::Known { id: ID, state: None };
const MINUTE: Duration = Duration::from_secs(60);
/// The node that is no founder.
const CLIENT: usize = 3;

async fn start() -> (Cluster, Node, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(4).founders(3).await;
    let node = cluster.node(CLIENT);
    let queue = node.jobs("q").await.unwrap();
    (cluster, node, queue)
}

fn complete_all(cluster: &Cluster) {
    let worker = cluster.node(CLIENT).worker("q").at_once(100);
    cluster.spawn(CLIENT, worker.run(async |_: Job<u32>| std::io::Result::Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_push_that_is_repeated_after_its_job_is_known_to_every_leader() {
    let (cluster, _node, queue) = start().await;
    complete_all(&cluster);
    queue.push(1).id(ID).await.unwrap();
    assert_eq!(soon("its end", queue.outcome(ID)).await, Ok(JobEnd::Done));

    // One of the founders is the leader.
    for founder in 0..3 {
        cluster.kill(founder).await;
        assert_eq!(queue.push(1).id(ID).await.unwrap(), KNOWN);
        cluster.restart(founder).await;
    }

    // A repeat does not renew the time.
    cluster.skip(10 * MINUTE).await;
    assert_eq!(queue.push(1).id(ID).await.unwrap(), KNOWN);
    cluster.skip(6 * MINUTE).await;
    assert_eq!(queue.push(1).id(ID).await.unwrap(), PushOutcome::Added(ID));
}

#[tokio::test(start_paused = true)]
async fn a_list_and_an_event_that_are_repeated_after_their_jobs_add_nothing() {
    let (cluster, node, queue) = start().await;
    node.jobs::<u32>("q").subscribe("order.*").await.unwrap();
    let topic = node.topic::<u32>("order.placed").await.unwrap();
    complete_all(&cluster);

    queue.push_all(0..3).ids(ID).await.unwrap();
    topic.publish(3).id(ID).await.unwrap();
    cluster.drain().await.unwrap();

    queue.pause().await.unwrap();
    queue.push_all(0..3).ids(ID).await.unwrap();
    assert_eq!(topic.publish(3).id(ID).await.unwrap().known(), 1);
    assert_eq!(queue.counts().await.unwrap().waiting, 0);
}

#[tokio::test(start_paused = true)]
async fn an_id_is_free_at_once_unless_its_job_was_done() {
    let (cluster, node, queue) = start().await;
    let push = || queue.push(1).id(ID);
    let added = PushOutcome::Added(ID);

    push().await.unwrap();
    assert_eq!(queue.cancel(ID).await, Ok(JobStatus::Cancelled));
    assert_eq!(push().expires_after(MINUTE).await.unwrap(), added);
    cluster.skip(2 * MINUTE).await;
    assert_eq!(soon("its end", queue.outcome(ID)).await, Ok(JobEnd::Expired));
    assert_eq!(push().await.unwrap(), added);

    let mut worker = node.worker::<u32>("q").await.unwrap();
    soon("the job", worker.recv()).await.unwrap().unwrap().refuse("no");
    assert_eq!(soon("its end", queue.outcome(ID)).await, Ok(JobEnd::Failed("no".into())));
    assert_eq!(queue.discard(ID).await, Ok(true));
    assert_eq!(push().await.unwrap(), added);

    // This worker does not notice that its job is cancelled.
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    assert_eq!(queue.cancel(ID).await, Ok(JobStatus::Running));
    job.done();
    assert_eq!(push().await.unwrap(), added);
}

#[tokio::test(start_paused = true)]
async fn only_chosen_ids_are_remembered() {
    let (cluster, node, queue) = start().await;
    node.jobs::<u32>("q").subscribe("order.*").await.unwrap();
    complete_all(&cluster);

    try_join_all((0..100).map(|job| queue.push(job).into_future())).await.unwrap();
    queue.push_all(0..5000).await.unwrap();
    queue.push(1).unique("key").await.unwrap();
    queue.push(2).batch(ID).await.unwrap();
    queue.push(3).after_batch(ID).await.unwrap();
    queue.push(4).id(JobId(4)).remember(Duration::ZERO).await.unwrap();
    node.topic::<u32>("order.placed").await.unwrap().publish(5).await.unwrap();
    queue.schedule("ticks", every(MINUTE), 6).await.unwrap();
    queue.run_schedule_now("ticks").await.unwrap();
    cluster.drain_ready().await.unwrap();
    cluster.skip(2 * MINUTE).await;

    queue.push(7).id(ID).await.unwrap();
    cluster.drain_ready().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let summary = node.backup(dir.path().join("backup")).await.unwrap();
    assert_eq!(summary.remembered, 1);
}
