//! Options whose values defeat them.

use dchan_core::JobId;
use tokio::time::Instant;

use super::{captured_log::Log, *};

#[tokio::test(start_paused = true)]
async fn an_option_that_can_have_no_use_gets_a_warning() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);

    queue.push(0).remember(HOUR).id(JobId(1)).await.unwrap();
    assert!(!log.has("`remember`"));
    queue.push(0).remember(HOUR).unique("k").await.unwrap();
    assert!(log.has("`remember` has no effect"));

    node.jobs::<u32>("q").keep_outcomes(Duration::ZERO).await.unwrap();
    assert!(log.has("`keep_outcomes` is 0"));

    drop(node.worker::<u32>("q").within(Duration::ZERO));
    assert!(log.has("`within` is 0"));

    node.sender::<u32>("c").retry_after(HOUR..=SECOND).await.unwrap();
    assert!(log.has("the end of retry_after"));
}

#[tokio::test(start_paused = true)]
async fn a_list_that_is_repeated_many_times_gets_few_warnings() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;

    let bounded = cluster.node(CLIENT).jobs::<u32>("bounded").at_most(1).await.unwrap();
    for _ in 0..2 {
        bounded.push_all(0..3).ids(JobId(1)).await.unwrap_err();
    }
    assert!(!log.has("were known"));

    let mut warnings = 0;
    for _ in 0..20 {
        queue.push_all(0..3).ids(JobId(1)).await.unwrap();
        warnings += u32::from(log.has("3 of 3 jobs were known"));
    }
    assert_eq!(warnings, 5);
}

#[tokio::test(start_paused = true)]
async fn a_backoff_that_begins_with_zero_grows() {
    let (cluster, queue) = start().await;
    cluster
        .node(CLIENT)
        .jobs::<u32>("q")
        .retry_after(Duration::ZERO..=HOUR)
        .await
        .unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).await.unwrap();
    let mut job = next(&mut worker).await;
    for seconds in [0, 1, 2] {
        let failed = Instant::now();
        job.retry();
        job = next(&mut worker).await;
        assert_eq!(failed.elapsed().as_secs(), seconds);
    }
}
