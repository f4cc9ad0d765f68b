//! What the log and the metrics say about attempts that fail, and about jobs that run again.

use std::future::pending;

use dchan_core::{JobId, Namespace};
use tokio::time::sleep;

use super::{captured_log::Log, *};

const FAILED: &str = "an attempt has failed";
const RUNS_AGAIN: &str = "job runs again";
const PERSONAL: &str = "ann@example.org";

/// Waits for at most 10 s until a warning has this text and names this job. Returns its line.
async fn line_about(log: &Log, text: &str, job: JobId) -> String {
    let job = format!("queue=q job={job} ");
    let find = || log.lines_with(text).into_iter().find(|line| line.contains(&job));
    Wait::at_most(10 * SECOND).until(text, find).await
}

#[track_caller]
fn assert_has(line: &str, text: &str) {
    assert!(line.contains(text), "{text:?} is not in: {line}");
}

/// Returns the sum of the counts of suppressed lines.
fn suppressed(lines: &[String]) -> usize {
    let counts = lines.iter().filter_map(|line| line.split_once(" suppressed="));
    counts.map(|(_, count)| count.parse::<usize>().unwrap()).sum()
}

/// Returns the causes for which the leader has counted reruns, with their counts.
async fn reruns(cluster: &Cluster, founders: &[usize]) -> Vec<(&'static str, u64)> {
    let of_leader = || founders.iter().find_map(|at| cluster.node(*at).metrics().replica?.leader);
    let leader = Wait::at_most(LONG).until("a founder leads", of_leader).await;
    let activity = &leader.queue_activity[&Namespace::new("q").unwrap()];
    activity.reruns.clone().into_iter().collect()
}

#[tokio::test(start_paused = true)]
async fn a_worker_logs_an_error_a_panic_and_a_timeout_and_the_leader_only_counts_them() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let handler = async |job: Job<u32>| match *job {
        _ if job.attempt() > 1 => Ok(()),
        0 => Err("the password is wrong"),
        1 => panic!("no such user"),
        _ => pending().await,
    };
    let worker = cluster.node(WORKER).worker("q").at_once(3).within(SECOND);
    cluster.spawn(WORKER, worker.run(handler));

    for (job, fields) in [
        (0, r#"attempt=1 kind="error" reason="the password is wrong""#),
        (1, r#"attempt=1 kind="panic" reason="its handler panicked: no such user""#),
        (2, r#"attempt=1 kind="time limit" reason="it took longer than 1s""#),
    ] {
        let id = queue.push(job).await.unwrap().id();
        assert_has(&line_about(&log, FAILED, id).await, fields);
        reaches(&queue, id, JobStatus::Done).await;
    }

    assert_eq!(log.lines_with("queue=q").len(), 3, "each attempt has one line");
    assert_eq!(reruns(&cluster, &FOUNDERS).await, [("failed", 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_snoozed_handed_back_or_cancelled_is_neither_logged_nor_counted() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();

    next(&mut worker).await.snooze(SECOND);
    next(&mut worker).await.hand_back();
    let job = next(&mut worker).await;
    queue.cancel(id).await.unwrap();
    job.cancelled().await;
    drop(job);
    assert_idle(&mut worker).await;

    assert_eq!(log.lines_with("queue=q"), [""; 0]);
    assert_eq!(reruns(&cluster, &FOUNDERS).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_failures_leaves_few_lines_their_number_and_no_content() {
    const JOBS: usize = 2000;
    let (log, _subscriber) = Log::capture();
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<String>("q").attempts(1).await.unwrap();

    // serde quotes the value that does not fit.
    let handler = async |job: Job<String>| serde_json::from_str::<u32>(&job).map(drop);
    cluster.spawn(0, node.worker("q").at_once(100).run(handler));
    queue.push_all(vec![format!("{PERSONAL:?}"); JOBS]).await.unwrap();
    let have_failed = async || queue.counts().await.unwrap().failed == JOBS;
    Wait::at_most(LONG).until_async("all jobs have failed", have_failed).await;

    for source in ["dchan::worker", "job has failed"] {
        let is_counted = || suppressed(&log.lines_with(source)) == JOBS - 5;
        Wait::at_most(2 * LONG).every(SECOND).until(source, is_counted).await;

        let lines = log.lines_with(source);
        assert_eq!(lines.len(), 6, "{lines:?}");
        assert_has(&lines[0], "invalid type: string, expected u32");
    }
    assert_eq!(log.lines_with(PERSONAL), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_flood_hides_neither_another_kind_nor_another_queue_and_is_counted_when_its_worker_ends()
{
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let mut flooded = worker(&cluster.node(WORKER), 1).await;
    queue.push_all(0..21).await.unwrap();
    for _ in 0..20 {
        next(&mut flooded).await.retry_in(HOUR);
    }

    next(&mut flooded).await.refuse("it is no number");
    assert_eq!(log.lines_with(r#"kind="refusal""#).len(), 1);

    let mut other = cluster.node(WORKER).worker::<u32>("other").await.unwrap();
    cluster.node(CLIENT).jobs::<u32>("other").await.unwrap().push(0).await.unwrap();
    drop(next(&mut other).await);
    assert_eq!(log.lines_with("queue=other").len(), 1);

    drop(flooded);
    assert_eq!(suppressed(&log.lines_with("further attempts have failed queue=q")), 15);
}

#[tokio::test(start_paused = true)]
async fn a_spawned_worker_logs_that_it_cannot_be_opened() {
    let (log, _subscriber) = Log::capture();
    let cluster = Cluster::start(1).await;
    let worker = cluster.node(0).worker("order.*");
    let running = cluster.spawn(0, worker.run(async |_: Job<u32>| Ok::<(), &str>(())));
    running.await.unwrap().unwrap_err();

    assert_has(&log.lines_with("a worker cannot be opened").concat(), "order.*");
}

#[tokio::test(start_paused = true)]
async fn the_leader_names_a_killed_worker_and_its_job() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let addr = cluster.node(WORKER).addr().to_string();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let _running = next(&mut worker).await;

    cluster.kill(WORKER).await;
    let line = line_about(&log, RUNS_AGAIN, id).await;
    assert_has(&line, r#"attempt=1 reason="the process that had it is gone" cause="worker_lost""#);
    assert_has(&line, &addr);

    let metrics = cluster.node(leader(&cluster, &queue).await).metrics().to_prometheus();
    let samples = r#"dchan_job_reruns_total{namespace="q",replicated="true",cause="#;
    assert_has(&metrics, &format!("{samples}\"worker_lost\"}} 1\n"));
    assert_has(&metrics, &format!("{samples}\"failed\"}} 0\n"));
}

#[tokio::test(start_paused = true)]
async fn the_leader_names_a_worker_that_has_left_the_view_in_silence() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let addr = cluster.node(WORKER).addr().to_string();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let _running = next(&mut worker).await;

    cluster.isolate(WORKER);
    let is_logged = || !log.lines_with(RUNS_AGAIN).is_empty();
    Wait::at_most(LONG).every(SECOND).until("the worker is lost", is_logged).await;
    assert_has(&line_about(&log, RUNS_AGAIN, id).await, &addr);
}

#[tokio::test(start_paused = true)]
async fn the_leader_logs_a_job_that_was_interrupted_or_has_outlasted_a_shutdown() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();

    Job::interrupt(next(&mut worker).await);
    line_about(&log, r#"cause="interrupted""#, id).await;

    let _running = next(&mut worker).await;
    cluster.node(WORKER).shutdown().await.unwrap();
    line_about(&log, r#"cause="worker_stopped""#, id).await;
    assert_eq!(reruns(&cluster, &FOUNDERS).await, [("interrupted", 1), ("worker_stopped", 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_was_killed_with_its_own_worker_logs_the_job_after_its_restart() {
    let (log, _subscriber) = Log::capture();
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs::<u32>("q").await.unwrap();
    let mut worker = worker(&cluster.node(0), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let _running = next(&mut worker).await;

    cluster.kill(0).await;
    cluster.restart(0).await;
    assert_has(&line_about(&log, RUNS_AGAIN, id).await, r#"cause="failover""#);
    assert_eq!(reruns(&cluster, &[0]).await, [("failover", 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_names_the_worker_that_dies_with_a_job_of_the_old_one() {
    let (log, _subscriber) = Log::capture();
    let (cluster, queue) = start().await;
    let addr = cluster.node(WORKER).addr().to_string();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let _running = next(&mut worker).await;

    cluster.kill(leader(&cluster, &queue).await).await;
    // The new leader finds the job at its worker meanwhile.
    sleep(LONG).await;
    assert_eq!(log.lines_with(RUNS_AGAIN), [""; 0]);

    cluster.kill(WORKER).await;
    assert_has(&line_about(&log, r#"cause="worker_lost""#, id).await, &addr);
}
