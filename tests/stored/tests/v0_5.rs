//! The data directories and the backup of 0.5, in format 2 of the queues.

use std::{
    fs,
    future::pending,
    time::{Duration, UNIX_EPOCH},
};

use dchan::{
    Job, JobEnd, JobId, JobState, JobStatus, Node, PushOutcome, QueueJob, ReplicatedQueue,
    testing::Cluster,
};
use dchan_test_support::soon;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::support::{
    FAR, Founders, NAMED_ADDRS, PLACES, next, open, recorded, status, until_async,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
}

#[tokio::test]
async fn everything_in_the_directories_is_found() {
    let founders = Founders::start("0.5.0", NAMED_ADDRS).await;
    let nodes = &founders.nodes;
    founders.assert_known_ids();
    check_all(nodes).await;

    // These queues were restored from another cluster, and not resumed.
    for place in PLACES {
        assert!(status(&nodes[0], &format!("{place}/restored")).await.is_paused);
    }
    assert_eq!(nodes[0].resume_restored().await, Ok(2));
    for place in PLACES {
        let mut worker = nodes[1].worker::<Mail>(&format!("{place}/restored")).await.unwrap();
        assert_eq!(*next(&mut worker).await, mail(1));
    }

    check_token(&nodes[1]).await;
    founders.assert_no_replica_is_replaced().await;
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    // This clock is behind that of the backup, so only the backup can raise the tokens.
    let earlier = UNIX_EPOCH + Duration::from_hours(24 * 20_000);
    let cluster = Cluster::start(3).founders(3).wall_clock(earlier).await;
    let nodes = [0, 1, 2].map(|at| cluster.node(at));
    let summary = nodes[0].restore(recorded("0.5.0/backup")).await.unwrap();
    assert_eq!(
        [summary.queues, summary.jobs, summary.schedules, summary.remembered],
        [9, 21, 4, 2]
    );
    assert_eq!(nodes[1].resume_restored().await, Ok(9));
    check_all(&nodes).await;
    check_token(&nodes[1]).await;
}

async fn check_all(nodes: &[Node]) {
    let videos = nodes[1].jobs::<String>("videos").await.unwrap();
    assert!(videos.read(JobId(1)).await.unwrap() == Some(large()));
    for place in PLACES {
        check_retries(nodes, format!("{place}/retries")).await;
        check_groups(nodes, format!("{place}/groups")).await;
        check_schedules(&nodes[2], format!("{place}/schedules")).await;
    }
}

async fn check_retries(nodes: &[Node], name: String) {
    let queue = open::<Mail>(&nodes[0], &name).await;
    let status = status(&nodes[0], &name).await;
    assert_eq!((status.attempts, status.is_paused), (300, true));
    assert_eq!(attempts(&queue, JobState::Failed).await, [(1, 20)]);

    queue.resume().await.unwrap();
    let mut worker = nodes[1].worker::<Mail>(&name).at_once(1).await.unwrap();
    for (id, is_last) in [(2, true), (3, false)] {
        let job = next(&mut worker).await;
        assert_eq!((&*job, Job::info(&job).unwrap().is_last_attempt), (&mail(id), is_last));
        job.fail("busy");
    }
    assert_eq!(
        soon("the outcome", queue.outcome(JobId(2))).await.unwrap(),
        JobEnd::Failed("busy".into())
    );
    let are_delayed = async || attempts(&queue, JobState::Delayed).await == [(3, 1), (4, 0)];
    until_async("two are delayed", are_delayed).await;
    let delayed = queue.jobs(JobState::Delayed, None, 2).await.unwrap();
    assert!(delayed.iter().all(|job| job.due_in > FAR), "{delayed:?}");
}

async fn check_groups(nodes: &[Node], name: String) {
    let queue = open::<Mail>(&nodes[1], &name).await;
    assert_eq!(status(&nodes[0], &name).await.limits, "3 at once, 500 per 1s per group");
    let counts = queue.group("acme").counts().await.unwrap();
    assert_eq!([counts.waiting, counts.delayed, counts.running, counts.failed], [0, 1, 0, 1]);
    assert_eq!(ids(&queue.group("gone").jobs(JobState::Delayed, None, 9).await.unwrap()), [5]);
    let known = PushOutcome::Known { id: JobId(3), state: None };
    assert_eq!(queue.push(mail(3)).id(JobId(3)).await.unwrap(), known);
    assert_eq!(queue.state(JobId(3)).await, Ok(JobStatus::Cancelled));
    assert_eq!(queue.push(mail(6)).unique("key").await.unwrap().id(), JobId(5));

    assert_eq!(queue.group("acme").retry_failed().await, Ok(1));
    let mut worker = nodes[0].worker::<Mail>(&name).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((&*job, job.attempt()), (&mail(1), 1));
    assert_eq!(Job::info(&job).unwrap().group.as_deref(), Some("acme"));
}

async fn check_schedules(node: &Node, name: String) {
    let queue = open::<Mail>(node, &name).await;
    let schedules = queue.schedules().await.unwrap();
    let [paused, rare] = &schedules[..] else {
        panic!("{schedules:?}")
    };
    assert_eq!((paused.is_paused, paused.last_status), (true, Some(JobStatus::Waiting)));
    assert_eq!((rare.is_paused, rare.last_status), (false, Some(JobStatus::Done)));
    assert_eq!(queue.read(paused.last_job.unwrap()).await.unwrap(), Some(mail(2)));
    assert_eq!(paused.next, None);

    assert_eq!(queue.resume_schedule("paused").await, Ok(true));
    assert!(queue.schedules().await.unwrap()[0].next.is_some());
}

/// A singleton's next token is above the last one that the release has given out.
async fn check_token(node: &Node) {
    let (sender, mut token) = watch::channel(None);
    tokio::spawn(node.singleton("log").run(async move |lease| {
        sender.send_replace(Some(lease.token()));
        pending::<Result<(), String>>().await
    }));
    let token = soon("the lease", token.wait_for(Option::is_some)).await.unwrap().unwrap();

    let last = fs::read_to_string(recorded("0.5.0/token")).unwrap();
    assert!(token > last.parse().unwrap(), "{token} after {last}");
}

/// The job with this id.
fn mail(id: u128) -> Mail {
    Mail { to: format!("user{id}@example.org") }
}

/// A job of two parts, which differ.
fn large() -> String {
    ["a".repeat(200_000), "b".repeat(100_000)].concat()
}

/// The id and the number of attempts of each job in a state.
async fn attempts(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<(u128, u32)> {
    let jobs = queue.jobs(state, None, 100).await.unwrap();
    jobs.iter().map(|job| (job.id.0, job.attempts)).collect()
}

fn ids(jobs: &[QueueJob]) -> Vec<u128> {
    jobs.iter().map(|job| job.id.0).collect()
}
