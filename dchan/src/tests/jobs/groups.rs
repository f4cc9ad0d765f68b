//! Listing, retrying, cancelling and limiting the jobs of one group.

use tokio::time::{Instant, sleep};

use super::*;
use crate::{JobState, Priority, PushOutcome};

/// Runs a worker that notes when each job begins.
fn run_noting(cluster: &Cluster) -> Seen<(u32, Instant)> {
    let begun = Seen::default();
    let seen = begun.clone();
    cluster.spawn(
        WORKER,
        cluster.node(WORKER).worker::<u32>("q").at_once(64).run(async move |job| {
            seen.lock().push((*job, Instant::now()));
            Ok::<_, String>(())
        }),
    );
    begun
}

#[tokio::test(start_paused = true)]
async fn a_group_is_counted_listed_and_retried_by_itself() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for group in ["a", "b", "a"] {
        let id = queue.push(0).group(group).await.unwrap().id();
        next(&mut worker).await.refuse("no");
        reaches(&queue, id, JobStatus::Failed).await;
    }
    queue.pause().await.unwrap();
    queue.push(1).group("a").after(HOUR).await.unwrap();
    let low = queue.push(2).group("a").priority(Priority::Low).await.unwrap().id();
    let high = queue.push(3).group("a").priority(Priority::High).await.unwrap().id();

    let group = queue.group("a");
    let counts = group.counts().await.unwrap();
    assert_eq!([counts.waiting, counts.delayed, counts.running, counts.failed], [2, 1, 0, 2]);
    let first = group.jobs(JobState::Waiting, None, 1).await.unwrap();
    let rest = group.jobs(JobState::Waiting, first.last(), 9).await.unwrap();
    assert!(first.iter().chain(&rest).map(|job| job.id).eq([low, high]));
    assert_eq!(group.retry_failed().await, Ok(2));
    assert_eq!(group.retry_failed().await, Ok(0));
    assert_eq!(queue.counts().await.unwrap().failed, 1);
    assert!(queue.group("").cancel().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn no_job_of_a_cancelled_group_begins_even_after_a_failover() {
    let (cluster, queue) = start().await;
    let mut busy = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).group("a").unique("running").await.unwrap();
    let running = next(&mut busy).await;
    queue.push_all([0; 13_000]).group("a").await.unwrap();
    let last = queue.push(0).group("a").unique("last").await.unwrap().id();
    queue.push(1).group("b").await.unwrap();
    let leader = leader(&cluster, &queue).await;

    // The sweep takes several entries, and the leader does not live to see its end.
    cluster.delay(SECOND / 100..SECOND / 50);
    assert_eq!(queue.group("a").cancel().await, Ok(13_002));
    cluster.kill(leader).await;
    assert_eq!(queue.state(last).await, Ok(JobStatus::Cancelled));
    for key in ["running", "last"] {
        assert!(matches!(queue.push(2).group("a").unique(key).await, Ok(PushOutcome::Added(_))));
    }
    timeout(LONG, running.cancelled()).await.unwrap();
    drop((busy, running));
    let begun = run_noting(&cluster);
    assert_eq!(cluster.drain().await, Ok(Vec::new()));
    let mut jobs = Vec::from_iter(begun.lock().iter().map(|(job, _)| *job));
    jobs.sort_unstable();
    assert_eq!(jobs, [1, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn each_group_gets_its_rate_and_no_more() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").rate_per_group(10, SECOND).await.unwrap();
    for group in 0..20 {
        queue.push_all([group; 50]).group(group.to_string()).await.unwrap();
    }
    queue.push_all([99; 200]).await.unwrap();
    let begun = run_noting(&cluster);
    let times = |group| {
        Vec::from_iter(begun.lock().iter().filter(|(job, _)| *job == group).map(|(_, at)| *at))
    };
    sleep(3 * SECOND).await;
    assert_eq!(times(99).len(), 200);
    assert!((0..20).all(|group| times(group).len() >= 27), "{}", times(0).len());

    cluster.node(leader(&cluster, &queue).await).shutdown().await.unwrap();
    Wait::at_most(LONG).until("all have begun", || begun.lock().len() == 1200).await;
    for group in 0..20 {
        assert!(times(group).windows(11).all(|it| it[10] - it[0] >= SECOND), "group {group}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_which_groups_have_just_run() {
    let (cluster, queue) = start().await;
    cluster.node(CLIENT).jobs::<u32>("q").rate_per_group(1, HOUR).await.unwrap();
    let mut first = worker(&cluster.node(WORKER), 1).await;
    let ids = queue.push_all([0, 1, 2]).group("a").await.unwrap();
    next(&mut first).await.done();
    reaches(&queue, ids[0], JobStatus::Done).await;
    drop(first);
    queue.push(9).group("b").await.unwrap();
    cluster.kill(leader(&cluster, &queue).await).await;

    let begun = run_noting(&cluster);
    let jobs = || Vec::from_iter(begun.lock().iter().map(|(job, _)| *job));
    sleep(20 * SECOND).await;
    assert_eq!(jobs(), [9]);
    cluster.skip(HOUR).await;
    assert_eq!(jobs(), [9, 1]);
    cluster.node(CLIENT).jobs::<u32>("q").clear_limits().await.unwrap();
    reaches(&queue, ids[2], JobStatus::Done).await;
}
