//! What uses an attempt while leaders and settings change, and that a last attempt begins once.

use std::collections::BTreeSet;

use dchan_core::JobId;
use tokio::time::sleep;

use super::*;
use crate::{JobEnd, JobState};

async fn set_attempts(cluster: &Cluster, attempts: u32) {
    cluster.node(CLIENT).jobs::<u32>("q").attempts(attempts).await.unwrap();
}

/// Kills the leader, and starts it again once another one leads.
async fn fail_over(cluster: &Cluster, queue: &ReplicatedQueue<u32>) {
    let old = leader(cluster, queue).await;
    cluster.kill(old).await;
    queue.counts().await.unwrap();
    cluster.restart(old).await;
    sleep(5 * SECOND).await;
}

async fn reason_of(queue: &ReplicatedQueue<u32>, id: JobId) -> String {
    match timeout(LONG, queue.outcome(id)).await.expect("the job goes on") {
        Ok(JobEnd::Failed(reason)) => reason,
        end => panic!("the job has not failed: {end:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_means_the_same_to_a_later_leader() {
    type Report = fn(Job<u32>);
    // Each with the number of the next attempt, if there are several attempts and if there is one.
    let reports: [(Report, [Option<u32>; 2]); 7] = [
        (Job::hand_back, [Some(1), Some(1)]),
        (|job| job.snooze(SECOND), [Some(1), Some(1)]),
        (Job::interrupt, [Some(1), None]),
        (Job::abort_for_shutdown, [Some(1), None]),
        (Job::retry, [Some(2), None]),
        (|job| job.retry_in(SECOND), [Some(2), None]),
        (|job| job.refuse("no"), [None, None]),
    ];
    for (attempts, column) in [(15, 0), (1, 1)] {
        let (cluster, queue) = start().await;
        set_attempts(&cluster, attempts).await;
        let mut worker = worker(&cluster.node(WORKER), reports.len()).await;
        for failovers in [0, 1] {
            let ids = queue.push_all(0..reports.len() as u32).await.unwrap();
            let mut jobs = Vec::new();
            for _ in &ids {
                jobs.push(next(&mut worker).await);
            }
            for _ in 0..failovers {
                fail_over(&cluster, &queue).await;
            }
            for job in jobs {
                reports[*job as usize].0(job);
            }

            let mut again = [None; 7];
            while let Ok(job) = timeout(10 * SECOND, worker.recv()).await {
                let job = job.unwrap().unwrap();
                again[*job as usize] = Some(job.attempt());
                job.done();
            }
            assert_eq!(
                again,
                reports.map(|it| it.1[column]),
                "{attempts} attempts, {failovers} failovers"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_that_waits_at_a_worker_survives_a_failover() {
    let (cluster, queue) = start().await;
    set_attempts(&cluster, 1).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).await.unwrap();
    sleep(SECOND).await;
    fail_over(&cluster, &queue).await;
    assert_eq!(next(&mut worker).await.attempt(), 1);
}

#[tokio::test(start_paused = true)]
async fn rolling_deploys_of_the_founders_leave_their_job_in_its_first_attempt() {
    for attempts in [1, 15] {
        let (cluster, queue) = start().await;
        set_attempts(&cluster, attempts).await;
        queue.push(0).await.unwrap();

        // That stops the job's worker more often than the job has attempts.
        for _deploy in 0..6 {
            for at in FOUNDERS {
                // The job is always on the founder that stops next, whether that leads or not.
                let node = cluster.node(at);
                let mut own = worker(&node, 1).await;
                let job = next(&mut own).await;
                assert_eq!(job.attempt(), 1);
                let saving = async {
                    sleep(SECOND).await;
                    job.hand_back();
                };
                let (stopped, ()) = tokio::join!(node.shutdown(), saving);
                stopped.unwrap();
                cluster.restart(at).await;
                sleep(2 * SECOND).await;
            }
        }
        assert_eq!(next(&mut worker(&cluster.node(WORKER), 1).await).await.attempt(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_begun_before_it_got_one_attempt_is_not_repeated() {
    let (cluster, queue) = start().await;
    let old = leader(&cluster, &queue).await;
    let ids = queue.push_all(0..5).await.unwrap();
    let mut doomed = worker(&cluster.node(old), 1).await;
    let _running = next(&mut doomed).await;
    set_attempts(&cluster, 1).await;
    cluster.restart(old).await;

    // The others were only lent ahead, and must not fail with it.
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for expected in 1..5 {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
    assert_idle(&mut worker).await;
    assert!(reason_of(&queue, ids[0]).await.contains("no worker has it"));
}

#[tokio::test(start_paused = true)]
async fn fewer_attempts_hold_for_the_jobs_that_have_had_them() {
    let (cluster, queue) = start().await;
    let old = leader(&cluster, &queue).await;
    let mut doomed = worker(&cluster.node(old), 1).await;
    let failed = queue.push(0).await.unwrap().id();
    next(&mut doomed).await.retry_in(LONG);
    reaches(&queue, failed, JobStatus::Delayed).await;
    let missed = queue.push(1).await.unwrap().id();
    let _running = next(&mut doomed).await;
    cluster.restart(old).await;
    reaches(&queue, missed, JobStatus::Waiting).await;

    set_attempts(&cluster, 1).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    assert_idle(&mut worker).await;
    assert!(reason_of(&queue, failed).await.contains("asked for a later attempt"));
    assert!(reason_of(&queue, missed).await.contains("no worker has it"));
    let listed = queue.jobs(JobState::Failed, None, 2).await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|job| job.attempts)), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_export_of_a_running_last_attempt_is_a_failed_job() {
    let (cluster, queue) = start().await;
    let node = cluster.node(WORKER);
    let mut worker = worker(&node, 2).await;
    queue.push(0).await.unwrap();
    queue.push(1).attempts(1).await.unwrap();
    let _running = [next(&mut worker).await, next(&mut worker).await];
    let jobs = export(&node, &queue).await.unwrap();
    let states = Vec::from_iter(jobs.iter().map(|job| job.state));
    assert_eq!(states, [JobState::Running, JobState::Failed]);
}

#[tokio::test(start_paused = true)]
async fn no_last_attempt_fails_or_runs_twice_when_leaders_shut_down() {
    let (cluster, queue) = start().await;
    set_attempts(&cluster, 1).await;
    queue.push_all(0..5000).await.unwrap();
    cluster.delay(SECOND / 500..SECOND / 200);
    let begun = Seen::default();
    let seen = begun.clone();
    let handler = async move |job: Job<u32>| {
        seen.lock().push(*job);
        sleep(Duration::from_millis(u64::from(*job % 40))).await;
        Ok::<_, String>(())
    };
    cluster.spawn(WORKER, cluster.node(WORKER).worker("q").at_once(16).run(handler));

    for _ in 0..4 {
        sleep(SECOND).await;
        let at = leader(&cluster, &queue).await;
        cluster.node(at).shutdown().await.unwrap();
        cluster.restart(at).await;
    }

    let counts = queue.counts().await.unwrap();
    assert!(counts.waiting > 0, "the last handovers had no load");
    assert_eq!(counts.failed, 0);
    let begun = begun.lock();
    assert_eq!(BTreeSet::from_iter(begun.iter()).len(), begun.len());
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_a_last_attempt_on_its_way() {
    let (cluster, queue) = start().await;
    let large = cluster.node(CLIENT).jobs::<String>("large").attempts(1).await.unwrap();
    large.push("x".repeat(200_000)).await.unwrap();
    let old = leader(&cluster, &queue).await;
    cluster.limit_uplink(old, 300_000);
    let mut worker = cluster.node(WORKER).worker::<String>("large").await.unwrap();
    let is_sent = async || large.counts().await.unwrap().running == 1;
    Wait::at_most(LONG).until_async("the job is on its way", is_sent).await;
    let (stopped, job) = tokio::join!(cluster.node(old).shutdown(), next(&mut worker));
    stopped.unwrap();
    let id = job.id();
    job.done();
    assert_eq!(large.outcome(id).await, Ok(JobEnd::Done));
}
