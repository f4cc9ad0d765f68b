//! Who is blamed for failing jobs, and for which reasons.

use std::time::Duration;

use dchan::{
    ReplicatedQueue,
    overview::{Act, Action, Snapshot},
    testing::Cluster,
};

use super::{channel, trouble, until, until_gone};

async fn queue_with(attempts: u32) -> (Cluster, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(3).founders(1).await;
    let pause = Duration::from_millis(200);
    let queue = cluster
        .node(0)
        .jobs::<u32>("q")
        .attempts(attempts)
        .retry_after(pause..=pause * 50);
    let queue = queue.await.unwrap();
    (cluster, queue)
}

/// Starts a worker that fails the jobs for which `reason` returns one.
async fn work(cluster: &Cluster, at: usize, reason: fn(u32) -> Option<String>) {
    let mut worker = cluster.node(at).worker::<u32>("q").await.unwrap();
    cluster.spawn(at, async move {
        while let Ok(Some(job)) = worker.recv().await {
            match reason(*job) {
                Some(reason) => job.fail(reason),
                None => _ = job.done(),
            }
        }
    });
}

async fn push(queue: &ReplicatedQueue<u32>, jobs: std::ops::Range<u32>) {
    for job in jobs {
        queue.push(job).await.unwrap();
    }
}

#[tokio::test]
async fn each_count_belongs_to_its_reason() {
    const REASONS: [&str; 6] = ["no ink", "no paper", "no power", "no toner", "no tray", "too hot"];
    let (cluster, queue) = queue_with(1).await;
    work(&cluster, 1, |job| Some(REASONS[job as usize].into())).await;
    push(&queue, 0..6).await;
    let has_failed = |seen: &Snapshot| channel(seen, "q").filter(|row| row.failed == 6);
    until(&mut cluster.node(2).overview(), has_failed).await;
    assert_eq!(
        trouble(&mut cluster.node(2).overview(), "all-fail").await.why,
        "6 failures in a row: 1 with “no ink”, 1 with “no paper”, 1 with “no power”, and 3 more. 6 jobs have failed."
    );
}

#[tokio::test]
async fn reasons_with_different_numbers_are_one_group_that_can_be_discarded() {
    let (cluster, queue) = queue_with(1).await;
    let reason = |job| {
        Some(if job == 0 {
            "no ink".into()
        } else {
            format!("{job}.png is empty")
        })
    };
    work(&cluster, 1, reason).await;
    push(&queue, 0..4).await;
    let has_failed = |seen: &Snapshot| channel(seen, "q").filter(|row| row.failed == 4);
    let row = until(&mut cluster.node(2).overview(), has_failed).await;
    let mut overview = cluster.node(2).overview();
    let failed = trouble(&mut overview, "failed").await;
    assert_eq!(failed.why, "3 with “<*> is empty”, 1 with “no ink”");
    let group = &row.reasons[0];
    let discard = Action::reason(Act::Discard, "q", &group.reason, &group.jobs[0].id);
    assert_eq!(overview.act(&discard).await.unwrap(), "3 jobs discarded.");
}

#[tokio::test]
async fn jobs_that_fail_everywhere_blame_no_worker() {
    // Four jobs are too few to say anything about a worker. Eight are not, but both workers fail them.
    for bad in [4, 8] {
        let (cluster, queue) = queue_with(15).await;
        for at in [1, 2] {
            work(&cluster, at, |job| (job >= 100).then(|| "not a picture".into())).await;
        }
        push(&queue, 0..20).await;
        push(&queue, 100..100 + bad).await;
        let have_all_failed = |seen: &Snapshot| {
            let workers = channel(seen, "q")?.workers;
            workers.iter().all(|worker| worker.fails_in_row >= 8).then_some(())
        };
        until(&mut cluster.node(0).overview(), have_all_failed).await;
        let troubles = cluster.node(0).overview().next().await.troubles;
        let [only] = &troubles[..] else {
            panic!("{troubles:?}")
        };
        assert_eq!((&*only.what, only.level), ("some jobs of q keep failing", 1));
    }
}

#[tokio::test]
async fn a_worker_is_blamed_for_jobs_that_others_complete() {
    let (cluster, queue) = queue_with(15).await;
    work(&cluster, 1, |job| Some(format!("out of memory at job {job}"))).await;
    work(&cluster, 2, |_| None).await;

    // Jobs must keep coming. On a slow machine, retries trip the circuit breaker before enough different jobs have failed.
    // They come several at a time, because single jobs may all go to the same idle worker.
    let pushing = async {
        for first in (0..u32::MAX).step_by(10) {
            queue.push_all(first..first + 10).await.unwrap();
        }
    };

    let mut overview = cluster.node(0).overview();
    let blamed = tokio::select! {
        blamed = trouble(&mut overview, "worker-fails") => blamed,
        () = pushing => unreachable!("the wait has a deadline"),
    };
    assert_eq!(blamed.what, "node-1:7001 fails every job of q");
    assert!(blamed.why.ends_with(": “out of memory at job <*>”."), "{blamed:?}");
}

#[tokio::test]
async fn a_queue_counts_its_retries_behind_a_page_of_other_delayed_jobs() {
    let hour = Duration::from_secs(3600);
    let (cluster, queue) = queue_with(15).await;
    let later = (0..600).map(|job| queue.push(job).after(hour).into_future());
    futures::future::try_join_all(later).await.unwrap();
    push(&queue, 0..10).await;

    let mut worker = cluster.node(1).worker::<u32>("q").await.unwrap();
    for _ in 0..10 {
        worker.recv().await.unwrap().unwrap().retry_in(hour);
    }
    let all_wait = |seen: &Snapshot| channel(seen, "q").filter(|row| row.later == Some(610));
    until(&mut cluster.node(2).overview(), all_wait).await;

    let later = trouble(&mut cluster.node(2).overview(), "later").await;
    assert_eq!(later.what, "10 jobs of q are waiting for a retry");
}

#[tokio::test(start_paused = true)]
async fn a_job_that_no_worker_could_decode_is_no_problem_once_it_is_gone() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    cluster.spawn(0, node.worker("q").run(async |_: dchan::Job<u32>| anyhow::Ok(())));

    let texts = node.jobs::<String>("q").await.unwrap();
    texts.push("seven".into()).unique("k").await.unwrap();
    trouble(&mut node.overview(), "unreadable").await;

    let numbers = node.jobs::<u32>("q").await.unwrap();
    numbers.push(7).unique("k").replace().await.unwrap();
    until_gone(&node, "unreadable").await;
}

fn times_quoted(seen: &Snapshot, reason: &str) -> usize {
    seen.troubles.iter().filter(|trouble| trouble.why.contains(reason)).count()
}

#[tokio::test(start_paused = true)]
async fn a_new_failure_hides_no_earlier_reason() {
    let hour = Duration::from_secs(3600);
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("q").retry_after(hour..=hour).await.unwrap();
    queue.push_all(0..100).await.unwrap();
    let mut worker = cluster.node(1).worker::<u32>("q").at_once(1).await.unwrap();
    let mut next = async || worker.recv().await.unwrap().unwrap();

    next().await.refuse("no such user");
    for _ in 0..10 {
        next().await.fail("no route");
    }
    next().await.done();
    for _ in 0..6 {
        next().await.fail("disk full");
    }

    // The streak is a warning while the worker has completed a job lately, and critical after that.
    for streak in ["jobs-fail", "all-fail"] {
        until(&mut node.overview(), |seen| {
            let has_streak = seen.troubles.iter().any(|trouble| trouble.kind == streak);
            let reasons = ["no such user", "no route", "disk full"];
            (has_streak && reasons.iter().all(|reason| times_quoted(seen, reason) == 1))
                .then_some(())
        })
        .await;

        tokio::time::sleep(Duration::from_secs(90)).await;
        next().await.fail("disk full");
    }
}
