//! Workers that run a handler for each job.

use std::{future::pending, time::Duration};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use super::{cluster::Cluster, jobs::soon, log_file::LogFile};
use crate::{DeadLetter, Job};

const LIMIT: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn the_result_of_a_handler_settles_its_job() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let handler = async |job: Job<u64>| match *job {
        0 => Ok(()),
        1 => Err("an error"),
        2 => panic!("a panic"),
        3 => pending().await,
        4 => {
            job.refuse("a refusal");
            Ok(())
        }
        _ if job.attempt() == 1 => Err("once"),
        _ => Ok(()),
    };
    tokio::spawn(other.worker("jobs").within(LIMIT).at_once(6).run(handler));
    let mut dead = home.receiver::<DeadLetter<u64>>("dead").await.unwrap();
    let sender = home
        .sender::<u64>("jobs")
        .at_least_once()
        .attempts(2)
        .dead_letters("dead")
        .await
        .unwrap();
    for n in 0..6 {
        sender.send(n).await.unwrap();
    }
    let mut reasons = Vec::new();
    while let Ok(letter) = timeout(100 * LIMIT, dead.recv()).await {
        let letter = letter.unwrap().unwrap();
        reasons.push((letter.message, letter.attempts, letter.reason));
    }
    reasons.sort();
    let expected = [
        (1, 2, "an error"),
        (2, 2, "its handler panicked: a panic"),
        (3, 2, "it took longer than 5s"),
        (4, 1, "a refusal"),
    ];
    assert_eq!(reasons, expected.map(|(job, attempts, reason)| (job, attempts, reason.to_owned())));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlives_its_time_limit_is_not_repeated_meanwhile() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let (begins, mut begun) = mpsc::channel(8);
    let handler = async move |job: Job<u64>| {
        begins.try_send(job).unwrap();
        pending::<Result<(), &str>>().await
    };
    tokio::spawn(other.worker("jobs").at_once(2).within(LIMIT).run(handler));
    let sender = home.sender::<u64>("jobs").at_least_once().await.unwrap();
    sender.send(1).await.unwrap();
    let first = begun.recv().await.unwrap();
    assert!(timeout(100 * LIMIT, begun.recv()).await.is_err(), "two attempts overlap");
    drop(first);
    assert_eq!(soon("the next attempt", begun.recv()).await.unwrap().attempt(), 2);
}

#[tokio::test(start_paused = true)]
async fn run_returns_after_a_shutdown_once_its_handlers_have_ended() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let (begins, mut begun) = mpsc::channel(8);
    let handler = async move |job: Job<u64>| {
        begins.try_send(*job)?;
        sleep(LIMIT / 5).await;
        begins.try_send(*job + 10)
    };
    let running = tokio::spawn(other.worker("jobs").at_once(2).run(handler));
    let sender = home.sender::<u64>("jobs").await.unwrap();
    for n in 0..2 {
        sender.send(n).await.unwrap();
        assert_eq!(begun.recv().await, Some(n));
    }
    other.shutdown().await.unwrap();
    soon("the end of `run`", running).await.unwrap().unwrap();
    assert_eq!(
        [begun.recv().await, begun.recv().await, begun.recv().await],
        [Some(10), Some(11), None]
    );
}

#[tokio::test(start_paused = true)]
async fn a_snooze_uses_no_attempt_of_any_sender() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    for (node, name, repeats) in
        [(&home, "a", true), (&other, "b", true), (&home, "c", false), (&other, "d", false)]
    {
        let mut worker = node.worker::<u64>(name).await.unwrap();
        let opening = home.sender::<u64>(name);
        let sender = if repeats {
            opening.at_least_once().attempts(2)
        } else {
            opening
        }
        .await
        .unwrap();
        sender.send(1).await.unwrap();
        let mut job = worker.recv().await.unwrap().unwrap();
        for _ in 0..20 {
            let snoozed = Instant::now();
            job.snooze(LIMIT);
            job = timeout(2 * LIMIT, worker.recv()).await.expect(name).unwrap().unwrap();
            assert!(job.attempt() == 1 && snoozed.elapsed() >= LIMIT, "{name}");
        }
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_lines_of_a_handler_name_its_job() {
    let log = LogFile::start();
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let (seen, mut ids) = mpsc::channel(1);
    tokio::spawn(other.worker("jobs").run(async move |job: Job<u64>| {
        tracing::info!(target: "own", "working");
        seen.send(job.id()).await
    }));
    let sender = home.sender::<u64>("jobs").await.unwrap();
    sender.send(1).await.unwrap();
    let id = soon("the job", ids.recv()).await.unwrap();
    log.only_line_with(&format!("job{{queue=jobs id={id} attempt=1}}: own: working"));
}
