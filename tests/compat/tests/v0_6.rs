//! A program, data directories and a backup of release 0.6.0 (commit f4d3f41a) do today what they did then. This file
//! is never edited.
//!
//! The command of that release wrote `directories/0.6.0`, as `write-0.6.0.sh` shows.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan::{
    BatchCounts, Job, JobId, JobState, JobStatus, MemoryNetwork, Node, OpenQueueError, Outbox,
    OutboxError, Priority, PushError, PushOutcome, QueueJob, QueueStatus, ReplicatedQueue,
    SubscriptionStatus, Worker,
    core::{OutboxMetrics, decode},
    overview::{Act, ChannelRow, Snapshot},
    testing::Cluster,
};
use futures::{FutureExt, future::join_all};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3600);
const FOUNDERS: [&str; 3] = ["one", "two", "three"];
/// The addresses that the directories have. Here they are only names in a network in memory.
const ADDRS: [&str; 3] = ["127.0.0.1:27060", "127.0.0.1:27061", "127.0.0.1:27062"];
/// The directories have each queue twice: from before their checkpoint, and only in the log after it. The ids of the
/// batches follow the number.
const PLACES: [(&str, u128); 2] = [("checkpoint", 10), ("log", 20)];

async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("it has taken too long")
}

async fn until(what: &str, is: impl Fn() -> bool) {
    let waits = async {
        while !is() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, waits).await.unwrap_or_else(|_| panic!("waited in vain until {what}"));
}

async fn open(node: &Node, place: &str, name: &str) -> ReplicatedQueue<String> {
    node.jobs(&format!("{place}/{name}")).await.unwrap()
}

async fn worker(node: &Node, place: &str, name: &str) -> Worker<String> {
    node.worker(&format!("{place}/{name}")).await.unwrap()
}

async fn next(worker: &mut Worker<String>) -> Job<String> {
    soon(worker.recv()).await.unwrap().unwrap()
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

fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.6.0")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

async fn founder(network: &MemoryNetwork, dir: &Path, at: usize) -> Node {
    let node = Node::builder(ADDRS[at]).cluster("kept").peers(ADDRS);
    let node = node.transport(network.transport(&ADDRS[at].parse().unwrap()));
    soon(node.data_dir(dir.join(FOUNDERS[at])).start()).await.unwrap()
}

async fn founders(dir: &Path) -> Vec<Node> {
    let network = MemoryNetwork::new(1);
    join_all((0..3).map(|at| founder(&network, dir, at))).await
}

fn leads_three(node: &Node) -> bool {
    node.metrics().replica.and_then(|it| it.leader).is_some_and(|it| it.in_step == 3)
}

#[tokio::test]
async fn everything_in_the_directories_of_format_3_is_found() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded(), dir.path());
    let nodes = founders(dir.path()).await;
    for (place, batches) in PLACES {
        check_topic(&nodes[0], place, 2).await;
        check_batches(&nodes[1], place, batches).await;
    }

    // A replica that could not be read would be set aside, and replaced by one of the others.
    until("all replicas are in step", || nodes.iter().any(leads_three)).await;
    for name in FOUNDERS {
        let entries = fs::read_dir(dir.path().join(name).join("replicated")).unwrap();
        let replicas = entries.filter(|entry| entry.as_ref().unwrap().path().is_dir());
        assert_eq!(replicas.count(), 1, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_of_format_2_is_restored() {
    let cluster = Cluster::start(3).founders(3).await;
    let summary = cluster.node(0).restore(recorded().join("backup")).await.unwrap();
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

#[tokio::test(start_paused = true)]
async fn an_event_reaches_all_subscribers_or_none_and_is_read_by_name() {
    #[derive(Serialize)]
    struct Order {
        number: u32,
        amount: u32,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Sale {
        amount: u32,
    }

    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    assert!(matches!(node.topic::<Order>("order.").await, Err(OpenQueueError::Limit(_))));
    let topic = node.topic::<Order>("order.placed").await.unwrap();
    assert_eq!(topic.publish(Order { number: 1, amount: 10 }).await.unwrap().queues(), 0);

    let stock = node.jobs::<Order>("stock").subscribe("order.*").at_most(1).await.unwrap();
    let sales = node.jobs::<Sale>("sales").subscribe(">").await.unwrap();
    let published = topic.publish(Order { number: 2, amount: 20 }).await.unwrap();
    assert_eq!(published.queues(), 2);
    assert_eq!(sales.read(published.id()).await.unwrap(), Some(Sale { amount: 20 }));

    let refused = topic.publish(Order { number: 3, amount: 30 }).await;
    let Err(PushError::Full { job, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(sales.counts().await.unwrap().waiting, 1);
    assert_eq!(stock.unsubscribe("order.*").await, Ok(true));
    assert_eq!(topic.publish(job).await.unwrap().queues(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_worker_takes_several_jobs_and_learns_that_it_stops() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("rows").at_most(2).await.unwrap();
    assert!(queue.push_all([1, 2, 3]).await.unwrap_err().is_full());

    let mut worker = node.worker::<u32>("rows").at_once(2).await.unwrap();
    let mut jobs = Vec::new();
    while jobs.len() < 2 {
        assert_ne!(soon(worker.recv_many(&mut jobs, 2)).await.unwrap(), 0);
    }
    assert_eq!([*jobs[0], *jobs[1]], [1, 2]);

    assert_eq!(Job::stopping(&jobs[0]).now_or_never(), None);
    node.stop_workers();
    soon(Job::stopping(&jobs[0])).await;
}

#[tokio::test(start_paused = true)]
async fn an_outbox_refuses_wrong_settings() {
    assert_eq!(Outbox::TABLE, "dchan_outbox");
    assert_eq!(Outbox::schema("shop."), Err(OutboxError::Table));

    let cluster = Cluster::start(1).founders(1).await;
    let ended = soon(cluster.node(0).outbox("no URL").run()).await;
    assert!(matches!(ended, Err(OutboxError::Url(_))), "{ended:?}");
}

/// Asserts that a value is read, and is written with all that it had. Its structs may have further fields.
#[track_caller]
fn is_kept<T: Serialize + DeserializeOwned>(recorded: Value) {
    let found = json!(serde_json::from_value::<T>(recorded.clone()).unwrap());
    assert!(includes(&found, &recorded), "expected {recorded}\n   found {found}");
}

fn includes(found: &Value, recorded: &Value) -> bool {
    match recorded {
        Value::Object(fields) => fields.iter().all(|(name, field)| includes(&found[name], field)),
        Value::Array(items) => (0..items.len()).all(|at| includes(&found[at], &items[at])),
        _ => found == recorded,
    }
}

#[test]
fn public_types_have_their_serde_forms() {
    assert_eq!(json!(Act::RunNow), "run-now");
    assert_eq!(decode(&[8]), Some(Act::RunNow));

    let subscription = json!({"pattern": "order.*", "may_miss": true, "missed": 2});
    is_kept::<SubscriptionStatus>(subscription.clone());
    is_kept::<BatchCounts>(json!({
        "total": 10, "done": 1, "failed": 2, "removed": 3, "is_closed": true, "has_ended": false,
    }));
    is_kept::<QueueJob>(json!({
        "id": 1, "state": "Delayed", "attempts": 0, "number": 9, "due_in": {"secs": 0, "nanos": 0},
        "pushed_at": {"secs_since_epoch": 1_800_000_000, "nanos_since_epoch": 0},
        "topic": "order.placed", "batch": 2, "after_batch": 3,
    }));
    is_kept::<QueueStatus>(json!({
        "name": "mails", "jobs": {"waiting": 1, "delayed": 2, "running": 3, "failed": 4},
        "is_paused": false, "at_most": 100, "memory": 5, "disk": 6, "subscriptions": 7,
    }));
    is_kept::<OutboxMetrics>(json!({
        "name": "shop/outbox", "relayed": 1, "duplicates": 2, "oldest": {"secs": 3, "nanos": 0},
        "failed": 4, "failure": "failure", "held": {"queue mails": "why"}, "fault": "fault",
    }));

    is_kept::<ChannelRow>(json!({
        "past_done": [1.5], "past_failed": [2.5],
        "dispatch": {
            "at_most": 100, "memory": 5, "disk": 6,
            "subscriptions": [subscription], "subscription_count": 7,
        },
    }));
    is_kept::<Snapshot>(json!({
        "nodes": [{"display_name": "one"}],
        "topics": [{
            "name": "order.placed", "published": 3, "published_ago": 1.5,
            "unrouted": 2, "unrouted_ago": 2.5,
        }],
        "batches": [{
            "id": "7", "queue": "rows", "total": 10, "done": 1, "failed": 2, "removed": 3,
            "closed": true, "restored": true, "idle": 1.5, "abandoned": true,
        }],
        "batch_count": 4,
        "outboxes": [{
            "name": "shop/outbox", "relays": ["one:7001"], "faults": {"one:7001": "fault"},
            "relayed": 1, "duplicates": 2, "oldest": 3.5, "failed": 4, "failure": "failure",
            "held": {"queue mails": "why"},
        }],
    }));
}

/// `metrics-0.6.0.txt` has the metrics that the earlier files lack, each with its type.
#[tokio::test]
async fn metrics_have_their_names_types_and_labels() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("one:7001").data_dir(dir.path()).max_memory(1 << 30);
    let transport = MemoryNetwork::new(1).transport(&"one:7001".parse().unwrap());
    let node = soon(node.transport(transport).start()).await.unwrap();
    node.jobs::<u32>("stock").subscribe("order.*").at_most(5).await.unwrap();
    node.topic::<u32>("other").await.unwrap().publish(1).await.unwrap();

    // A relay has its metrics even if its database never answers.
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://shop:secret@{}/shop", database.local_addr().unwrap());
    tokio::spawn(node.outbox(url).run());

    for line in include_str!("../metrics-0.6.0.txt").lines() {
        until_exported(&node, &format!("# TYPE {line}\n")).await;
    }
    for label in [
        r#"resource="memory""#,
        r#"resource="disk""#,
        r#"topic="other""#,
        r#"state="unfinished""#,
        r#"state="ended""#,
        "outbox=",
    ] {
        until_exported(&node, label).await;
    }

    let metrics = json!(node.metrics());
    has_names(&metrics, "outboxes");
    let leader = &metrics["replica"]["leader"];
    has_names(leader, "memory memory_capacity disk disk_capacity publishes unrouted_publishes");
    has_names(leader, "unfinished_batches ended_batches oldest_idle_batch");
    let activity = json!(dchan::core::QueueActivity::default());
    has_names(&activity, "memory disk at_most subscriptions missed_events");
}

async fn until_exported(node: &Node, text: &str) {
    until(&format!("the metrics have {text}"), || node.metrics().to_prometheus().contains(text))
        .await;
}

#[track_caller]
fn has_names(found: &Value, names: &str) {
    for name in names.split(' ') {
        assert!(found.get(name).is_some(), "{name} is not in {found}");
    }
}
