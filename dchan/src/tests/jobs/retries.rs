//! The attempts, backoff and time of single jobs, what a worker learns of them, and `drain`.

use std::future::pending;

use super::*;
use crate::{FailedAttempt, FailureKind, JobId, JobState, PushError, PushOutcome};

/// Runs a worker at which each number ends in its own way, and returns what its hook sees.
fn run_failing(cluster: &Cluster, at: usize) -> Seen<FailedAttempt> {
    let failures = Seen::default();
    let seen = failures.clone();
    let worker = cluster.node(at).worker::<u32>("q").at_once(8).within(SECOND);
    cluster.spawn(
        at,
        worker.on_failure(move |failure| seen.lock().push(failure)).run(async |job| {
            match *job {
                0 => return Err("no"),
                1 => panic!("boom"),
                2 => pending().await,
                3 => job.refuse("never"),
                _ => job.snooze(HOUR),
            }
            Ok(())
        }),
    );
    failures
}

#[tokio::test(start_paused = true)]
async fn the_hook_sees_each_failure_once_and_knows_the_last() {
    for is_on_leader in [false, true] {
        let (cluster, queue) = start().await;
        let failures = run_failing(
            &cluster,
            if is_on_leader {
                leader(&cluster, &queue).await
            } else {
                WORKER
            },
        );
        for (job, status) in [(2, JobStatus::Running), (4, JobStatus::Delayed)] {
            let id = queue.push(job).await.unwrap().id();
            reaches(&queue, id, status).await;
            queue.cancel(id).await.unwrap();
        }
        let ids = queue.push_all(0..4).attempts(2).group("a b").await.unwrap();
        assert_eq!(cluster.drain().await.unwrap().len(), 4);

        let failures = failures.lock();
        let of = |id| {
            Vec::from_iter(
                failures
                    .iter()
                    .filter(|it| it.id == id)
                    .map(|it| (it.kind, it.attempt, it.is_last)),
            )
        };
        for (id, kind) in
            ids.iter().zip([FailureKind::Error, FailureKind::Panic, FailureKind::TimeLimit])
        {
            assert_eq!(of(*id), [(kind, 1, false), (kind, 2, true)]);
        }
        assert_eq!(of(ids[3]), [(FailureKind::Refusal, 1, true)]);
        assert_eq!(failures.len(), 7);
        let info = failures[0].info.as_ref().unwrap();
        assert_eq!((info.queue.as_str(), info.group.as_deref()), ("q", Some("a b")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_attempts_are_counted_and_their_backoff_stays_bounded() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").attempts(1000).await.unwrap();
    let failures = run_failing(&cluster, WORKER);
    let began = cluster.wall_clock();
    let id = queue.push(0).retry_after(SECOND..=HOUR).await.unwrap().id();
    assert_eq!(cluster.drain().await.unwrap()[0].1.attempts, 1000);
    assert!(
        failures
            .lock()
            .iter()
            .map(|it| (it.attempt, it.is_last))
            .eq((1..=1000).map(|n| (n, n == 1000)))
    );
    assert!(
        (980 * HOUR..1250 * HOUR).contains(&cluster.wall_clock().duration_since(began).unwrap())
    );

    queue.pause().await.unwrap();
    queue.retry(id).await.unwrap();
    assert_eq!(queue.jobs(JobState::Waiting, None, 1).await.unwrap()[0].attempts, 0);
}

#[tokio::test(start_paused = true)]
async fn a_job_with_one_attempt_is_not_repeated_after_it_dies_with_the_leader() {
    let (cluster, queue) = start().await;
    let leader = leader(&cluster, &queue).await;
    let mut first = worker(&cluster.node(leader), 1).await;
    let id = queue.push(0).attempts(1).await.unwrap().id();
    let job = next(&mut first).await;
    assert!(Job::info(&job).unwrap().is_last_attempt);
    cluster.kill(leader).await;
    assert_idle(&mut worker(&cluster.node(WORKER), 1).await).await;
    assert_eq!(queue.state(id).await, Ok(JobStatus::Failed));
}

#[tokio::test(start_paused = true)]
async fn a_time_follows_the_clock_of_the_cluster() {
    let (cluster, queue) = start().await;
    let later = queue.push(0).at(cluster.wall_clock() + HOUR).await.unwrap().id();
    assert_eq!(cluster.drain().await, Ok(Vec::new()));
    let past = queue.push(1).at(std::time::UNIX_EPOCH - HOUR).await.unwrap().id();
    assert_eq!(queue.state(past).await, Ok(JobStatus::Waiting));
    cluster.skip(HOUR - SECOND).await;
    assert_eq!(queue.state(later).await, Ok(JobStatus::Delayed));
    cluster.skip(2 * SECOND).await;
    assert_eq!(queue.state(later).await, Ok(JobStatus::Waiting));
    let stuck = cluster.drain_within(SECOND).await.unwrap_err().to_string();
    assert!(
        stuck.ends_with("\"q\" has 2 waiting, 0 running and 0 to be retried, and no worker"),
        "{stuck}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_first_push_with_attempts_needs_only_a_majority() {
    let (cluster, queue) = start().await;
    let down = (leader(&cluster, &queue).await + 1) % 3;
    cluster.kill(down).await;

    let (own, plain) = tokio::join!(queue.push(0).attempts(2), queue.push(1));
    assert!(matches!(own, Ok(PushOutcome::Added(_))), "{own:?}");
    assert!(matches!(plain, Ok(PushOutcome::Added(_))), "{plain:?}");
    assert_eq!(queue.counts().await.unwrap().waiting, 2);
    assert!(matches!(queue.push(4).attempts(0).await, Err(PushError::Refused { .. })));
}

#[tokio::test(start_paused = true)]
async fn drain_gives_up_on_a_job_that_does_not() {
    let (cluster, queue) = start().await;
    run_failing(&cluster, WORKER);
    queue.push(0).attempts(u32::MAX).await.unwrap();
    let stuck = cluster.drain().await.unwrap_err().to_string();
    assert!(
        stuck.ends_with("failed: no), and a job that never gives up has failed 100 times"),
        "{stuck}"
    );
}

#[test]
fn the_recorded_id_of_a_follow_up_stays() {
    assert_eq!(JobId(1).child("mail").to_string(), "56cac69c72b8d3b6ce1237fd154f8a54");
}
