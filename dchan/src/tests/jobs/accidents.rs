//! Programs that seed their random numbers, kill their workers, or push lists which do not fit.

use dchan_core::JobId;
use tokio::time::Instant;

use super::*;
use crate::{JobState, PushError, PushOutcome, internal::queue_client};

#[tokio::test(start_paused = true)]
#[expect(clippy::disallowed_methods, reason = "this is what the application does")]
async fn a_seeded_generator_repeats_no_id() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    node.jobs::<u32>("q").subscribe("t").await.unwrap();
    let topic = node.topic::<u32>("t").await.unwrap();

    for job in 0..3 {
        fastrand::seed(7);
        queue.push(job).await.unwrap();
        fastrand::seed(7);
        queue.push_all([job]).await.unwrap();
        fastrand::seed(7);
        topic.publish(job).await.unwrap();
    }
    assert_eq!(queue.counts().await.unwrap().waiting, 9);
}

#[tokio::test(start_paused = true)]
async fn jobs_go_first_after_one_loss_and_part_after_the_second() {
    lose_jobs_twice(Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn lost_jobs_also_part_if_their_worker_returns_after_all_waits() {
    lose_jobs_twice(SECOND * 70).await;
}

/// Kills a worker twice with the same jobs, and checks that its successor, after `downtime`, does not get them together.
async fn lose_jobs_twice(downtime: Duration) {
    let (cluster, queue) = start().await;
    queue.push_all(0..8).retry_after(HOUR..=HOUR).await.unwrap();
    queue.push_all(8..30).await.unwrap();

    for attempt in 1..=2 {
        let began = Instant::now();
        let mut doomed = worker(&cluster.node(WORKER), 8).await;
        let mut running = Vec::new();
        for expected in 0..8 {
            let job = next(&mut doomed).await;
            assert_eq!((*job, job.attempt()), (expected, attempt));
            running.push(job);
        }
        assert!(began.elapsed() < SECOND, "{:?} of virtual time", began.elapsed());

        cluster.restart(WORKER).await;
        let are_back = async || queue.counts().await.unwrap().running == 0;
        Wait::at_most(LONG)
            .every(SECOND / 2)
            .until_async("the loss is noticed", are_back)
            .await;
    }

    cluster.skip(downtime).await;
    let began = Instant::now();
    let mut worker = worker(&cluster.node(WORKER), 8).await;
    let mut waits = Vec::new();
    while waits.len() < 8 {
        let job = next(&mut worker).await;
        if job.attempt() == 3 {
            waits.push(began.elapsed());
        }
        job.done();
    }
    assert!(waits[7] - waits[0] > SECOND * 3 && waits[7] < SECOND * 61, "{waits:?}");
}

#[tokio::test(start_paused = true)]
async fn no_job_of_a_list_overtakes_a_refused_one() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let queue = node.jobs::<u32>("q").at_most(5).at_once_per_group(1).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue_client(&node).shorten_bundles(2);
    cluster.delay(SECOND / 1000..SECOND / 100);

    let pushing = async {
        while let Err(error) = queue.push_all(0..60).group("g").ids(JobId(1)).remember(HOUR).await {
            let refused = error.added.len() as u32;
            assert!(
                matches!(error.errors[..], [PushError::Full { job, .. }] if job == refused),
                "{error}"
            );
            assert_eq!(error.unsent, Vec::from_iter(refused + 1..60));
        }
    };
    let working = async {
        for expected in 0..60 {
            let job = next(&mut worker).await;
            assert_eq!(*job, expected);
            job.done();
        }
    };
    tokio::join!(pushing, working);
}

#[tokio::test(start_paused = true)]
async fn small_jobs_of_a_list_do_not_overtake_large_ones() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<String>("mixed").await.unwrap();
    let jobs = [1, 900_000, 1, 300_000, 1].map(|len| "x".repeat(len));
    let pushed = queue.push_all(jobs).await.unwrap();

    let waiting = queue.jobs(JobState::Waiting, None, 10).await.unwrap();
    assert_eq!(Vec::from_iter(waiting.iter().map(|job| job.id)), pushed);
}

#[tokio::test(start_paused = true)]
async fn what_a_bound_refuses_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(4).founders(3).data_dir(dir.path()).await;
    let node = cluster.node(CLIENT);
    let full = node.jobs::<String>("full").at_most(1).subscribe("t").await.unwrap();
    node.jobs::<String>("other").subscribe("t").await.unwrap();
    let topic = node.topic::<String>("t").await.unwrap();
    let id = full.push("<stored>".into()).await.unwrap().id();

    for count in [1, 100_000] {
        let pushed = full.push("<refused>".repeat(count)).await;
        assert!(matches!(pushed, Err(PushError::Full { .. })));
    }
    assert!(matches!(topic.publish("<refused>".into()).await, Err(PushError::Full { .. })));
    assert!(matches!(full.push(String::new()).id(id).await, Ok(PushOutcome::Known { .. })));

    let mut logs = String::new();
    for at in FOUNDERS {
        for file in cluster.dir_of(at).unwrap().join("replicated/copy").read_dir().unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "log") {
                logs += &String::from_utf8_lossy(&std::fs::read(path).unwrap());
            }
        }
    }
    assert!(logs.contains("<stored>"));
    assert!(!logs.contains("<refused>"));
}

#[tokio::test(start_paused = true)]
async fn a_list_keeps_its_order_while_a_cancelled_job_has_its_first_id() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let ids = queue.push_all([0]).ids(JobId(1)).await.unwrap();
    let cancelled = next(&mut worker).await;
    queue.cancel(ids[0]).await.unwrap();

    let other = cluster.node(CLIENT).jobs::<u32>("other").await.unwrap();
    let (listed, unrelated) = tokio::join!(queue.push_all(0..3).ids(JobId(1)), other.push(7));
    unrelated.unwrap();
    let error = listed.unwrap_err();
    assert_eq!(error.unsent, [1, 2]);
    assert!(error.to_string().contains("a cancelled job is in the way"), "{error}");
    assert_eq!(queue.counts().await.unwrap().waiting, 0);

    // Now the later jobs are in bundles of their own.
    queue_client(&cluster.node(CLIENT)).shorten_bundles(1);
    let stop_slowly = async {
        tokio::time::sleep(SECOND).await;
        drop(cancelled);
    };
    let (pushed, ()) = tokio::join!(queue.push_all(0..3).ids(JobId(1)), stop_slowly);
    pushed.unwrap();
    for expected in 0..3 {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_of_large_jobs_stops_at_its_bound_each_time() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<String>("large").at_most(7).await.unwrap();
    for _ in 0..2 {
        let error = queue.push_all(vec!["x".repeat(270_000); 20]).ids(JobId(1)).await.unwrap_err();
        assert_eq!((error.added.len(), error.errors.len(), error.unsent.len()), (7, 1, 12));
        assert!(error.is_full(), "{error}");
    }
}
