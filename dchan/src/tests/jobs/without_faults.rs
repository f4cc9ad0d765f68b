//! What a replicated queue does without faults.

use bytes::Bytes;
use dchan_core::{Headers, JobId};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;
use crate::{JobState, OpenQueueError, PushError, PushOutcome, QueueChange, QueueError};

#[tokio::test(start_paused = true)]
async fn jobs_arrive_in_push_order_with_their_ids_and_headers() {
    let (cluster, queue) = start().await;
    let push = |n| queue.push(n).headers(Headers::from_iter([("n", n.to_string())])).into_future();
    let pushed = join_all((0..3000).map(push)).await;
    assert_eq!(queue.counts().await.unwrap().waiting, 3000);
    let mut worker = worker(&cluster.node(WORKER), 16).await;
    for (n, pushed) in (0..).zip(&pushed) {
        let job = next(&mut worker).await;
        assert_eq!((*job, job.headers().get("n")), (n, Some(&*n.to_string())));
        assert_eq!(pushed.as_ref().unwrap(), &PushOutcome::Added(job.id()));
        job.done();
    }
    reaches(&queue, pushed[2999].as_ref().unwrap().id(), JobStatus::Done).await;
    assert_eq!(queue.counts().await.unwrap(), Default::default());
}

#[tokio::test(start_paused = true)]
async fn ids_and_keys_hold_for_the_cluster_until_the_job_is_over() {
    let (cluster, queue) = start().await;
    let other = cluster.node(0).jobs::<u32>("q").keep_outcomes(LONG / 6).await.unwrap();
    let (id, mut worker) = (JobId(7), worker(&cluster.node(WORKER), 1).await);
    assert_eq!(
        queue.push(1).id(id).unique("k").remember(Duration::ZERO).await.unwrap(),
        PushOutcome::Added(id)
    );
    let job = next(&mut worker).await;
    let running = PushOutcome::Known { id, state: Some(JobState::Running) };
    assert_eq!(other.push(2).id(id).await.unwrap(), running);
    assert_eq!(other.push(3).unique("k").await.unwrap(), running);
    job.done();
    reaches(&queue, id, JobStatus::Done).await;

    assert_eq!(
        other.push(4).id(id).unique("k").remember(LONG).await.unwrap(),
        PushOutcome::Added(id)
    );
    next(&mut worker).await.done();
    sleep(LONG / 2).await;
    assert_eq!(queue.push(5).id(id).await.unwrap(), PushOutcome::Known { id, state: None });
    sleep(LONG).await;
    assert_eq!(queue.state(id).await.unwrap(), JobStatus::Unknown);
    assert_eq!(queue.push(6).id(id).await.unwrap(), PushOutcome::Added(id));
}

#[tokio::test(start_paused = true)]
async fn a_job_fails_after_its_attempts_and_can_be_retried_and_discarded() {
    let (cluster, queue) = start().await;
    let node = cluster.node(WORKER);
    node.jobs::<u32>("q")
        .attempts(3)
        .retry_after(LONG / 6..=LONG / 6)
        .await
        .unwrap();
    let (id, mut worker) = (queue.push(1).await.unwrap().id(), worker(&node, 1).await);
    for round in 0..2 {
        let began = Instant::now();
        for attempt in 1..=3 {
            let job = next(&mut worker).await;
            assert_eq!(job.attempt(), attempt);
            assert_eq!((queue.discard(id).await, queue.retry(id).await), (Ok(false), Ok(false)));
            job.fail("no");
        }
        assert!(began.elapsed() >= LONG / 3);
        assert_idle(&mut worker).await;
        let failed = queue.jobs(JobState::Failed, None, 9).await.unwrap();
        assert_eq!(
            (failed.len(), failed[0].attempts, failed[0].reason.as_deref()),
            (1, 3, Some("no"))
        );
        assert_eq!(queue.read(id).await, Ok(Some(1)));
        assert_eq!(
            if round == 0 {
                queue.retry(id).await
            } else {
                queue.discard(id).await
            },
            Ok(true)
        );
    }
    assert_eq!((queue.state(id).await, queue.read(id).await), (Ok(JobStatus::Cancelled), Ok(None)));
}

#[tokio::test(start_paused = true)]
async fn jobs_that_are_lent_ahead_count_as_waiting_and_yield_to_a_discard_and_a_pause() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for n in 0..4 {
        queue.push(n).id(JobId(10 + u128::from(n))).await.unwrap();
    }
    let first = next(&mut worker).await;
    let counts = queue.counts().await.unwrap();
    assert_eq!((counts.running, counts.waiting), (1, 3));
    assert_eq!(queue.discard(JobId(11)).await, Ok(true));
    first.done();
    let second = next(&mut worker).await;
    assert_eq!(*second, 2);
    queue.pause().await.unwrap();
    second.done();
    assert_idle(&mut worker).await;
    assert_eq!(queue.is_paused().await, Ok(true));
    queue.resume().await.unwrap();
    let last = next(&mut worker).await;
    assert_eq!((*last, last.attempt()), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_more_jobs_than_fit_into_an_entry_reaches_all() {
    let (_cluster, queue) = start().await;
    let pushes = (0..21_000).map(|n| queue.push(n).after(LONG * (n % 2)).into_future());
    assert!(join_all(pushes).await.iter().all(Result::is_ok));
    assert_eq!(queue.jobs(JobState::Delayed, None, 600).await.unwrap().len(), 600);
    assert_eq!(queue.change(QueueChange::DiscardAll(None)).await, Ok(21_000));
    assert_eq!(queue.counts().await.unwrap(), Default::default());
}

#[tokio::test(start_paused = true)]
async fn a_large_job_arrives_whole_and_one_beyond_the_limit_is_refused() {
    let cluster = Cluster::start(4)
        .founders(3)
        .config(|config| config.limits.message = 3 << 20)
        .await;
    let queue = cluster.node(CLIENT).jobs::<Bytes>("q").await.unwrap();
    let large: Bytes = (0..2_900_000_u32).map(|n| (n % 251) as u8).collect();
    let id = queue.push(large.clone()).await.unwrap().id();
    assert!(queue.read(id).await.unwrap() == Some(large.clone()));
    let mut worker = cluster.node(0).worker::<Bytes>("q").await.unwrap();
    assert!(*next(&mut worker).await == large);
    let error = queue.push(vec![0; 4 << 20].into()).await.unwrap_err();
    assert!(matches!(error, PushError::TooLarge { limit: 3_145_728, .. }), "{error}");
    let error = queue.push(Bytes::new()).unique("k".repeat(5000)).await.unwrap_err();
    assert_eq!(error.to_string(), "the unique key has 5000 bytes: expected at most 4096");
    let other = cluster.node(0).jobs::<bool>("q").await.unwrap();
    assert!(matches!(other.read(id).await, Err(QueueError::Unreadable(_))));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_founders_says_so() {
    let cluster = Cluster::start(1).await;
    let error = cluster.node(0).jobs::<u32>("q").await.unwrap_err();
    assert!(
        matches!(&error, OpenQueueError::NotReplicable(why) if why.contains("no founders")),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn one_founder_keeps_its_jobs_and_delays_across_a_restart() {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
    let delayed = queue.push(1).after(LONG * 10).await.unwrap().id();
    queue.push(2).await.unwrap();
    let node = cluster.restart(0).await;
    let (queue, mut worker) = (node.jobs::<u32>("q").await.unwrap(), worker(&node, 2).await);
    let ready = next(&mut worker).await;
    assert_eq!((*ready, queue.state(delayed).await), (2, Ok(JobStatus::Delayed)));
    sleep(LONG * 10).await;
    assert_eq!(*next(&mut worker).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_option_out_of_range_is_refused() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let attempts = async || node.queues().await.unwrap().first().map(|queue| queue.attempts);
    let open = || node.jobs::<u32>("q");
    for (opening, reason) in [
        (open().attempts(0), "`attempts` is 0: expected at least 1"),
        (open().retry_after(LONG..=LONG / 2), "`retry_after` is 60s..=30s"),
    ] {
        let Err(OpenQueueError::Limit(found)) = opening.await else {
            panic!("not: {reason}")
        };
        assert!(found.starts_with(reason), "{found}");
        assert_eq!(attempts().await, None, "the queue was created");
    }
    open().attempts(7).await.unwrap();
    assert_eq!(attempts().await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn a_reason_has_the_causes_of_its_error_up_to_the_limit() {
    let cluster = Cluster::start(4).founders(3).await;
    let queue = cluster.node(CLIENT).jobs::<u32>("q").await.unwrap();
    let id = queue.push(1).await.unwrap().id();

    let mut worker = cluster.node(0).worker::<u32>("q").await.unwrap();
    next(&mut worker)
        .await
        .refuse(anyhow::anyhow!("x".repeat(2000)).context("db error"));

    let reason = format!("db error: {}", "x".repeat(990));
    assert_eq!(queue.outcome(id).await, Ok(crate::JobEnd::Failed(reason)));
}
