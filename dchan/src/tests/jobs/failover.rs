//! Leaders that are killed, cut off or shut down, and founders that lose their disks.

use std::time::Duration;

use dchan_core::JobId;
use futures::future::join;
use tokio::time::{Instant, sleep};

use super::*;
use crate::{PushError, PushOutcome};

#[tokio::test(start_paused = true)]
async fn a_slow_job_runs_once_across_failovers_and_no_push_fails() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 2).await;
    let slow = queue.push(0).await.unwrap().id();
    let running = next(&mut worker).await;
    for n in 1..4 {
        let (leader, killed) = (leader(&cluster, &queue).await, Instant::now());
        cluster.kill(leader).await;
        assert!(matches!(queue.push(n).await, Ok(PushOutcome::Added(_))));
        let job = next(&mut worker).await;
        assert!(
            killed.elapsed() < Duration::from_secs(4),
            "{:?} of virtual time",
            killed.elapsed()
        );
        assert_eq!((*job, job.attempt()), (n, 1));
        job.done();
        cluster.restart(leader).await;
        assert_idle(&mut worker).await;
        assert_eq!(queue.state(slow).await, Ok(JobStatus::Running));
    }
    running.done();
    reaches(&queue, slow, JobStatus::Done).await;
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn pushes_and_a_backlog_go_on_within_400_ms_of_a_kill_of_the_leader() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push_all(0..100).await.unwrap();

    for expected in 0..6 {
        // A founder that has just started keeps the longest lease.
        sleep(5 * SECOND).await;
        let leader = leader(&cluster, &queue).await;
        let running = next(&mut worker).await;
        let killed = Instant::now();
        cluster.kill(leader).await;
        running.done();

        queue.push(100).await.unwrap();
        let job = next(&mut worker).await;
        let pause = killed.elapsed();
        assert!(pause < Duration::from_millis(400), "{pause:?} of virtual time");
        assert_eq!(*job, 2 * expected + 1);

        job.done();
        cluster.restart(leader).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_clients_go_on_within_half_a_second_of_a_kill_of_the_leader() {
    let cluster = Cluster::start(203).founders(3).await;
    let mut queues = Vec::new();
    for at in 3..203 {
        let queue = cluster.node(at).jobs("q").await.unwrap();
        queue.push(0).await.unwrap();
        queues.push(queue);
    }
    sleep(5 * SECOND).await;

    let leader = leader(&cluster, &queues[0]).await;
    let killed = Instant::now();
    cluster.kill(leader).await;
    let pushes = queues.iter().map(|queue| queue.push(1).into_future());
    futures::future::try_join_all(pushes).await.unwrap();
    assert!(killed.elapsed() < SECOND / 2, "{:?} of virtual time", killed.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_from_the_founders_hands_out_nothing_twice() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for n in 0..6 {
        queue.push(n).await.unwrap();
    }
    let (old, mut job) = (leader(&cluster, &queue).await, next(&mut worker).await);
    FOUNDERS
        .into_iter()
        .filter(|at| *at != old)
        .for_each(|at| cluster.partition(old, at));
    let mut seen = vec![*job];
    for _ in 1..6 {
        sleep(Duration::from_millis(400)).await;
        job.done();
        job = next(&mut worker).await;
        seen.push(*job);
    }
    job.done();
    cluster.heal_all();
    assert_idle(&mut worker).await;
    seen.sort_unstable();
    assert_eq!((seen, queue.counts().await.unwrap()), ((0..6).collect(), Default::default()));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_was_only_lent_ahead_is_discarded_right_after_a_failover() {
    let (cluster, queue) = start().await;
    let id = queue.push(0).await.unwrap().id();
    // The next leader waits for the answer of the silent one before it takes the job back.
    cluster.isolate(leader(&cluster, &queue).await);
    assert_eq!(queue.discard(id).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_job_on_a_leader_that_shuts_down_runs_once() {
    let (cluster, queue) = start().await;
    let node = cluster.node(leader(&cluster, &queue).await);
    let (id, mut own) = (queue.push(1).await.unwrap().id(), worker(&node, 1).await);
    let job = next(&mut own).await;
    let mut other = worker(&cluster.node(WORKER), 1).await;
    let finishing = async {
        sleep(Duration::from_millis(3050)).await;
        job.done();
    };
    join(node.shutdown(), finishing).await.0.unwrap();
    assert_idle(&mut other).await;
    assert_eq!(queue.state(id).await, Ok(JobStatus::Done));
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_killed_leader_does_not_wait_for_its_removal_from_the_view() {
    let (cluster, queue) = start().await;
    for n in 0..4 {
        let leader = leader(&cluster, &queue).await;
        let mut own = worker(&cluster.node(leader), 1).await;
        queue.push(n).await.unwrap();
        let _running = next(&mut own).await;
        let (mut other, killed) = (worker(&cluster.node(WORKER), 1).await, Instant::now());
        cluster.kill(leader).await;
        next(&mut other).await.done();
        assert!(
            killed.elapsed() < Duration::from_secs(5),
            "{:?} of virtual time",
            killed.elapsed()
        );
        cluster.restart(leader).await;
        sleep(Duration::from_secs(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_kills_each_leader_fails_in_the_end() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").attempts(2).await.unwrap();
    let id = queue.push(1).await.unwrap().id();
    for attempt in [1, 1, 1, 2] {
        let leader = leader(&cluster, &queue).await;
        let mut worker = worker(&cluster.node(leader), 1).await;
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), attempt);
        cluster.restart(leader).await;
        sleep(LONG).await;
    }
    assert_eq!(queue.state(id).await, Ok(JobStatus::Failed));
}

#[tokio::test(start_paused = true)]
async fn all_disks_are_replaced_in_turn_and_jobs_keep_their_states() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(1).id(JobId(1)).await.unwrap();
    next(&mut worker).await.refuse("never");
    queue.push(2).id(JobId(2)).await.unwrap();
    let running = next(&mut worker).await;
    queue.push(3).id(JobId(3)).unique("k").await.unwrap();
    queue.push(4).id(JobId(4)).after(LONG * 60).await.unwrap();
    queue.pause().await.unwrap();
    for at in FOUNDERS {
        cluster.replace_disk(at).await;
        sleep(Duration::from_secs(20)).await;
    }
    for (id, status) in
        (1..).zip([JobStatus::Failed, JobStatus::Running, JobStatus::Waiting, JobStatus::Delayed])
    {
        assert_eq!(
            (queue.state(JobId(id)).await, queue.read(JobId(id)).await),
            (Ok(status), Ok(Some(id as u32)))
        );
    }
    assert_eq!(queue.push(9).unique("k").await.unwrap().id(), JobId(3));
    running.done();
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_push_says_whether_the_job_may_be_stored() {
    let (cluster, queue) = start().await;
    let leader = leader(&cluster, &queue).await;
    let others = || FOUNDERS.into_iter().filter(|at| *at != leader);
    others().for_each(|at| cluster.isolate(at));
    let (first, second) =
        (queue.push(1).await.unwrap_err(), queue.push(2).id(JobId(2)).await.unwrap_err());
    assert!(matches!(first, PushError::Unconfirmed { job: 1, .. }), "{first}");
    assert!(matches!(second, PushError::NoQuorum { job: 2, .. }), "{second}");
    assert!(queue.counts().await.is_err());
    cluster.heal_all();
    queue.push(3).await.unwrap();
    assert_eq!(queue.state(JobId(2)).await, Ok(JobStatus::Unknown));
}

#[tokio::test(start_paused = true)]
async fn the_first_queue_opens_once_a_killed_node_with_a_disk_has_left_the_view() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(4).founders(3).data_dir(dir.path()).await;
    cluster.kill(3).await;
    sleep(Duration::from_millis(500)).await;
    cluster.node(0).jobs::<u32>("q").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn pushes_do_not_wait_for_the_silence_of_a_leader_that_is_cut_off() {
    let mut pauses = Vec::new();
    for _ in 0..5 {
        let (cluster, queue) = start().await;
        queue.push(0).await.unwrap();
        cluster.isolate(leader(&cluster, &queue).await);
        let began = tokio::time::Instant::now();
        queue.push(1).await.unwrap();
        pauses.push(began.elapsed());
    }
    pauses.sort();
    assert!(pauses[2] <= Duration::from_millis(2500), "{pauses:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_lists_the_jobs_that_were_lent_ahead_as_waiting() {
    let (cluster, queue) = start().await;
    for job in 0..5 {
        queue.push(job).await.unwrap();
    }

    // The new leader waits for the answer of this node, which might have had a worker.
    let old_leader = leader(&cluster, &queue).await;
    cluster.isolate(WORKER);
    cluster.isolate(old_leader);

    assert_eq!(queue.jobs(crate::JobState::Waiting, None, 10).await.unwrap().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_lists_no_waiting_jobs_while_a_silent_worker_may_have_some() {
    let (cluster, queue) = start().await;
    for job in 0..5 {
        queue.push(job).await.unwrap();
    }
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let _running = next(&mut worker).await;

    let old_leader = leader(&cluster, &queue).await;
    cluster.isolate(WORKER);
    cluster.isolate(old_leader);

    let error = queue.jobs(crate::JobState::Waiting, None, 10).await.unwrap_err();
    assert!(error.to_string().contains("which jobs of \"q\" are waiting"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn jobs_go_on_soon_and_in_order_after_their_leader_falls_silent() {
    // The worker must not wait until its connection to the old leader counts as dead.
    let cluster = Cluster::start(5)
        .founders(3)
        .config(|config| config.times.silence = SECOND * 20)
        .await;
    let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
    queue.push_all(0..200).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;

    for expected in 0..200 {
        let began = Instant::now();
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        assert!(began.elapsed() < SECOND * 6, "{:?} of virtual time", began.elapsed());

        if expected == 20 {
            cluster.isolate(leader(&cluster, &queue).await);
        }
        sleep(SECOND / 50).await;
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_that_no_worker_has_had_keep_their_place_when_all_founders_restart() {
    let (cluster, queue) = start().await;
    queue.push_all(0..30).await.unwrap();
    // The next leader waits for this node, which might have had a worker.
    cluster.isolate(WORKER);
    for at in FOUNDERS {
        cluster.kill(at).await;
    }
    for at in FOUNDERS {
        cluster.restart(at).await;
    }
    let are_back = async || queue.counts().await.unwrap().waiting == 30;
    Wait::at_most(LONG)
        .every(SECOND / 2)
        .until_async("the search is over", are_back)
        .await;

    let mut worker = worker(&cluster.node(CLIENT), 1).await;
    for expected in 0..30 {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
}
