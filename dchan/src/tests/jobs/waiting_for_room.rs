//! Pushes and publishes that wait for room.

use std::collections::BTreeSet;

use dchan_core::JobId;
use tokio::time::{Instant, sleep};

use super::{overload::shown, *};
use crate::{PushError, PushOutcome, QueueChange};

async fn start_bounded(bound: u64) -> (Cluster, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(5).founders(3).await;
    let queue = cluster.node(CLIENT).jobs("q").at_most(bound).await.unwrap();
    (cluster, queue)
}

/// Completes so many jobs, each after a pause, and returns them.
async fn take(worker: &mut Worker<u32>, count: usize, pause: Duration) -> Vec<u32> {
    let mut jobs = Vec::new();
    while jobs.len() < count {
        let job = next(worker).await;
        jobs.push(*job);
        sleep(pause).await;
        job.done();
    }
    jobs
}

#[tokio::test(start_paused = true)]
async fn a_list_is_added_once_and_in_order_through_failovers() {
    const JOBS: u32 = 300;
    let (cluster, queue) = start_bounded(40).await;
    cluster.node(CLIENT).jobs::<u32>("q").at_once_per_group(1).await.unwrap();
    crate::internal::queue_client(&cluster.node(CLIENT)).shorten_bundles(16);
    let pushing = tokio::spawn(queue.push_all(0..JOBS).group("g").wait_for_room().into_future());

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let mut jobs = Vec::new();
    for _ in 0..3 {
        jobs.extend(take(&mut worker, JOBS as usize / 3, Duration::ZERO).await);
        let leading = leader(&cluster, &queue).await;
        cluster.kill(leading).await;
        cluster.restart(leading).await;
    }

    assert_eq!(jobs, Vec::from_iter(0..JOBS));
    assert_eq!(pushing.await.unwrap().unwrap().len(), JOBS as usize);
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn producers_take_turns_and_use_room_at_once() {
    const PRODUCERS: u32 = 64;
    let (cluster, queue) = start_bounded(4).await;
    for producer in 0..PRODUCERS {
        let node = cluster.node(producer as usize % 4);
        let queue = node.jobs::<u32>("q").await.unwrap();
        tokio::spawn(async move {
            if producer % 8 < 2 {
                queue.push_all([producer; 500]).wait_for_room().await.unwrap();
            }
            while queue.push(producer).wait_for_room().await.is_ok() {}
        });
    }
    sleep(SECOND).await;

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    take(&mut worker, 4, Duration::ZERO).await;
    for _ in 0..3 {
        let round = take(&mut worker, 80, Duration::from_millis(5)).await;
        assert_eq!(BTreeSet::from_iter(round).len(), PRODUCERS as usize);
    }

    let running = next(&mut worker).await;
    sleep(SECOND).await;
    running.done();
    sleep(Duration::from_millis(100)).await;
    let counts = queue.counts().await.unwrap();
    assert_eq!(counts.waiting + counts.running, 4);
}

#[tokio::test(start_paused = true)]
async fn a_new_producer_does_not_take_the_room_of_one_that_waits() {
    let (cluster, queue) = start_bounded(1).await;
    let first = queue.push(0).await.unwrap().id();
    tokio::spawn(queue.push(1).wait_for_room().into_future());
    let leading = cluster.node(leader(&cluster, &queue).await);
    let at_leader = leading.jobs::<u32>("q").await.unwrap();
    sleep(SECOND).await;

    // The room is made in the entry of the new push.
    tokio::spawn(async move {
        tokio::join!(at_leader.cancel(first), at_leader.push(2).wait_for_room())
    });
    sleep(SECOND).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    assert_eq!(take(&mut worker, 2, Duration::ZERO).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_push_that_waits_holds_up_no_other_and_writes_nothing() {
    let (cluster, queue) = start_bounded(1).await;
    let node = cluster.node(CLIENT);
    let other = node.jobs::<u32>("other").await.unwrap();
    queue.push(0).id(JobId(7)).await.unwrap();
    let leading = cluster.node(leader(&cluster, &queue).await);
    sleep(SECOND).await;

    // Only the first bundle is tried. Any later one could overtake it.
    crate::internal::queue_client(&node).shorten_bundles(10);
    let before = count_writes(&leading);
    let waiting = tokio::spawn(queue.push_all(1..500).wait_for_room().into_future());
    sleep(LONG).await;
    assert_eq!(count_writes(&leading), before + 1);

    let began = Instant::now();
    other.push(1).wait_for_room().await.unwrap();
    assert!(matches!(
        queue.push(0).id(JobId(7)).wait_for_room().await,
        Ok(PushOutcome::Known { .. })
    ));
    assert!(matches!(queue.push(9).await, Err(PushError::Full { .. })));
    assert!(began.elapsed() < Duration::from_millis(100));

    assert!(!waiting.is_finished());
    let metrics = leading.metrics().replica.unwrap().leader.unwrap();
    assert_eq!(metrics.queue_activity[queue.name()].pushes_failed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_its_future_and_with_its_node() {
    let (cluster, queue) = start_bounded(1).await;
    queue.push(0).await.unwrap();
    assert!(timeout(SECOND, queue.push(1).wait_for_room()).await.is_err());
    assert!(timeout(SECOND, queue.push_all(2..9).wait_for_room()).await.is_err());

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.done();
    assert_idle(&mut worker).await;

    let list = tokio::spawn(queue.push_all(10..20).wait_for_room().into_future());
    sleep(SECOND).await;
    cluster.node(CLIENT).shutdown().await.unwrap();
    let error = timeout(SECOND, list).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.added.len(), 1);
    assert!(matches!(error.errors[..], [PushError::NoQuorum { job: 11, .. }]), "{error}");
    assert_eq!(error.unsent, Vec::from_iter(12..20));
}

#[tokio::test(start_paused = true)]
async fn large_jobs_wait_in_their_places() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<String>("q").at_most(2).await.unwrap();
    let sizes = [1, 2, 3, 600_000, 4, 600_001, 600_002, 5];
    let list = queue.push_all(sizes.map(|size| "x".repeat(size)));
    let pushing = tokio::spawn(async move {
        list.wait_for_room().await.unwrap();
        queue.push("x".repeat(700_000)).wait_for_room().await.unwrap();
    });

    let mut worker = node.worker::<String>("q").await.unwrap();
    for size in sizes.into_iter().chain([700_000]) {
        let job = next(&mut worker).await;
        assert_eq!(job.len(), size);
        sleep(SECOND).await;
        job.done();
    }
    pushing.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_push_waits_for_the_memory_of_the_founders() {
    let (cluster, queue) = start().await;
    overload::limit_memory(&cluster, 1).await;
    overload::fill(&queue, 0).await;

    let waiting = tokio::spawn(queue.push_all(0..100).wait_for_room().into_future());
    sleep(LONG).await;
    assert!(!waiting.is_finished());

    queue.change(QueueChange::DiscardAll(None)).await.unwrap();
    timeout(SECOND, waiting).await.unwrap().unwrap().unwrap();
    assert_eq!(queue.counts().await.unwrap().waiting, 100);
}

#[tokio::test(start_paused = true)]
async fn an_event_waits_for_all_subscribers_that_may_not_miss_it() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    node.jobs::<u32>("lossy").subscribe("t").may_miss().at_most(1).await.unwrap();

    // Other producers keep both queues full, and the two have room at different times.
    let mut workers = Vec::new();
    for name in ["a", "b"] {
        let queue = node.jobs::<u32>(name).subscribe("t").at_most(2).await.unwrap();
        tokio::spawn(queue.push_all([0; 1000]).wait_for_room().into_future());
        workers.push(node.worker::<u32>(name).await.unwrap());
    }
    sleep(SECOND).await;

    let topic = node.topic::<u32>("t").await.unwrap();
    let publishing = tokio::spawn(async move {
        for event in 1..=3 {
            topic.publish(event).wait_for_room().await.unwrap();
        }
    });

    let mut events = Vec::new();
    for _ in 0..20 {
        for worker in &mut workers {
            events.extend(take(worker, 1, SECOND).await);
        }
    }
    events.retain(|job| *job != 0);
    events.sort_unstable();
    assert_eq!(events, [1, 1, 2, 2, 3, 3]);
    publishing.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn waiting_producers_are_a_problem_only_while_no_job_completes() {
    let (cluster, queue) = start_bounded(5).await;
    tokio::spawn(queue.push_all(0..10_000).wait_for_room().into_future());
    sleep(SECOND).await;
    let stalled = shown(&cluster, "queue-full").await;
    assert_eq!(stalled.what, "producers wait for room in q, where no job completes");

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    tokio::spawn(async move { take(&mut worker, 10_000, SECOND).await });
    sleep(LONG).await;
    assert_eq!(shown(&cluster, "producers-wait").await.level, 0);
    assert_eq!(cluster.node(CLIENT).overview().next().await.troubles.len(), 1);

    // A push that fails is a problem all the same.
    tokio::spawn(async move {
        loop {
            let _is_refused = queue.push(0).await;
            sleep(SECOND).await;
        }
    });
    shown(&cluster, "queue-full").await;
}
