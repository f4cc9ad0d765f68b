//! Selections of jobs. The simulation has them under failovers, beside jobs that change all the time.

use dchan_core::JobId;
use dchan_jobs::internal::{Change, Condition, NearMiss, Scan, Selection};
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

    // These are as the dashboard and the command show them.
    assert_eq!(ids(mails.select().contains("\"version\": 7,\n  \"body\": \"for")).await, [1]);
    assert_eq!(ids(mails.select().contains(r#"says \\"version\\":7"#)).await, [2]);
    assert_eq!(ids(mails.select().contains("(key) customer 4711")).await, [2]);
    assert_eq!(ids(mails.select().contains("(header) 4711")).await, [2, 3]);
    assert_eq!(ids(mails.select().contains(r"Zoë\t<b>\u202e")).await, [3]);
    assert_eq!(ids(mails.select().contains(r#"{\"version\":7,\"body\":\"for"#)).await, [1]);
    // A quote within a string is still another text than one that ends it.
    assert_eq!(ids(mails.select().contains(r#"\"version\":7"#)).await, [2]);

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
async fn the_time_of_a_failure_counts_from_the_failure_also_at_another_leader() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    fail(&queue, &mut worker, 1, "old").await;
    queue.push(2).id(JobId(2)).after(HOUR).await.unwrap();
    queue.push(3).id(JobId(3)).after(9 * HOUR).await.unwrap();
    cluster.skip(2 * HOUR).await;
    next(&mut worker).await.refuse("fresh");
    reaches(&queue, JobId(2), JobStatus::Failed).await;

    cluster.kill(leader(&cluster, &queue).await).await;
    assert_eq!(ids(queue.select().older_than(HOUR)).await, [1, 3]);
    assert_eq!(ids(queue.select().newer_than(HOUR)).await, [2]);
    assert_eq!(queue.select().failed_for(HOUR).discard().await, Ok(1));
    assert_eq!(ids(queue.select()).await, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_snoozed_since_its_failure_is_no_retry() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<u32>("q").retry_after(HOUR..=HOUR).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let week = 168 * HOUR;

    // The first job fails and then snoozes.
    queue.push(1).id(JobId(1)).await.unwrap();
    next(&mut worker).await.retry_in(Duration::ZERO);
    next(&mut worker).await.snooze(week);
    // The second one snoozes, and then waits out its backoff.
    queue.push(2).id(JobId(2)).await.unwrap();
    next(&mut worker).await.snooze(SECOND);
    next(&mut worker).await.retry();
    // The worker of the third one asks for much more than the backoff.
    queue.push(3).id(JobId(3)).await.unwrap();
    next(&mut worker).await.retry_in(week);
    queue.push(4).id(JobId(4)).after(HOUR).await.unwrap();
    for id in 1..=3 {
        reaches(&queue, JobId(id), JobStatus::Delayed).await;
    }

    assert_eq!(ids(queue.select().reason("asked for")).await, [1, 2, 3]);
    assert_eq!(ids(queue.select().retrying()).await, [2, 3]);
    assert_eq!(ids(queue.select().scheduled()).await, [1, 4]);

    queue.pause().await.unwrap();
    assert_eq!(queue.select().reason("asked for").run_now().await, Ok(2));
    assert_eq!(queue.select().retrying().run_now().await, Ok(0));
    assert_eq!(ids(queue.select().state(JobState::Delayed)).await, [1, 4]);
    assert_eq!(queue.select().run_now().await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn an_empty_selection_has_a_near_miss() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    fail(&queue, &mut worker, 4711, "Connection refused").await;
    queue.push(5).id(JobId(5)).group("acme").after(HOUR).await.unwrap();

    let contains = |text: &str| Condition::Contains(text.into());
    let reason = |text: &str| Condition::Reason(text.into());
    let group = |name: &str| Condition::Group(name.into());
    let node = cluster.node(CLIENT);
    for (conditions, id, difference) in [
        (vec![contains("4711"), Condition::State(JobState::Waiting)], 4711, "its state"),
        (vec![contains("5"), Condition::Allows(Change::Retry)], 5, "its state"),
        (vec![reason("connection <*>"), Condition::Retrying], 4711, "another case"),
        (vec![contains("'4711'")], 4711, "punctuation"),
        (vec![contains("refused")], 4711, "in its last error, and"),
        (vec![reason("4711")], 4711, "in its content, and"),
        (vec![contains(&JobId(5).to_string())], 5, "as its id"),
        (vec![contains("acme")], 5, "as its group"),
        (vec![group("ACME")], 5, "similar name"),
        (vec![group("acme"), contains("4711")], 4711, "but its group"),
        (vec![Condition::FailedFor(HOUR)], 4711, "its age"),
    ] {
        let selection = Selection { queue: queue.name().clone(), conditions };
        let found = NearMiss::find(node.replicated().client(), &selection).await.unwrap().unwrap();
        assert!(
            found.id == JobId(id) && found.difference.contains(difference),
            "{selection}: {found}"
        );
    }

    let selection = Selection::new(queue.name().clone()).and(contains("nowhere"));
    assert!(NearMiss::find(node.replicated().client(), &selection).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_batch_stops_its_running_members_and_names_its_follow_up() {
    let (cluster, queue) = start().await;
    let batch = JobId(17);
    queue.push_all(0..5).batch(batch).await.unwrap();
    let follow_up = queue.push(99).after_batch(batch).even_if_incomplete().await.unwrap().id();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let running = next(&mut worker).await;
    assert_eq!(queue.select().contains("0").discard().await, Ok(0));

    let node = cluster.node(CLIENT);
    let selection = Selection::new(queue.name().clone()).and(Condition::Batch(batch));
    let mut scan = Scan::new(node.replicated().client(), selection);
    assert_eq!(scan.change_all(Change::Cancel).await, Ok(5));
    assert_eq!(scan.progress().follow_ups[0].id, follow_up);
    assert!(scan.progress().follow_ups[0].even_if_incomplete);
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
        (queue.select().retrying().scheduled().run_now().await, "both retrying and"),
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
