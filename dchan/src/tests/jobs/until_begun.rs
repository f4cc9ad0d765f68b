//! Unique keys that hold only until their job begins.

use futures::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::{PushError, PushOutcome, ReplicatedPush};

fn refresh(queue: &ReplicatedQueue<u32>, job: u32) -> ReplicatedPush<u32> {
    queue.push(job).unique("page").until_begun()
}

async fn is_added(push: ReplicatedPush<u32>) -> bool {
    matches!(push.await.unwrap(), PushOutcome::Added(_))
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_not_begun_keeps_its_place() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).await.unwrap();
    let running = next(&mut worker).await;

    // The job is lent ahead, and then given back by a pause.
    assert!(is_added(refresh(&queue, 1)).await);
    queue.push(2).await.unwrap();
    assert!(!is_added(refresh(&queue, 3)).await);
    queue.pause().await.unwrap();
    sleep(SECOND).await;
    assert!(!is_added(refresh(&queue, 4)).await);
    queue.resume().await.unwrap();

    running.done();
    for expected in [1, 2] {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }

    assert!(is_added(refresh(&queue, 5).after(HOUR)).await);
    assert!(!is_added(refresh(&queue, 6)).await);
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_push_during_a_run_gets_one_further_run() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    refresh(&queue, 0).await.unwrap();
    let running = next(&mut worker).await;

    // These share one entry.
    let outcomes = join_all((1..50).map(|job| refresh(&queue, job).into_future())).await;
    let Ok(PushOutcome::Added(first)) = outcomes[0] else {
        panic!("{:?}", outcomes[0]);
    };
    for outcome in &outcomes[1..] {
        assert!(
            matches!(outcome, Ok(PushOutcome::Known { id, .. }) if *id == first),
            "{outcome:?}"
        );
    }

    running.done();
    let again = next(&mut worker).await;
    assert_eq!(*again, 1);
    again.done();
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_begun_or_can_expire_is_replaced() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;

    refresh(&queue, 0).await.unwrap();
    let endings: [fn(Job<u32>); 4] = [
        |job| job.retry_in(HOUR),
        |job| job.snooze(HOUR),
        |job| job.refuse("bad"),
        |job| job.hand_back(),
    ];
    for (number, end) in (1..).zip(endings) {
        let job = next(&mut worker).await;
        assert_eq!(*job, number - 1);
        queue.pause().await.unwrap();
        end(job);
        sleep(SECOND).await;

        assert!(is_added(refresh(&queue, number)).await, "after ending {number}");
        queue.resume().await.unwrap();
    }
    next(&mut worker).await.done();
    sleep(SECOND).await;

    // The job that can expire is added in an earlier entry, and then in the same one.
    for is_awaited in [true, false] {
        let expiring = queue.push(8).unique("page").after(HOUR).expires_after(2 * HOUR);
        if is_awaited {
            expiring.await.unwrap();
            assert!(is_added(refresh(&queue, 9)).await);
        } else {
            assert_eq!(
                tokio::join!(is_added(expiring), is_added(refresh(&queue, 9))),
                (true, true)
            );
        }

        let job = next(&mut worker).await;
        assert_eq!(*job, 9);
        job.done();
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_that_is_retried_in_the_same_entry_makes_no_push_known() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let failed = refresh(&queue, 0).await.unwrap().id();
    next(&mut worker).await.refuse("no");
    reaches(&queue, failed, JobStatus::Failed).await;

    let (retried, added) = tokio::join!(biased; queue.retry(failed), is_added(refresh(&queue, 1)));
    assert_eq!((retried, added), (Ok(true), true));
    assert_eq!(*next(&mut worker).await, 1);
}

#[tokio::test(start_paused = true)]
async fn no_push_is_known_by_a_running_job_when_the_one_before_it_is_refused() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").at_most(2).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    refresh(&queue, 0).await.unwrap();
    let _running = next(&mut worker).await;

    let pushes = [queue.push(1), refresh(&queue, 2), refresh(&queue, 3)];
    let outcomes = join_all(pushes.map(IntoFuture::into_future)).await;
    for outcome in &outcomes[1..] {
        assert!(matches!(outcome, Err(PushError::Full { .. })), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_outlasts_its_leader_makes_no_push_known() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    refresh(&queue, 0).await.unwrap();
    let running = next(&mut worker).await;

    cluster.kill(leader(&cluster, &queue).await).await;
    assert!(is_added(refresh(&queue, 1)).await);
    running.done();
    assert_eq!(*next(&mut worker).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_busy_key_is_not_starved() {
    let (cluster, queue) = start().await;
    queue.push_all([0; 20]).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;

    // The backlog stays at 20 jobs, and the page changes during each of them.
    let mut runs = 0;
    for _ in 0..110 {
        let job = next(&mut worker).await;
        refresh(&queue, 1).await.unwrap();
        match *job {
            0 => drop(queue.push(0).await.unwrap()),
            _ => runs += 1,
        }
        job.done();
    }
    assert_eq!(runs, 5);
}

#[tokio::test(start_paused = true)]
async fn it_needs_a_key_and_excludes_replace_and_needs_only_a_majority() {
    let (cluster, queue) = start().await;
    for push in [queue.push(0).until_begun(), refresh(&queue, 0).replace()] {
        assert!(matches!(push.await, Err(PushError::Refused { .. })));
    }

    let follower = (leader(&cluster, &queue).await + 1) % 3;
    cluster.kill(follower).await;
    assert!(is_added(refresh(&queue, 1)).await);
}
