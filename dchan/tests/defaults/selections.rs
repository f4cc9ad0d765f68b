//! A selection takes the jobs that its operator means, and no others.

use std::time::Duration;

use dchan::{
    Job, JobId, JobState, JobStatus, QueueError, ReplicatedQueue, Worker, testing::Cluster,
};
use dchan_test_support::Wait;
use serde_json::{Value, json};

const HOUR: Duration = Duration::from_hours(1);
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

#[tokio::test(start_paused = true)]
async fn the_age_of_a_failed_job_counts_from_its_failure() {
    let (cluster, queue, mut worker) = start().await;
    let id = queue.push(0).after(2 * HOUR).await.unwrap().id();
    cluster.skip(2 * HOUR).await;
    next(&mut worker).await.refuse("no");
    reaches(&queue, id, JobStatus::Failed).await;

    assert_eq!(queue.select().older_than(HOUR).discard().await, Ok(0));
    assert_eq!(queue.select().newer_than(HOUR).count().await, Ok(1));

    cluster.skip(HOUR).await;
    assert_eq!(queue.select().newer_than(HOUR).count().await, Ok(0));
    assert_eq!(queue.select().older_than(HOUR).discard().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_mix_of_retrying_and_scheduled_jobs_runs_now_only_by_its_kinds() {
    let (_cluster, queue, mut worker) = start().await;
    queue.push_all(0..3).after(720 * HOUR).await.unwrap();
    let retry = queue.push(3).await.unwrap().id();
    next(&mut worker).await.retry_in(HOUR);
    reaches(&queue, retry, JobStatus::Delayed).await;
    queue.pause().await.unwrap();

    for selection in [queue.select(), queue.select().state(JobState::Delayed)] {
        let refusal = selection.run_now().await;
        let names_both = |text: &str| text.contains("`retrying` or `scheduled`");
        assert!(
            matches!(&refusal, Err(QueueError::Refused(text)) if names_both(text)),
            "{refusal:?}"
        );
    }
    assert_eq!(queue.counts().await.unwrap().delayed, 4);

    // What is left of a mix, or what other conditions take of it, needs no choice.
    assert_eq!(queue.select().contains("0").run_now().await, Ok(1));
    assert_eq!(queue.select().contains("1").scheduled().run_now().await, Ok(1));
    assert_eq!(queue.select().retrying().run_now().await, Ok(1));
    assert_eq!(queue.state(retry).await, Ok(JobStatus::Waiting));
    assert_eq!(queue.select().run_now().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_short_snooze_after_a_failure_is_no_retry() {
    let (_cluster, queue, mut worker) = start().await;
    let id = queue.push(0).retry_after(2 * HOUR..=2 * HOUR).await.unwrap().id();
    next(&mut worker).await.retry_in(Duration::ZERO);
    next(&mut worker).await.snooze(HOUR);
    reaches(&queue, id, JobStatus::Delayed).await;

    assert_eq!(queue.select().retrying().run_now().await, Ok(0));
    assert_eq!(queue.select().scheduled().count().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn the_listed_reason_of_a_job_that_no_worker_can_decode_selects_it_as_retrying() {
    let (cluster, queue, mut worker) = start().await;
    cluster.spawn(1, async move { worker.recv().await.map(drop) });
    let texts = cluster.node(1).jobs::<String>("q").await.unwrap();
    let id = texts.push("no number".into()).await.unwrap().id();

    // The delay has grown beyond the first backoff by then.
    let is_due_late = async || {
        let mut delayed = queue.jobs(JobState::Delayed, None, 1).await.unwrap();
        delayed.pop().filter(|job| job.due_in > Duration::from_secs(5))
    };
    let listed = WAIT.until_async("the job is delayed for long", is_due_late).await;
    queue.pause().await.unwrap();

    let selection = queue.select().reason(listed.reason.unwrap());
    assert_eq!(selection.run_now().await, Ok(1));
    assert_eq!(queue.state(id).await, Ok(JobStatus::Waiting));
}

#[tokio::test(start_paused = true)]
async fn text_that_is_copied_from_a_job_finds_it_whatever_has_become_of_its_white_space() {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs::<String>("q").await.unwrap();
    queue
        .push("Dear Ann,\r\n\tyour order  17\n    has shipped".into())
        .await
        .unwrap();

    for copied in ["Ann, \tyour", "Ann,\n\tyour", "order 17", "17     has", "  17 has"] {
        assert_eq!(queue.select().contains(copied).count().await, Ok(1), "{copied:?}");
    }
    for other in ["order17", "order 1 ", "ship ped", "Ann , your"] {
        assert_eq!(queue.select().contains(other).count().await, Ok(0), "{other:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_part_of_indented_json_finds_its_job() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let value = json!({"items": ["a,b", {"n": 5}], "note": "x  y", "rest": [1, 2]});
    let queue = node.jobs::<Value>("q").await.unwrap();
    queue.push(value.clone()).await.unwrap();
    node.jobs::<String>("q").await.unwrap().push(value.to_string()).await.unwrap();

    for copied in [
        "b\",\n    {\n      \"n\": 5",
        r#"5     }   ],   "note": "x y""#,
        r#"y",   "rest": [1,2] }"#,
    ] {
        assert_eq!(queue.select().contains(copied).count().await, Ok(2), "{copied:?}");
    }
    assert_eq!(queue.select().contains("a, b").count().await, Ok(0));
}
