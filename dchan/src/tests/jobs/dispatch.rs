//! Which job begins next: priorities, groups and limits.

use std::{collections::BTreeMap, sync::Arc};

use dchan_jobs::internal::Limits;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::*;
use crate::{OpenQueueError, Priority};

async fn finish(worker: &mut Worker<u32>, jobs: usize) -> Vec<u32> {
    let mut values = Vec::new();
    for _ in 0..jobs {
        let job = next(worker).await;
        values.push(*job);
        // Jobs that take less time than a commit can use up those that are lent ahead.
        sleep(SECOND / 500).await;
        job.done();
    }
    values
}

#[tokio::test(start_paused = true)]
async fn priorities_are_strict_and_kept_through_retries_and_failovers() {
    let (cluster, queue) = start().await;
    for (n, priority) in [(3, Priority::Low), (2, Priority::Normal), (1, Priority::High)] {
        queue.push_all([n; 3]).priority(priority).await.unwrap();
    }
    cluster.kill(leader(&cluster, &queue).await).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.retry_in(SECOND);
    assert_eq!(finish(&mut worker, 2).await, [1, 1]);
    let normal = next(&mut worker).await;
    sleep(3 * SECOND).await;
    assert_eq!(*normal, 2);
    normal.done();
    assert_eq!(finish(&mut worker, 6).await, [1, 2, 2, 3, 3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_low_job_does_not_slip_in_between_the_high_ones_of_a_limited_group() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs("q").at_once_per_group(1).await.unwrap();
    queue.push_all([2; 4]).priority(Priority::Low).await.unwrap();
    queue.push_all([1; 4]).priority(Priority::High).group("a").await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    assert_eq!(finish(&mut worker, 8).await, [1, 1, 1, 1, 2, 2, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_low_job_that_is_lent_ahead_yields_to_a_later_high_one_of_its_limited_group() {
    for limit in [1, 2] {
        let (cluster, _) = start().await;
        let opening = cluster.node(CLIENT).jobs("q");
        let queue = opening.at_once_per_group(limit).await.unwrap();
        for (n, priority) in [(2, Priority::Low), (1, Priority::High)] {
            for group in ["a", "b", "c"] {
                queue.push_all([n; 2]).priority(priority).group(group).await.unwrap();
            }
            sleep(SECOND).await;
        }
        let mut worker = worker(&cluster.node(WORKER), 1).await;
        assert_eq!(finish(&mut worker, 12).await, [[1; 6], [2; 6]].concat(), "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_high_priority_overtakes_a_backlog_that_is_being_worked_off() {
    let (cluster, queue) = start().await;
    queue.push_all(vec![0; 20_000]).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for _ in 0..5 {
        finish(&mut worker, 200).await;
        queue.push(1).priority(Priority::High).await.unwrap();
        assert!(finish(&mut worker, 2).await.contains(&1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_group_holds_up_no_other_for_more_than_one_round() {
    let (cluster, queue) = start().await;
    queue.push_all(vec![0; 20_000]).group("large").await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    finish(&mut worker, 100).await;
    let pushes = (1..1000).map(|n| queue.push(n).group(format!("tenant {n}")).into_future());
    futures::future::try_join_all(pushes).await.unwrap();
    // One more job was on its way to the worker before the pushes.
    let round = finish(&mut worker, 1001).await;
    assert_eq!(round.iter().filter(|n| **n > 0).count(), 999);
}

#[tokio::test(start_paused = true)]
async fn at_once_holds_for_all_workers_together_and_across_a_failover() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs("q").at_once(2).await.unwrap();
    queue.push_all(0..5).await.unwrap();
    let mut first = worker(&cluster.node(WORKER), 3).await;
    let running = [next(&mut first).await, next(&mut first).await];
    let mut second = worker(&cluster.node(CLIENT), 3).await;
    cluster.kill(leader(&cluster, &queue).await).await;
    assert_idle(&mut first).await;
    assert_idle(&mut second).await;
    let snapshot = cluster.node(CLIENT).overview().next().await;
    let shown = &snapshot.channels.iter().find(|it| it.name == "q").unwrap().dispatch;
    assert_eq!((&*shown.limits, shown.held_back, shown.running.len()), ("2 at once", 3, 2));
    first.close();
    let [done, _running] = running;
    done.done();
    let _third = next(&mut second).await;
    assert_idle(&mut second).await;
    cluster.node(CLIENT).jobs::<u32>("q").clear_limits().await.unwrap();
    finish(&mut second, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_nothing_is_refused() {
    let (cluster, _) = start().await;
    let open = || cluster.node(CLIENT).jobs::<u32>("q");
    for opening in [open().at_once(0), open().at_once_per_group(0), open().rate(1, Duration::ZERO)]
    {
        assert!(matches!(opening.await, Err(OpenQueueError::Limit(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn one_at_once_per_group_keeps_the_order_through_failures_and_kills() {
    const GROUPS: u32 = 4;
    let cluster = Cluster::start(6).founders(3).await;
    let opening = cluster.node(CLIENT).jobs("q").at_once_per_group(1);
    let queue = opening.retry_after(SECOND / 10..=SECOND).await.unwrap();
    for n in 0..200 {
        queue.push(n).group((n % GROUPS).to_string()).await.unwrap();
    }
    let begun = Arc::new(Mutex::new(Vec::new()));
    // A handler holds the lock of its group until it ends, or until its process is killed.
    let locks = Arc::new([(); GROUPS as usize].map(tokio::sync::Mutex::new));
    let start_worker = |at: usize| {
        let (begun, locks) = (begun.clone(), locks.clone());
        let handler = async move |job: Job<u32>| {
            let lock = locks[(*job % GROUPS) as usize].try_lock();
            begun.lock().push((*job, lock.is_ok()));
            sleep(SECOND / 2).await;
            if job.is_multiple_of(7) && job.attempt() == 1 {
                Err("not yet")
            } else {
                Ok(())
            }
        };
        cluster.spawn(at, cluster.node(at).worker("q").at_once(3).run(handler));
    };
    [WORKER, 5].into_iter().for_each(start_worker);
    for round in 0..6 {
        sleep(3 * SECOND).await;
        let victim = if round % 2 == 0 {
            WORKER
        } else {
            leader(&cluster, &queue).await
        };
        cluster.kill(victim).await;
        cluster.restart(victim).await;
        (victim == WORKER).then(|| start_worker(victim));
    }
    let is_empty = async || queue.counts().await.unwrap() == Default::default();
    Wait::at_most(5 * LONG).until_async("all jobs are done", is_empty).await;
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (job, was_alone) in begun.lock().iter().copied() {
        assert!(was_alone, "job {job} has overlapped with another one of its group");
        groups.entry(job % GROUPS).or_default().push(job);
    }
    for (group, mut jobs) in groups {
        jobs.dedup();
        assert_eq!(jobs, Vec::from_iter((group..200).step_by(GROUPS as usize)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_between_two_attempts_holds_up_only_its_own_group() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs("q").at_once_per_group(1).await.unwrap();
    queue.push_all([1, 2]).group("a").await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 4).await;
    next(&mut worker).await.retry_in(10 * LONG);
    queue.push_all([3, 4]).group("b").await.unwrap();
    assert_eq!(finish(&mut worker, 2).await, [3, 4]);
    assert_idle(&mut worker).await;
    cluster.skip(10 * LONG).await;
    next(&mut worker).await.refuse("never");
    assert_eq!(finish(&mut worker, 1).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_rate_holds_for_twenty_workers_while_leaders_are_killed() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs("q").rate(10, SECOND).await.unwrap();
    let begun = Arc::new(Mutex::new(Vec::new()));
    for at in [CLIENT, WORKER].repeat(10) {
        let begun = begun.clone();
        let handler = async move |_: Job<u32>| {
            begun.lock().push(Instant::now());
            Ok::<(), &str>(())
        };
        cluster.spawn(at, cluster.node(at).worker("q").at_once(4).run(handler));
    }
    queue.push_all(0..1000).await.unwrap();
    sleep(20 * SECOND).await;
    let calm = begun.lock().len();
    assert!(calm >= 180, "{calm} jobs in 20 s");
    for _ in 0..6 {
        let leader = leader(&cluster, &queue).await;
        cluster.kill(leader).await;
        cluster.restart(leader).await;
        sleep(5 * SECOND).await;
    }
    let begun = begun.lock();
    assert!(begun.len() > calm + 150, "{} jobs", begun.len());
    let shortest = begun.windows(11).map(|all| all[10] - all[0]).min().unwrap();
    assert!(shortest >= SECOND, "11 jobs have begun in {shortest:?}");
}

#[tokio::test(start_paused = true)]
async fn jobs_that_a_pause_or_new_limits_take_back_stay_waiting() {
    for is_pause in [true, false] {
        let (cluster, queue) = start().await;
        let first = queue.push(0).await.unwrap().id();
        queue.push_all([1, 2]).await.unwrap();
        let node = cluster.node(CLIENT);
        let client = node.replicated().client();
        match is_pause {
            true => queue.pause().await.unwrap(),
            false => client.limit(queue.name(), at_once(5), false, None).await.unwrap(),
        }
        let counts = queue.counts().await.unwrap();
        assert_eq!((counts.running, counts.waiting), (0, 3));
        assert_eq!(queue.discard(first).await, Ok(true));
        queue.resume().await.unwrap();
        assert_eq!(finish(&mut worker(&cluster.node(WORKER), 1).await, 2).await, [1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn low_jobs_do_not_overtake_the_high_ones_that_new_limits_take_back() {
    let (cluster, queue) = start().await;
    cluster
        .node(CLIENT)
        .replicated()
        .client()
        .limit(queue.name(), at_once(1), false, None)
        .await
        .unwrap();
    queue.push_all([1; 4]).priority(Priority::High).await.unwrap();
    queue.push_all([3; 40]).priority(Priority::Low).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 4).await;
    let _running = next(&mut worker).await;
    sleep(SECOND).await;
    cluster
        .node(CLIENT)
        .replicated()
        .client()
        .limit(queue.name(), at_once(2), false, None)
        .await
        .unwrap();
    assert_eq!(finish(&mut worker, 4).await, [1, 1, 1, 3]);
}

fn at_once(jobs: u32) -> Limits {
    Limits { at_once: Some(jobs), ..Limits::default() }
}

#[tokio::test(start_paused = true)]
async fn the_worker_with_the_smallest_share_of_busy_slots_gets_the_next_job() {
    let (cluster, queue) = start().await;
    let mut workers = Vec::new();
    for (at, slots) in [(leader(&cluster, &queue).await, 8), (CLIENT, 8), (WORKER, 16)] {
        workers.push(worker(&cluster.node(at), slots).await);
    }
    cluster.delay(SECOND / 100..SECOND / 50);
    assert_eq!(burst(&queue, &mut workers, 8).await, [2, 2, 4], "the first burst");
    assert_eq!(burst(&queue, &mut workers, 32).await, [8, 8, 16]);
    assert_eq!(burst(&queue, &mut workers, 8).await, [2, 2, 4], "after all were full");
    workers.push(worker(&cluster.node(WORKER), 8).await);
    assert_eq!(burst(&queue, &mut workers, 10).await, [2, 2, 4, 2], "with a new worker");
}

/// Pushes jobs at once to idle workers, and returns how many each has got. They are done only after that.
async fn burst(
    queue: &crate::ReplicatedQueue<u32>,
    workers: &mut [dchan_core::Worker<u32>],
    jobs: u32,
) -> Vec<usize> {
    sleep(SECOND).await;
    queue.push_all(0..jobs).await.unwrap();
    let mut running = Vec::new();
    let mut counts = Vec::new();
    for worker in workers {
        let before = running.len();
        while let Ok(job) = timeout(SECOND, worker.recv()).await {
            running.push(job.unwrap().unwrap());
        }
        counts.push(running.len() - before);
    }
    for job in running {
        job.done();
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn no_held_job_overtakes_the_last_high_ones_while_they_are_being_lent() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push_all(0..3).await.unwrap();
    let running = next(&mut worker).await;
    queue.push_all(10..30).priority(Priority::High).await.unwrap();

    running.done();
    for expected in (10..30).chain([1, 2]) {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
}
