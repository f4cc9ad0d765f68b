//! How many round trips the queue takes, on a network where nothing else takes time.

use dchan_jobs::internal::{Extent, JobTexts};
use tokio::time::{Instant, sleep};

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

fn slow_down(cluster: &Cluster) {
    cluster.delay(ROUND_TRIP / 2 - Duration::from_micros(1)..ROUND_TRIP / 2);
}

/// Completes the jobs from 0 on in their order, and returns the round trips from the first to the last.
async fn round_trips_for(cluster: &Cluster, jobs: u32) -> f64 {
    slow_down(cluster);
    let mut worker = worker(&cluster.node(WORKER), 100).await;
    next(&mut worker).await.done();
    let began = Instant::now();
    for expected in 1..jobs {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
    began.elapsed().div_duration_f64(ROUND_TRIP)
}

#[tokio::test(start_paused = true)]
async fn last_attempts_share_their_commits() {
    let (cluster, queue) = start().await;
    queue.push_all(0..1000).attempts(1).await.unwrap();
    let round_trips = round_trips_for(&cluster, 1000).await;
    assert!(round_trips < 60.0, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_fails_no_more_last_attempts_than_workers_have_slots() {
    for wait in 0..8 {
        let (cluster, queue) = start().await;
        queue.push_all(0..300).attempts(1).await.unwrap();
        let leader = leader(&cluster, &queue).await;
        slow_down(&cluster);
        let worker = cluster.node(WORKER).worker::<u32>("q").at_once(5);
        // The slots become free at different times, also during commits.
        let run = worker.run(async |job| {
            sleep(ROUND_TRIP / 2 * (*job % 3)).await;
            Ok::<_, String>(())
        });
        cluster.spawn(WORKER, run);
        sleep(SECOND + ROUND_TRIP / 2 * wait).await;
        cluster.kill(leader).await;
        let failed = cluster.drain().await.unwrap().len();
        assert!(failed <= 5, "{failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_for_idle_slots_begins_within_three_commits() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1000).await;
    queue.push(0).await.unwrap();
    next(&mut worker).await.done();
    slow_down(&cluster);
    sleep(5 * SECOND).await;

    let began = Instant::now();
    queue.push_all(0..500).await.unwrap();
    let mut running = Vec::new();
    for _ in 0..500 {
        running.push(next(&mut worker).await);
    }

    // One round trip is the way to the leader, and from there to the worker.
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 4.2, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn a_busy_producer_gets_into_each_entry() {
    let (cluster, queue) = start().await;
    let leader = leader(&cluster, &queue).await;
    slow_down(&cluster);

    // These have a request waiting at the end of each commit.
    for at in (0..5).filter(|at| *at != leader) {
        let queue = cluster.node(at).jobs::<u32>("q").await.unwrap();
        cluster.spawn(at, async move {
            sleep(ROUND_TRIP * at as u32).await;
            while queue.push(0).await.is_ok() {
                sleep(ROUND_TRIP / 4 * at as u32).await;
            }
        });
    }

    // These disks take no time, so only the leader's own node is near enough to be awaited.
    let near = cluster.node(leader).jobs::<u32>("q").await.unwrap();
    sleep(5 * SECOND).await;
    let began = Instant::now();
    for job in 0..100 {
        near.push(job).await.unwrap();
    }

    let commits_per_push = began.elapsed().div_duration_f64(ROUND_TRIP * 100);
    assert!(commits_per_push < 1.2, "{commits_per_push}");
}

#[tokio::test(start_paused = true)]
async fn a_job_of_an_ordered_group_takes_one_commit() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").at_once_per_group(1).await.unwrap();
    queue.push_all(0..100).group("g").await.unwrap();
    let round_trips = round_trips_for(&cluster, 100).await;
    assert!(round_trips < 250.0, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn the_leader_tells_of_an_end_at_once() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let job = next(&mut worker).await;
    let (end, done_at) = tokio::join!(queue.outcome(id), async {
        sleep(3 * SECOND).await;
        job.done();
        Instant::now()
    });
    assert_eq!(end, Ok(crate::JobEnd::Done));
    assert!(done_at.elapsed() < Duration::from_millis(5), "{:?}", done_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_bulk_push_has_several_bundles_in_flight() {
    let (cluster, queue) = start().await;
    slow_down(&cluster);

    let began = Instant::now();
    queue.push_all(0..8 * 1024).await.unwrap();

    // One at a time, each of the eight bundles would take a round trip to the leader and one to its followers.
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 12.0, "{round_trips}");
}

#[tokio::test(start_paused = true)]
async fn the_contents_of_listed_jobs_share_their_requests() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    let queue = node.jobs::<String>("texts").await.unwrap();

    // One job has parts, and eight others are too much for one answer.
    let mut texts: Vec<_> = (0..1200).map(|number| format!("{number}.")).collect();
    texts[3] += &"x".repeat(300_000);
    for text in &mut texts[10..18] {
        *text += &"x".repeat(100_000);
    }
    let ids = queue.push_all(texts.clone()).await.unwrap();

    let client = node.replicated().client();
    let state = crate::JobState::Waiting;
    let views = client.views_of(queue.name(), None, state, None, usize::MAX).await.unwrap();
    let gone = [0, 4, 500, 1199];
    for at in gone {
        queue.cancel(ids[at]).await.unwrap();
    }
    slow_down(&cluster);

    for extent in [Extent::Whole, Extent::Excerpt] {
        let began = Instant::now();
        let mut read = JobTexts::new(client, queue.name(), &views, extent);
        for (at, text) in texts.iter().enumerate() {
            let expected = match extent {
                _ if gone.contains(&at) => None,
                Extent::Excerpt if text.len() > 80 => Some(format!("{}…", &text[..80])),
                _ => Some(text.clone()),
            };
            assert!(read.read_next().await.unwrap() == expected, "job {at}");
        }

        // Each request takes a round trip to the leader, and one to its followers.
        let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
        assert!(round_trips < 30.0, "{round_trips}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_founder_does_not_wait_for_a_commit_when_it_stops() {
    let (cluster, queue) = start().await;
    queue.push(0).await.unwrap();
    let last = leader(&cluster, &queue).await;
    let node = cluster.node(last);
    let knows_voters = async || {
        let replicas = node.replicated().client().replicas().await.unwrap().all;
        replicas.iter().filter(|replica| replica.votes).count() == FOUNDERS.len()
    };
    Wait::at_most(LONG)
        .until_async("the leader knows its voters", knows_voters)
        .await;

    for at in FOUNDERS.into_iter().filter(|at| *at != last) {
        cluster.node(at).shutdown().await.unwrap();
    }

    let began = Instant::now();
    node.replicated().begin_shutdown().calls.await;
    assert!(began.elapsed() < ROUND_TRIP, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn bundles_in_flight_are_applied_once_and_in_order_through_faults() {
    for step in 1..=6 {
        let (cluster, small) = start().await;
        let queue = cluster.node(CLIENT).jobs::<String>("large").await.unwrap();
        let leader = leader(&cluster, &small).await;
        cluster.delay(ROUND_TRIP / 4..ROUND_TRIP);

        let fault = async {
            sleep(ROUND_TRIP * 3 * step).await;
            match step % 3 {
                0 => cluster.kill(leader).await,
                1 => cluster.cut(CLIENT, leader),
                _ => cluster.isolate(leader),
            }
        };
        // Five of these jobs fill a bundle.
        let jobs = vec!["x".repeat(100_000); 30];
        let (pushed, ()) = tokio::join!(queue.push_all(jobs), fault);

        let stored = queue.jobs(crate::JobState::Waiting, None, usize::MAX).await.unwrap();
        let stored: Vec<_> = stored.iter().map(|job| job.id).collect();
        assert_eq!(stored, pushed.unwrap(), "step {step}");
    }
}
