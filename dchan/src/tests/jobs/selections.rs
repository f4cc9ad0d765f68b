//! Selections of jobs. The simulation has them under failovers, beside jobs that change all the time.

use dchan_core::JobId;
use dchan_jobs::internal::{Change, Condition, Scan, Selection};
use futures::join;
use serde::Serialize;
use tokio::time::sleep;

use super::*;
use crate::{JobSelection, JobState, QueueError};

#[derive(Serialize)]
struct Mail {
    version: u32,
    body: String,
}

async fn ids(selection: JobSelection) -> Vec<u128> {
    let jobs = selection.jobs(None, usize::MAX).await.unwrap();
    assert_eq!(selection.count().await, Ok(jobs.len()));
    jobs.iter().map(|job| job.id.0).collect()
}

/// Pushes a job with one attempt, and has that fail.
async fn fail(queue: &ReplicatedQueue<u32>, worker: &mut Worker<u32>, job: u32, reason: &str) {
    let id = JobId(job.into());
    queue.push(job).id(id).attempts(1).await.unwrap();
    next(worker).await.fail(reason);
    reaches(queue, id, JobStatus::Failed).await;
}

#[tokio::test(start_paused = true)]
async fn a_text_is_found_wherever_a_job_has_it() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let mails = node.jobs::<Mail>("mails").await.unwrap();
    let push =
        |id, version, body: &str| mails.push(Mail { version, body: body.into() }).id(JobId(id));

    push(1, 7, "for 4711").await.unwrap();
    push(2, 8, r#"says "version":7"#).unique("customer 4711").await.unwrap();
    push(3, 8, "Zoë\t<b>\u{202e}")
        .headers([("customer", "4711")].into_iter().collect())
        .await
        .unwrap();
    push(4, 7, &format!("{0}4711{0}", "é".repeat(100_000))).await.unwrap();
    push(5, 8, &"x".repeat(300_000)).await.unwrap();

    assert_eq!(ids(mails.select().contains("4711")).await, [1, 2, 3, 4]);
    assert_eq!(ids(mails.select().contains(r#""version":7"#)).await, [1, 4]);
    assert_eq!(ids(mails.select().contains("4711").contains(":8")).await, [2, 3]);
    assert_eq!(ids(mails.select().contains("ë\t<b>\u{202e}")).await, [3]);
    assert_eq!(ids(mails.select().contains("customer=47")).await, [3]);

    let selection = Selection::new(mails.name().clone()).and(Condition::Contains("é4711".into()));
    let listed = Scan::new(node.replicated().client(), selection).list_next().await.unwrap();
    let excerpt = listed[0].excerpt.as_deref().unwrap();
    assert!(excerpt.starts_with("…é") && excerpt.contains("4711"), "{excerpt}");

    assert_eq!(mails.select().contains("4711").discard().await, Ok(4));
    assert_eq!(ids(mails.select()).await, [5]);
}

#[tokio::test(start_paused = true)]
async fn pages_miss_no_job_and_repeat_none() {
    let (_cluster, queue) = start().await;
    let pushed = queue.push_all(0..3000).await.unwrap();
    let has_one = (0..3000).filter(|job: &usize| job.to_string().contains('1'));
    let expected: Vec<_> = has_one.map(|job| pushed[job]).collect();

    let selection = queue.select().contains("1");
    let mut listed = selection.jobs(None, 700).await.unwrap();
    assert_eq!(listed.len(), 700);
    listed.extend(selection.jobs(listed.last(), usize::MAX).await.unwrap());
    assert_eq!(Vec::from_iter(listed.iter().map(|job| job.id)), expected);

    assert_eq!(selection.discard().await, Ok(expected.len()));
    assert_eq!(queue.counts().await.unwrap().waiting, 3000 - expected.len());
}

#[tokio::test(start_paused = true)]
async fn failures_are_retried_by_their_cause_and_cleared_by_their_age() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    fail(&queue, &mut worker, 1, "status code 404").await;
    cluster.skip(2 * HOUR).await;
    fail(&queue, &mut worker, 2, "status code 404").await;
    fail(&queue, &mut worker, 3, "status code 503").await;

    assert_eq!(queue.select().reason("code 503").retry().await, Ok(1));
    assert_eq!(*next(&mut worker).await, 3);

    let lost = queue.select().reason("404");
    assert_eq!(ids(lost.clone().newer_than(HOUR)).await, [2]);
    assert_eq!(lost.clone().older_than(HOUR).discard().await, Ok(1));
    assert_eq!(ids(lost).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn retries_run_now_with_their_attempts_but_later_jobs_wait() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<u32>("q").retry_after(HOUR..=HOUR).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(1).after(HOUR).await.unwrap();
    let id = queue.push(2).await.unwrap().id();
    next(&mut worker).await.fail("timeout");
    reaches(&queue, id, JobStatus::Delayed).await;

    assert_eq!(queue.select().retry().await, Ok(0));
    assert_eq!(queue.select().reason("timeout").run_now().await, Ok(1));
    let job = next(&mut worker).await;
    assert_eq!((*job, job.attempt()), (2, 2));
    job.done();
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_batch_stops_its_running_members_and_names_its_follow_up() {
    let (cluster, queue) = start().await;
    let batch = JobId(17);
    queue.push_all(0..5).batch(batch).await.unwrap();
    let follow_up = queue.push(99).after_batch(batch).await.unwrap().id();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let running = next(&mut worker).await;
    assert_eq!(queue.select().contains("0").discard().await, Ok(0));

    let node = cluster.node(CLIENT);
    let selection = Selection::new(queue.name().clone()).and(Condition::Batch(batch));
    let mut scan = Scan::new(node.replicated().client(), selection);
    assert_eq!(scan.change_all(Change::Cancel).await, Ok(5));
    assert_eq!(scan.progress().follow_ups[0].id, follow_up);
    assert_eq!(queue.select().batch(batch).cancel().await, Ok(0));

    timeout(LONG, running.cancelled()).await.unwrap();
    running.fail("stopped");
    assert_eq!(*next(&mut worker).await, 99);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_changes_between_its_page_and_the_change_is_spared() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let hop = Duration::from_millis(20);
    cluster.delay(hop..hop + Duration::from_micros(1));

    // One job is retried, and the id of another is used again, at each moment of the discard in turn.
    let mut has_spared = false;
    for step in 0..20 {
        queue.push(1).id(JobId(1)).after(HOUR).await.unwrap();
        queue.push(1).id(JobId(2)).after(HOUR).await.unwrap();
        let interfering = async {
            sleep(step * hop / 2).await;
            let reuse = async { queue.push(2).id(JobId(2)).after(HOUR).await.unwrap() };
            let (retried, discarded, _) =
                join!(queue.retry(JobId(1)), queue.discard(JobId(2)), reuse);
            discarded.unwrap();
            retried.unwrap()
        };

        let conditions = vec![Condition::State(JobState::Delayed), Condition::Contains("1".into())];
        let selection = Selection { queue: queue.name().clone(), conditions };
        let mut scan = Scan::new(node.replicated().client(), selection);
        let (changed, is_retried) = join!(scan.change_all(Change::Discard), interfering);
        has_spared |= changed.unwrap() < scan.progress().matched;

        let expected: &[u128] = if is_retried { &[1, 2] } else { &[2] };
        assert_eq!(ids(queue.select()).await, expected);
        queue.select().discard().await.unwrap();
    }
    assert!(has_spared, "no round has come between a page and its change");
}

#[tokio::test(start_paused = true)]
async fn a_selection_that_cannot_be_meant_is_refused() {
    let (_cluster, queue) = start().await;
    queue.push(1).await.unwrap();

    let refusals = [
        (queue.select().contains("").discard().await, "is empty"),
        (queue.select().reason("").discard().await, "is empty"),
        (queue.select().group("").cancel().await, "is empty"),
        (queue.select().batch(JobId(5)).cancel().await, "no batch"),
        (queue.select().state(JobState::Waiting).retry().await, "such a state"),
        (queue.select().cancel().await, "one condition"),
    ];
    for (result, cause) in refusals {
        assert!(
            matches!(&result, Err(QueueError::Refused(text)) if text.contains(cause)),
            "{result:?}"
        );
    }
    assert_eq!(queue.counts().await.unwrap().waiting, 1);
}
