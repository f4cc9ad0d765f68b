//! The data directories and the backup of 0.6, in format 3 of the queues.

use std::time::Duration;

use dchan::{
    Job, JobId, JobState, JobStatus, Node, Priority, PushError, PushOutcome, QueueJob,
    ReplicatedQueue, Worker, testing::Cluster,
};

use crate::support::{Founders, next, recorded};

const HOUR: Duration = Duration::from_hours(1);
const ADDRS: [&str; 3] = ["127.0.0.1:27060", "127.0.0.1:27061", "127.0.0.1:27062"];
/// The [places](crate::support::PLACES), each with the number that the ids of its batches follow.
const PLACES: [(&str, u128); 2] = [("checkpoint", 10), ("log", 20)];

#[tokio::test]
async fn everything_in_the_directories_is_found() {
    let founders = Founders::start("0.6.0", ADDRS).await;
    for (place, batches) in PLACES {
        check_topic(&founders.nodes[0], place, 2).await;
        check_batches(&founders.nodes[1], place, batches).await;
    }
    founders.assert_no_replica_is_replaced().await;
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    let cluster = Cluster::start(3).founders(3).await;
    let summary = cluster.node(0).restore(recorded("0.6.0/backup")).await.unwrap();
    assert_eq!([summary.queues, summary.jobs, summary.remembered], [10, 18, 8]);
    assert_eq!([summary.subscriptions, summary.batches], [4, 6]);
    assert_eq!(cluster.node(1).resume_restored().await, Ok(10));

    for (place, batches) in PLACES {
        // A backup does not have the number of missed events.
        check_topic(&cluster.node(0), place, 0).await;
        check_batches(&cluster.node(1), place, batches).await;
    }
}

async fn check_topic(node: &Node, place: &str, missed: u64) {
    let stock = open(node, place, "stock").await;
    let stats = open(node, place, "stats").await;
    assert_eq!(subscriptions(&stock).await, [(format!("{place}.order.*"), false, 0)]);
    assert_eq!(subscriptions(&stats).await, [(format!("{place}.>"), true, missed)]);
    assert!(matches!(stats.push("more".into()).await, Err(PushError::Full { .. })));

    let placed = format!("{place}.order.placed");
    for queue in [&stock, &stats] {
        let job = only_job(queue, JobState::Waiting).await;
        assert_eq!(job.id, JobId(1).child(&placed));
        assert_eq!((job.priority, job.group.as_deref()), (Priority::High, Some("acme")));
        assert_eq!(queue.read(job.id).await.unwrap().unwrap(), "placed");
    }
    let sent = only_job(&stock, JobState::Delayed).await;
    assert_eq!(sent.topic, Some(format!("{place}.order.sent")));

    // One queue remembers this event, and the other is full.
    let paid = node.topic::<String>(&format!("{place}.order.paid")).await.unwrap();
    let repeated = paid.publish("paid".into()).id(JobId(2)).await.unwrap();
    assert_eq!([repeated.queues(), repeated.known(), repeated.missed()], [1, 1, 1]);
    assert_eq!(stock.state(repeated.id()).await, Ok(JobStatus::Cancelled));

    let mut worker = worker(node, place, "stock").await;
    let job = next(&mut worker).await;
    assert_eq!(Job::info(&job).unwrap().topic, Some(placed));
    assert_eq!(job.headers().get("k"), Some("v"));
    job.done();
}

async fn check_batches(node: &Node, place: &str, ids: u128) {
    let unclosed = JobId(ids + 1);
    let closed = JobId(ids + 2);
    let ended = JobId(ids + 3);
    assert_eq!(progress(node, unclosed).await, ("open", [1, 0, 0, 0]));
    assert_eq!(progress(node, closed).await, ("closed", [1, 3, 2, 1]));
    assert_eq!(progress(node, ended).await, ("ended", [0, 1, 0, 0]));

    let rows = open(node, place, "rows").await;
    assert_eq!(only_job(&rows, JobState::Delayed).await.batch, Some(unclosed));
    assert_eq!(rows.counts().await.unwrap().failed, 2);
    assert!(matches!(rows.push("late".into()).batch(ended).await, Err(PushError::Refused { .. })));

    // A list and a follow-up get the ids that the release has given them, so repeating them adds nothing.
    let list = vec![String::from("again"); 5];
    rows.push_all(list).ids(closed).remember(HOUR).batch(closed).await.unwrap();
    assert_eq!(progress(node, closed).await, ("closed", [1, 3, 2, 1]));
    let summaries = open(node, place, "summaries").await;
    let follow_up = only_job(&summaries, JobState::Delayed).await;
    assert_eq!(follow_up.after_batch, Some(closed));
    let repeated = summaries.push("again".into()).after_batch(closed).await.unwrap();
    assert_eq!(repeated, PushOutcome::Known { id: follow_up.id, state: Some(JobState::Delayed) });

    let mut summarizer = worker(node, place, "summaries").await;
    let summary = next(&mut summarizer).await;
    assert_eq!(*summary, "ended");
    summary.done();

    let mut last = worker(node, place, "last").await;
    next(&mut last).await.done();
    assert_eq!(*next(&mut summarizer).await, "closed");
    assert_eq!(progress(node, closed).await, ("ended", [0, 4, 2, 1]));
}

async fn open(node: &Node, place: &str, name: &str) -> ReplicatedQueue<String> {
    node.jobs(&format!("{place}/{name}")).await.unwrap()
}

async fn worker(node: &Node, place: &str, name: &str) -> Worker<String> {
    node.worker(&format!("{place}/{name}")).await.unwrap()
}

async fn only_job(queue: &ReplicatedQueue<String>, state: JobState) -> QueueJob {
    let mut jobs = queue.jobs(state, None, 100).await.unwrap();
    assert_eq!(jobs.len(), 1, "{jobs:?}");
    jobs.remove(0)
}

async fn subscriptions(queue: &ReplicatedQueue<String>) -> Vec<(String, bool, u64)> {
    let all = queue.subscriptions().await.unwrap();
    all.into_iter().map(|it| (it.pattern, it.may_miss, it.missed)).collect()
}

/// The stage of a batch, and how many of its members are unfinished, done, failed and removed.
async fn progress(node: &Node, batch: JobId) -> (&'static str, [u64; 4]) {
    let counts = node.batch(batch).counts().await.unwrap().unwrap();
    let stage = if counts.has_ended {
        "ended"
    } else if counts.is_closed {
        "closed"
    } else {
        "open"
    };
    (stage, [counts.unfinished(), counts.done, counts.failed, counts.removed])
}
