//! A push that would succeed and lose its job is refused.

use std::time::Duration;

use dchan::{JobCounts, JobId, PushError, ReplicatedQueue, testing::Cluster};

const HOUR: Duration = Duration::from_hours(1);
const NIL: JobId = JobId(0);

async fn start() -> (Cluster, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(2).founders(1).await;
    let queue = cluster.node(1).jobs("q").subscribe("t").await.unwrap();
    (cluster, queue)
}

#[track_caller]
fn assert_refused<T>(error: Option<&PushError<T>>, words: &str) {
    let is_refused =
        matches!(error, Some(PushError::Refused { reason, .. }) if reason.contains(words));
    assert!(is_refused, "expected a refusal with {words:?}, found {error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_never_set_is_refused() {
    let (_cluster, queue) = start().await;
    let nil_uuid = "00000000-0000-0000-0000-000000000000";
    for key in
        ["", " ", "\n", "null", "NULL", "null\n", "undefined", "None", "[object Object]", nil_uuid]
    {
        assert_refused(queue.push(0).unique(key).await.as_ref().err(), "never set");
        assert_refused(queue.push(0).unique(key).replace().await.as_ref().err(), "never set");
    }
    assert_eq!(queue.counts().await, Ok(JobCounts::default()));

    for key in ["0", "nullable", "user null", "-"] {
        queue.push(0).unique(key).await.unwrap();
    }
    assert_eq!(queue.counts().await.unwrap().waiting, 4);
}

#[tokio::test(start_paused = true)]
async fn the_nil_id_is_refused_for_jobs_lists_batches_and_events() {
    let (cluster, queue) = start().await;
    for push in [queue.push(0).id(NIL), queue.push(0).batch(NIL), queue.push(0).after_batch(NIL)] {
        assert_refused(push.await.as_ref().err(), "all zeros");
    }

    for list in [queue.push_all(0..3).ids(NIL), queue.push_all(0..3).batch(NIL)] {
        let error = list.await.unwrap_err();
        assert_refused(error.errors.first(), "all zeros");
        assert_eq!(error.errors.len() + error.unsent.len(), 3);
    }

    let topic = cluster.node(1).topic::<u32>("t").await.unwrap();
    assert_refused(topic.publish(0).id(NIL).await.as_ref().err(), "all zeros");
    assert_eq!(queue.counts().await, Ok(JobCounts::default()));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_would_expire_before_it_is_due_is_refused() {
    const NEVER_DUE: &str = "expire before it is due";
    let (cluster, queue) = start().await;
    let topic = cluster.node(1).topic::<u32>("t").await.unwrap();
    let large = cluster.node(1).jobs::<String>("q").await.unwrap();

    // A time is compared with the clock of the cluster, and not with that of this machine.
    cluster.skip(1000 * HOUR).await;
    let later = cluster.wall_clock() + 2 * HOUR;

    for push in [queue.push(0).after(2 * HOUR), queue.push(0).after(HOUR), queue.push(0).at(later)]
    {
        assert_refused(push.expires_after(HOUR).await.as_ref().err(), NEVER_DUE);
    }
    let push = large.push("x".repeat(600_000)).at(later);
    assert_refused(push.expires_after(HOUR).await.as_ref().err(), NEVER_DUE);
    let publish = topic.publish(0).after(2 * HOUR);
    assert_refused(publish.expires_after(HOUR).await.as_ref().err(), NEVER_DUE);

    for list in [
        queue.push_all(0..3).after(2 * HOUR),
        queue.push_all(0..3).at(later),
        queue.push_all(0..3).at(later).wait_for_room(),
    ] {
        let error = list.expires_after(HOUR).await.unwrap_err();
        assert_refused(error.errors.first(), NEVER_DUE);
        assert_eq!(error.errors.len() + error.unsent.len(), 3);
    }
    assert_eq!(queue.counts().await, Ok(JobCounts::default()));

    queue.push(0).after(2 * HOUR).expires_after(3 * HOUR).await.unwrap();
    queue.push(0).at(later).expires_after(3 * HOUR).await.unwrap();
    assert_eq!(queue.counts().await.unwrap().delayed, 2);
}

#[tokio::test(start_paused = true)]
async fn only_a_follow_up_can_run_even_if_its_batch_is_incomplete() {
    let (_cluster, queue) = start().await;
    let member = queue.push(0).batch(JobId(1)).even_if_incomplete();
    assert_refused(member.await.as_ref().err(), "needs `after_batch`");
}
