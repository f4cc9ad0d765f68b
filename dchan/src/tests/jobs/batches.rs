//! Batches with their follow-ups, also in backups.

use dchan_core::{JobId, Namespace};
use tempfile::NamedTempFile;

use super::*;
use crate::{JobState, PushError, PushOutcome};

const BATCH: JobId = JobId(17);

/// Returns the total, done, failed and removed members.
async fn counts(node: &Node) -> [u64; 4] {
    let counts = node.batch(BATCH).counts().await.unwrap().unwrap();
    [counts.total, counts.done, counts.failed, counts.removed]
}

/// Pushes four members to "q", and to "mails" a follow-up that runs whatever becomes of them. This can be repeated.
async fn import(node: &Node) -> PushOutcome {
    let rows = node.jobs::<u32>("q").attempts(1).await.unwrap();
    let ids = rows.push_all(0..4).ids(BATCH).remember(HOUR).batch(BATCH).await.unwrap();
    assert_eq!(ids[3], BATCH.child("3"));
    mails(node)
        .await
        .push(99)
        .after_batch(BATCH)
        .even_if_incomplete()
        .await
        .unwrap()
}

async fn mails(node: &Node) -> ReplicatedQueue<u32> {
    node.jobs("mails").await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_import_that_is_repeated_has_one_follow_up_after_its_last_member() {
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    let mails = mails(&node).await;
    assert_eq!(node.batch(BATCH).counts().await, Ok(None));
    let id = import(&node).await.id();

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.done();
    next(&mut worker).await.fail("no");
    let last = next(&mut worker).await;
    rows.cancel(BATCH.child("3")).await.unwrap();
    assert_eq!(import(&node).await, PushOutcome::Known { id, state: Some(JobState::Delayed) });
    assert_eq!(counts(&node).await, [4, 1, 1, 1]);

    assert_eq!(mails.retry(id).await, Ok(false));
    assert_eq!(node.replicated().client().run_now(mails.name(), id).await, Ok(false));
    assert!(node.batch(BATCH).forget().await.is_err());
    assert_eq!(mails.jobs(JobState::Delayed, None, 9).await.unwrap()[0].after_batch, Some(BATCH));

    last.done();
    next(&mut node.worker::<u32>("mails").await.unwrap()).await.done();
    reaches(&mails, id, JobStatus::Done).await;
    assert_eq!(import(&node).await, PushOutcome::Known { id, state: None });
    assert!(matches!(rows.push(5).batch(BATCH).await, Err(PushError::Refused { .. })));

    cluster.skip(HOUR * (7 * 24 - 1)).await;
    assert_eq!(counts(&node).await, [4, 2, 1, 1]);
    cluster.skip(HOUR * 2).await;
    assert_eq!(node.batch(BATCH).counts().await, Ok(None));

    // The failed member of the forgotten batch does not count in a new one.
    rows.push(6).batch(BATCH).after(HOUR).await.unwrap();
    rows.retry(BATCH.child("1")).await.unwrap();
    next(&mut worker).await.done();
    reaches(&rows, BATCH.child("1"), JobStatus::Done).await;
    assert_eq!(counts(&node).await, [1, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_passes_a_full_queue_and_can_be_replaced_before_the_end() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let close = || queue.push(9).after_batch(BATCH).even_if_incomplete();
    for push in [
        close().id(JobId(1)),
        close().unique("k"),
        close().after(HOUR),
        close().expires_after(HOUR),
        close().batch(JobId(1)),
    ] {
        assert!(matches!(push.await, Err(PushError::Refused { .. })));
    }
    assert_eq!(node.batch(BATCH).counts().await, Ok(None));

    let member = queue.push(1).batch(BATCH).await.unwrap().id();
    overload::limit_memory(&cluster, 0).await;
    overload::fill(&queue, 0).await;
    node.jobs::<u32>("q").at_most(1).await.unwrap();
    let id = close().group("g").await.unwrap().id();

    assert_eq!(queue.group("g").cancel().await, Ok(1));
    assert_eq!(close().await.unwrap(), PushOutcome::Added(id));
    queue.cancel(member).await.unwrap();
    assert_eq!(queue.state(id).await, Ok(JobStatus::Waiting));
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_follow_up_and_names_a_batch_that_is_open() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    cluster.spawn(CLIENT, node.worker("q").run(async |_: Job<u32>| std::io::Result::Ok(())));

    queue.push(1).batch(BATCH).await.unwrap();
    let error = cluster.drain_within(SECOND).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{BATCH} was never closed")), "{error}");

    queue.push(2).batch(BATCH).after(HOUR / 2).await.unwrap();
    let follow_up = queue.push(3).after_batch(BATCH).await.unwrap().id();
    let of_empty = queue.push(4).after_batch(JobId(1)).await.unwrap().id();
    cluster.drain().await.unwrap();
    assert_eq!(queue.state(follow_up).await, Ok(JobStatus::Done));
    assert_eq!(queue.state(of_empty).await, Ok(JobStatus::Done));

    // The batches are all that the queue still takes.
    let client = node.replicated().client();
    assert!(client.queues().await.unwrap()[0].memory > 0);
    assert_eq!(client.forget_batches().await, Ok(2));
    assert_eq!(client.queues().await.unwrap()[0].memory, 0);
}

#[tokio::test(start_paused = true)]
async fn a_restore_brings_back_batches_and_topics() {
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    node.jobs::<u32>("stock").subscribe("order.*").may_miss().await.unwrap();
    node.topic::<u32>("order.placed").await.unwrap().publish(1).await.unwrap();
    let id = import(&node).await.id();

    let mut old_worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut old_worker).await.done();
    next(&mut old_worker).await.fail("no");
    let _last_attempt = next(&mut old_worker).await;
    reaches(&rows, BATCH.child("1"), JobStatus::Failed).await;
    let file = NamedTempFile::new().unwrap().into_temp_path();
    let summary = node.backup(&file).await.unwrap();
    assert_eq!((summary.batches, summary.subscriptions), (1, 1));

    // The follow-up comes back before the members, and must wait for them.
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    let mails = mails(&node).await;
    node.restore(&file).only(vec![Namespace::new("mails").unwrap()]).await.unwrap();
    assert_eq!(counts(&node).await, [4, 1, 1, 2]);
    for _ in 0..2 {
        node.restore(&file).await.unwrap();
        assert_eq!(counts(&node).await, [4, 1, 2, 0]);
    }

    rows.cancel(BATCH.child("3")).await.unwrap();
    assert_eq!(mails.state(id).await, Ok(JobStatus::Delayed));
    node.resume_restored().await.unwrap();
    assert_eq!(mails.state(id).await, Ok(JobStatus::Waiting));
    assert_eq!(counts(&node).await, [4, 1, 2, 1]);

    let stock = node.jobs::<u32>("stock").await.unwrap();
    assert!(stock.subscriptions().await.unwrap()[0].may_miss);
    let event = next(&mut node.worker::<u32>("stock").await.unwrap()).await;
    assert_eq!(Job::info(&event).unwrap().topic.as_deref(), Some("order.placed"));
}

#[tokio::test(start_paused = true)]
async fn a_restore_into_the_same_cluster_takes_the_counts_and_the_follow_up_back() {
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    rows.push_all(0..4).ids(BATCH).batch(BATCH).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.done();
    reaches(&rows, BATCH.child("0"), JobStatus::Done).await;
    let file = NamedTempFile::new().unwrap().into_temp_path();
    node.backup(&file).await.unwrap();

    next(&mut worker).await.done();
    next(&mut worker).await.refuse("no");
    next(&mut worker).await.done();
    reaches(&rows, BATCH.child("3"), JobStatus::Done).await;

    let client = node.replicated().client();
    client.delete(rows.name()).await.unwrap();
    node.restore(&file).await.unwrap();
    assert_eq!(counts(&node).await, [4, 1, 0, 0]);

    // This deletion ends the batch, and the leader lends the follow-up ahead.
    let mails = mails(&node).await;
    let follow_up = mails.push(99).after_batch(BATCH).even_if_incomplete().await.unwrap().id();
    client.delete(rows.name()).await.unwrap();
    node.restore(&file).await.unwrap();
    assert_eq!(counts(&node).await, [4, 1, 0, 0]);
    assert_eq!(mails.state(follow_up).await, Ok(JobStatus::Delayed));

    // A follow-up that runs cannot be taken back.
    client.delete(rows.name()).await.unwrap();
    let mut mailer = node.worker::<u32>("mails").await.unwrap();
    let running = next(&mut mailer).await;
    let error = node.restore(&file).await.unwrap_err().to_string();
    assert!(error.contains("pause the queue \"mails\""), "{error}");
    assert_eq!(counts(&node).await, [4, 1, 0, 3]);

    // The same restore succeeds once that attempt is over.
    mails.pause().await.unwrap();
    running.retry_in(Duration::ZERO);
    reaches(&mails, follow_up, JobStatus::Waiting).await;
    node.restore(&file).await.unwrap();
    assert_eq!(counts(&node).await, [4, 1, 0, 0]);
    assert_eq!(mails.state(follow_up).await, Ok(JobStatus::Delayed));
}

#[tokio::test(start_paused = true)]
async fn a_repeat_does_not_wait_for_a_cancelled_member_that_still_runs() {
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    import(&node).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let running = next(&mut worker).await;
    rows.cancel(running.id()).await.unwrap();

    import(&node).await;
    assert_eq!(counts(&node).await, [4, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_restore_of_one_queue_keeps_the_failures_of_another() {
    let (cluster, rows) = start().await;
    let node = cluster.node(CLIENT);
    let mails = mails(&node).await;
    let row = rows.push(0).batch(BATCH).await.unwrap().id();
    let mail = mails.push(1).batch(BATCH).await.unwrap().id();
    let file = NamedTempFile::new().unwrap().into_temp_path();
    node.backup(&file).await.unwrap();

    next(&mut worker(&node, 1).await).await.done();
    next(&mut node.worker::<u32>("mails").await.unwrap()).await.refuse("no");
    reaches(&rows, row, JobStatus::Done).await;
    reaches(&mails, mail, JobStatus::Failed).await;

    node.restore(&file).only(vec![rows.name().clone()]).await.unwrap();
    assert_eq!(counts(&node).await, [2, 0, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn each_repeat_of_an_import_adds_what_the_bound_allows() {
    let (cluster, _queue) = start().await;
    let node = cluster.node(CLIENT);
    let rows = node.jobs::<u32>("q").at_most(2).await.unwrap();
    let push = || rows.push_all(0..4).ids(BATCH).remember(HOUR).batch(BATCH);
    let mut worker = worker(&cluster.node(WORKER), 1).await;

    for added in [2, 3] {
        let error = push().await.unwrap_err();
        assert!(error.is_full(), "{error}");
        assert_eq!(error.added.len(), added);

        let row = next(&mut worker).await;
        let id = row.id();
        row.done();
        reaches(&rows, id, JobStatus::Done).await;
    }
    push().await.unwrap();
    assert_eq!(counts(&node).await, [4, 2, 0, 0]);

    cluster.isolate(CLIENT);
    assert!(!push().await.unwrap_err().is_full());
}
