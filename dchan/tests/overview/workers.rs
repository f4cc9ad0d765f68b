//! Workers that hang, die or refuse, and healthy ones that look alike.

use std::{future::pending, time::Duration};

use dchan::{
    Job, JobEnd, JobId, JobStatus, Node, ReplicatedQueue, Worker, overview::Snapshot,
    testing::Cluster,
};
use tokio::time::{sleep, timeout};

use super::{channel, kinds, trouble, until, until_gone};

const MINUTE: Duration = Duration::from_secs(60);
const FOUNDER: usize = 0;
const WORKER: usize = 2;
/// The job that kills its worker, and its id.
const POISON: u32 = 13;
const POISON_ID: JobId = JobId(13);

/// Returns the node that pushes and observes, too.
async fn start() -> (Cluster, Node, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(3).founders(1).await;
    let node = cluster.node(1);
    let queue = node.jobs("q").attempts(100).await.unwrap();
    (cluster, node, queue)
}

async fn worker(node: &Node, slots: usize) -> Worker<u32> {
    node.worker("q").at_once(slots).await.unwrap()
}

async fn next(worker: &mut Worker<u32>) -> Job<u32> {
    timeout(MINUTE * 2, worker.recv())
        .await
        .expect("no job has come")
        .unwrap()
        .unwrap()
}

/// Takes so many jobs on a node, which is then killed and restarted.
async fn crash_with(cluster: &Cluster, at: usize, jobs: usize) {
    let mut worker = worker(&cluster.node(at), jobs).await;
    let mut running = Vec::new();
    for _ in 0..jobs {
        running.push(next(&mut worker).await);
    }
    sleep(Duration::from_secs(1)).await;
    cluster.restart(at).await;
}

#[tokio::test(start_paused = true)]
async fn hung_slots_name_their_oldest_job_and_its_worker() {
    // Under the limit, the worker has free slots.
    for (slots, limit) in [(2, 100), (8, 2)] {
        let (cluster, node, queue) = start().await;
        node.jobs::<u32>("q").at_once(limit).await.unwrap();
        let mut hanging = worker(&cluster.node(WORKER), slots).await;
        queue.push(0).await.unwrap();
        let oldest = next(&mut hanging).await;
        sleep(Duration::from_secs(1)).await;
        queue.push_all(1..10).await.unwrap();
        let _second = next(&mut hanging).await;
        assert_eq!(kinds(&node).await, [""; 0]);

        sleep(MINUTE).await;
        let hung = trouble(&mut node.overview(), "hung").await;
        let id = oldest.id();
        assert!(hung.why.contains(&format!("{id} has been running on node-2:7001")), "{hung:?}");
        assert!(hung.todo.contains(&format!("`dchan jobs q --cancel {id}`")), "{hung:?}");
        assert_eq!(kinds(&node).await, ["hung"]);

        queue.pause().await.unwrap();
        assert_eq!(kinds(&node).await, ["paused"]);
        queue.resume().await.unwrap();

        let mut restarted = worker(&cluster.restart(WORKER).await, slots).await;
        let _running = [next(&mut restarted).await, next(&mut restarted).await];
        assert_eq!(kinds(&node).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_hangs_again_after_a_restart_is_cancelled_as_advised() {
    let (cluster, node, queue) = start().await;
    queue.push(POISON).id(POISON_ID).await.unwrap();
    queue.push_all(0..3).await.unwrap();

    for _ in 0..2 {
        let worker = cluster.restart(WORKER).await.worker::<u32>("q").at_once(1);
        cluster.spawn(WORKER, worker.run(hang_at_poison));
        until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.running == Some(1)))
            .await;
        queue.push(0).await.unwrap();
        sleep(MINUTE).await;
        until_cancel_is_advised(&node).await;
    }

    assert_eq!(queue.cancel(POISON_ID).await.unwrap(), JobStatus::Running);
    cluster.drain().await.unwrap();
    until_gone(&node, "hung").await;
}

async fn hang_at_poison(job: Job<u32>) -> Result<(), std::io::Error> {
    if *job == POISON {
        pending::<()>().await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_last_job_is_stuck_although_no_other_completes() {
    let (cluster, node, queue) = start().await;
    queue.push_all(0..2).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.done();
    let last = next(&mut worker).await;

    sleep(MINUTE * 2).await;
    let stuck = trouble(&mut node.overview(), "stuck").await;
    assert!(stuck.why.contains(&last.id().to_string()), "{stuck:?}");
}

#[tokio::test(start_paused = true)]
async fn a_job_that_kills_its_workers_is_named_and_its_neighbour_is_not() {
    let (cluster, node, queue) = start().await;
    queue.push(POISON).id(POISON_ID).await.unwrap();
    queue.push(0).await.unwrap();
    for _ in 0..3 {
        crash_with(&cluster, WORKER, 2).await;
    }
    let tied = trouble(&mut node.overview(), "workers-die").await;
    assert!(!tied.todo.contains("--cancel"), "{tied:?}");

    // A further worker would not help.
    until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.waiting == 2)).await;
    assert_eq!(kinds(&node).await, ["workers-die"]);
    let dying = trouble(&mut node.overview(), "workers-die").await;
    assert_eq!((dying.level, dying.includes), (2, vec!["no-workers".to_owned()]));

    // The neighbour is absent from the fourth crash.
    let mut dying = worker(&cluster.node(WORKER), 2).await;
    let mut jobs = [next(&mut dying).await, next(&mut dying).await];
    jobs.sort_by_key(|job| **job);
    let [neighbour, _poison] = jobs;
    neighbour.snooze(MINUTE * 60);
    until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.later == Some(1))).await;
    cluster.restart(WORKER).await;
    queue.pause().await.unwrap();

    until_cancel_is_advised(&node).await;
    queue.cancel(POISON_ID).await.unwrap();
    until_gone(&node, "workers-die").await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_loop_absorbs_its_dead_workers_and_no_other_node() {
    const BYSTANDER: usize = 3;
    let cluster = Cluster::start(4).founders(1).await;
    let node = cluster.node(1);
    let queue = node.jobs("q").attempts(100).await.unwrap();
    queue.push(POISON).id(POISON_ID).await.unwrap();
    for _ in 0..3 {
        crash_with(&cluster, WORKER, 1).await;
    }

    // Its supervisor does not restart the next worker, which is silent at first and then lost.
    let mut overview = node.overview();
    let mut last = worker(&cluster.node(WORKER), 1).await;
    let _poison = next(&mut last).await;
    cluster.kill(WORKER).await;
    sleep(Duration::from_secs(1)).await;
    for effect in ["silent", "lost"] {
        let merged = until(&mut overview, |seen| {
            let first = seen.troubles.first()?;
            assert!(
                seen.troubles.len() == 1 && first.kind == "workers-die",
                "{:#?}",
                seen.troubles
            );
            first.includes.iter().any(|kind| kind == effect).then(|| first.clone())
        })
        .await;
        assert!(
            merged.why.contains("node-2:7001") && merged.todo.contains("--cancel"),
            "{merged:?}"
        );
    }
    assert_eq!(kinds(&node).await, ["workers-die"], "for an observer that has not seen the worker");

    cluster.kill(BYSTANDER).await;
    assert!(trouble(&mut overview, "lost").await.what.contains("node-3:7001"));
}

#[tokio::test(start_paused = true)]
async fn the_jobs_that_a_crash_loop_has_lost_hide_no_other_retries() {
    let (cluster, node, queue) = start().await;
    let hour = MINUTE * 60;
    queue.push_all(0..10).retry_after(hour..=hour).await.unwrap();
    let mut failing = worker(&cluster.node(WORKER), 1).await;
    for _ in 0..10 {
        next(&mut failing).await.fail("no route");
    }
    drop(failing);

    // Each lost job waits for a random part of a minute, so many more than ten wait at first.
    queue.push_all(0..60).retry_after(hour..=hour).await.unwrap();
    for _ in 0..3 {
        crash_with(&cluster, WORKER, 60).await;
    }
    let while_most_wait = |seen: &Snapshot| {
        let row = channel(seen, "q")?;
        let has_loop = seen.troubles.iter().any(|trouble| trouble.kind == "workers-die");
        (has_loop && row.later > Some(25)).then(|| seen.troubles.clone())
    };
    let troubles = until(&mut node.overview(), while_most_wait).await;
    assert!(troubles.iter().any(|trouble| trouble.why == "“no route”"), "{troubles:#?}");
}

async fn until_cancel_is_advised(node: &Node) {
    until_advised(node, &format!("`dchan jobs q --cancel {POISON_ID}`")).await;
}

async fn until_advised(node: &Node, advice: &str) {
    until(&mut node.overview(), |seen| {
        seen.troubles.iter().any(|one| one.todo.contains(advice)).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_kills_the_only_founder_is_named() {
    let (cluster, node, queue) = start().await;
    queue.push(POISON).id(POISON_ID).await.unwrap();
    // The first two crashes use no attempt.
    for _ in 0..5 {
        crash_with(&cluster, FOUNDER, 1).await;
    }

    until_cancel_is_advised(&node).await;
    queue.cancel(POISON_ID).await.unwrap();
    until_gone(&node, "workers-die").await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_dies_with_any_job_blames_none_and_no_discard_is_advised() {
    let (cluster, node, queue) = start().await;
    for job in 0..5 {
        let id = queue.push(job).attempts(1).await.unwrap().id();
        crash_with(&cluster, WORKER, 1).await;
        assert!(matches!(queue.outcome(id).await, Ok(JobEnd::Failed(_))));

        let failed = trouble(&mut node.overview(), "failed").await;
        assert!(failed.todo.starts_with("Find out why its worker has died"), "{failed:?}");
        assert!(!failed.todo.contains("--discard"), "{failed:?}");
        assert!(queue.discard(id).await.unwrap());
        until_gone(&node, "failed").await;
    }

    let dying = trouble(&mut node.overview(), "workers-die").await;
    assert!(dying.why.contains("5 times. No single job"), "{dying:?}");
    sleep(MINUTE * 2).await;
    until_gone(&node, "workers-die").await;
}

#[tokio::test(start_paused = true)]
async fn an_error_with_the_words_of_a_lost_worker_is_an_ordinary_failure() {
    let (cluster, node, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).attempts(1).await.unwrap().id();
    next(&mut worker).await.fail("the process that had it is gone");
    queue.outcome(id).await.unwrap();

    let failed = trouble(&mut node.overview(), "failed").await;
    assert_eq!(failed.todo, "Inspect and retry them with `dchan jobs q`.");
}

#[tokio::test(start_paused = true)]
async fn jobs_that_were_lost_together_are_retried_one_at_a_time_and_none_is_given_up() {
    let (cluster, node, queue) = start().await;
    let neighbour = queue.push(0).attempts(1).await.unwrap().id();
    queue.push(POISON).id(POISON_ID).attempts(1).await.unwrap();
    crash_with(&cluster, WORKER, 2).await;
    until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.failed == 2)).await;
    until_advised(&node, "retry them one at a time").await;

    // The poison kills its worker again, but alone.
    assert!(queue.retry(POISON_ID).await.unwrap());
    crash_with(&cluster, WORKER, 1).await;
    assert!(queue.retry(neighbour).await.unwrap());
    let mut mended = worker(&cluster.node(WORKER), 1).await;
    next(&mut mended).await.done();
    assert_eq!(queue.outcome(neighbour).await, Ok(JobEnd::Done));

    until_advised(&node, &format!("fix that first. Then run `dchan jobs q --retry {POISON_ID}`"))
        .await;
    assert!(queue.retry(POISON_ID).await.unwrap());
    next(&mut mended).await.done();
    until_gone(&node, "failed").await;
}

#[tokio::test(start_paused = true)]
async fn refusals_are_one_warning() {
    let (cluster, node, queue) = start().await;
    queue.push_all(0..8).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for _ in 0..7 {
        next(&mut worker).await.refuse("no such user");
    }

    until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.failed == 7)).await;
    assert_eq!(kinds(&node).await, ["failed"]);
}

#[tokio::test(start_paused = true)]
async fn jobs_for_later_hide_no_retries() {
    let (cluster, node, queue) = start().await;
    let hour = MINUTE * 60;
    queue.push_all(0..21_000).after(hour).await.unwrap();
    queue.push_all(0..10).retry_after(hour..=hour).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for job in 0..10 {
        next(&mut worker).await.fail("no route");
        queue.push(job).priority(dchan::Priority::Low).await.unwrap();
    }
    // Otherwise all jobs would be failing.
    next(&mut worker).await.done();

    let later = trouble(&mut node.overview(), "later").await;
    assert_eq!(later.what, "10 jobs of q are waiting for a retry");
    assert_eq!(later.why, "“no route”");
}

#[tokio::test(start_paused = true)]
async fn long_jobs_and_a_rolling_deploy_are_nothing_critical() {
    let cluster = Cluster::start(4).founders(3).await;
    let node = cluster.node(3);
    let queue = node.jobs::<u32>("q").await.unwrap();
    queue.push_all(0..20).await.unwrap();
    for at in 0..3 {
        work_slowly(&cluster, at).await;
    }

    let deploy = async {
        sleep(MINUTE * 12).await;
        assert_eq!(kinds(&node).await, [""; 0], "the leader has learnt that jobs take long");

        for at in 0..3 {
            // The job outlasts the shutdown, which may report that.
            let _unfinished = cluster.node(at).shutdown().await;
            // A slow deploy has to fetch its image first.
            sleep(MINUTE).await;
            assert_eq!(trouble(&mut node.overview(), "copy-missing").await.level, 1);

            cluster.restart(at).await;
            work_slowly(&cluster, at).await;
            sleep(MINUTE / 2).await;
        }
    };
    let observe = async {
        let mut overview = node.overview();
        loop {
            let troubles = overview.next().await.troubles;
            assert!(troubles.iter().all(|trouble| trouble.level < 2), "{troubles:?}");
            sleep(Duration::from_secs(2)).await;
        }
    };
    tokio::select! {
        biased;
        () = deploy => {}
        () = observe => {}
    }
}

async fn work_slowly(cluster: &Cluster, at: usize) {
    let mut worker = worker(&cluster.node(at), 1).await;
    cluster.spawn(at, async move {
        while let Ok(Some(job)) = worker.recv().await {
            sleep(MINUTE * 10).await;
            job.done();
        }
    });
}
