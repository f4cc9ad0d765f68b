//! A program, a data directory and a backup of release 0.7.0 (commit 8e24f6ac) do today what they did then. This file
//! is never edited.
//!
//! The command of that release wrote `directories/0.7.0`, as `write-0.7.0.sh` shows.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs,
    future::poll_fn,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use dchan::{
    Job, JobId, JobState, MemoryNetwork, Node, PushError, PushOutcome, QueueError, QueueStatus,
    ReplicatedQueue, TrySendError,
    core::{Expiries, decode},
    every,
    overview::{Act, Action, ChannelRow, Snapshot},
    testing::Cluster,
    tls::{Authority, Tls},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3600);
/// The address that the directory has. Here it is only a name in a network in memory.
const ADDR: &str = "127.0.0.1:27070";
/// The directory has each queue twice: from before its checkpoint, and only in the log after it.
const PLACES: [&str; 2] = ["checkpoint", "log"];

async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("it has taken too long")
}

/// The contents of the jobs in a state, in alphabetical order.
async fn texts(queue: &ReplicatedQueue<String>, state: JobState) -> Vec<String> {
    let mut texts = Vec::new();
    for job in queue.select().state(state).jobs(None, 100).await.unwrap() {
        texts.push(queue.read(job.id).await.unwrap().unwrap());
    }
    texts.sort();
    texts
}

fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.7.0")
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

#[tokio::test]
async fn everything_in_the_directory_is_found() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded().join("one"), dir.path());
    let node = Node::builder(ADDR).cluster("kept").peers([ADDR]).data_dir(dir.path());
    let transport = MemoryNetwork::new(1).transport(&ADDR.parse().unwrap());
    let node = soon(node.transport(transport).start()).await.unwrap();

    for place in PLACES {
        check_queues(&node, place).await;
    }

    let _queue = node.local_queue::<String>("device").await.unwrap();
    let mut worker = node.worker::<String>("device").await.unwrap();
    assert_eq!(*soon(worker.recv()).await.unwrap().unwrap(), "local");
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let summary = node.restore(recorded().join("backup")).await.unwrap();
    assert_eq!([summary.queues, summary.jobs], [4, 12]);
    assert_eq!(node.resume_restored().await, Ok(4));

    for place in PLACES {
        check_queues(&node, place).await;
    }
}

async fn check_queues(node: &Node, place: &str) {
    let rows = node.jobs::<String>(&format!("{place}/rows")).await.unwrap();
    assert_eq!(texts(&rows, JobState::Waiting).await, ["ready", "retried"]);
    assert_eq!(texts(&rows, JobState::Delayed).await, ["delayed"]);
    assert_eq!(texts(&rows, JobState::Failed).await, ["failed"]);

    let keys = node.jobs::<String>(&format!("{place}/keys")).await.unwrap();
    for key in ["a", "b"] {
        let repeated = keys.push("again".into()).unique(key).await.unwrap();
        assert!(matches!(repeated, PushOutcome::Known { .. }), "{repeated:?}");
    }
    assert_eq!(texts(&keys, JobState::Waiting).await, ["kept", "replacement"]);
}

#[tokio::test(start_paused = true)]
async fn a_selection_changes_only_the_jobs_that_match_all_its_conditions() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<String>("rows").await.unwrap();
    for text in ["bad", "good"] {
        queue.push(text.into()).group("acme").after(HOUR).await.unwrap();
        queue.push(text.into()).batch(JobId(1)).await.unwrap();
    }

    assert_eq!(queue.select().newer_than(HOUR).count().await, Ok(4));
    assert_eq!(queue.select().older_than(HOUR).discard().await, Ok(0));
    assert!(matches!(queue.select().cancel().await, Err(QueueError::Refused(_))));
    assert_eq!(queue.select().group("acme").contains("bad").discard().await, Ok(1));
    assert_eq!(queue.select().batch(JobId(1)).contains("bad").cancel().await, Ok(1));
    assert_eq!(queue.select().run_now().await, Ok(1));

    let mut worker = node.worker::<String>("rows").at_once(1).await.unwrap();
    for reason in ["status code 503", "status code 404"] {
        soon(worker.recv()).await.unwrap().unwrap().refuse(reason);
    }
    assert_eq!(cluster.drain_ready().await.unwrap().len(), 2);
    assert_eq!(queue.select().reason("503").retry().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_push_waits_for_room_and_a_key_holds_until_its_job_begins() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("rows").at_most(2).await.unwrap();
    assert!(matches!(queue.push(0).until_begun().await, Err(PushError::Refused { .. })));
    queue.push(1).unique("key").until_begun().await.unwrap();
    queue.push(2).await.unwrap();

    let mut waiting = queue.push(3).wait_for_room().into_future();
    assert!(timeout(Duration::from_secs(5), &mut waiting).await.is_err());
    let mut worker = node.worker::<u32>("rows").at_once(1).await.unwrap();
    let (value, job) = Job::into_parts(soon(worker.recv()).await.unwrap().unwrap());
    assert_eq!(value, 1);
    job.done();
    soon(waiting).await.unwrap();

    let keys = node.jobs::<u32>("keys").await.unwrap();
    keys.push(1).unique("key").until_begun().await.unwrap();
    let mut worker = node.worker::<u32>("keys").at_once(2).await.unwrap();
    let _begun = soon(worker.recv()).await.unwrap().unwrap();
    keys.push(2).unique("key").until_begun().await.unwrap();
    assert_eq!(*soon(worker.recv()).await.unwrap().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn other_schedules_are_removed() {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs::<u32>("reports").await.unwrap();
    for name in ["old", "new"] {
        queue.schedule(name, every(HOUR), 1).await.unwrap();
    }
    assert_eq!(queue.retain_schedules(["new"]).await.unwrap(), ["old"]);
}

/// Applications store these keys, so a job must keep its key through an upgrade.
#[tokio::test(start_paused = true)]
async fn jobs_have_their_idempotency_keys() {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs::<u32>("stock").subscribe("order.*").await.unwrap();
    queue.push(1).id(JobId(1)).await.unwrap();
    node.topic::<u32>("order.placed").await.unwrap().publish(2).id(JobId(2)).await.unwrap();

    let mut worker = node.worker::<u32>("stock").at_once(1).await.unwrap();
    for key in [JobId(1), JobId(0x70cbc9d9d3f81b86c349d55462f4acc7)] {
        let job = soon(worker.recv()).await.unwrap().unwrap();
        assert_eq!(Job::idempotency_key(&job), key);
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_is_taken_without_waiting_and_a_receiver_counts_its_messages() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut receiver = node.receiver::<u32>("rows").capacity(1).await.unwrap();
    let sender = node.sender::<u32>("rows").await.unwrap();
    soon(sender.send(1)).await.unwrap();
    assert_eq!((receiver.len(), receiver.is_empty()), (1, false));
    assert!(matches!(sender.try_reserve(), Err(TrySendError::Full(()))));

    assert_eq!(poll_fn(|cx| receiver.poll_recv(cx)).await.unwrap(), Some(1));
    drop(soon(sender.reserve()).await.unwrap());
    sender.try_reserve().unwrap().send(2).unwrap();
    assert_eq!(soon(receiver.recv()).await.unwrap(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn an_ordered_server_begins_in_order_and_a_quorum_counts_some_answers() {
    let cluster = Cluster::start(2).await;
    let begun = Arc::new(Mutex::new(Vec::new()));
    let log = begun.clone();
    let handler = move |number: u32| {
        let log = log.clone();
        async move {
            log.lock().unwrap().push(number);
            number
        }
    };
    let _server = cluster.node(0).serve("replica", handler).ordered().await.unwrap();
    let client = cluster.node(1).client::<u32, u32>("replica").await.unwrap();
    soon(client.call(0)).await.unwrap();

    let calls = (1..=5).map(|number| client.call_all(number).majority());
    assert!(futures::future::join_all(calls).await.iter().all(Result::is_ok));
    assert_eq!(*begun.lock().unwrap(), [0, 1, 2, 3, 4, 5]);

    let error = client.call_all(6).counting(|answer| *answer == 7).majority().await.unwrap_err();
    assert_eq!((error.answers.len(), error.uncounted), (1, 1));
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
    assert_eq!(decode(&[9]), Some(Act::RetryShown));
    assert_eq!(decode(&[10]), Some(Act::DiscardShown));
    for act in ["retry-shown", "discard-shown"] {
        is_kept::<Action>(json!({"act": act, "channel": "mails", "reason": "why", "cursor": "1"}));
    }

    is_kept::<Expiries>(json!({
        "node": {"remaining_seconds": -1, "lifetime_seconds": 2},
        "authority": {"remaining_seconds": 3, "lifetime_seconds": 4},
    }));
    is_kept::<QueueStatus>(json!({
        "name": "mails", "jobs": {"waiting": 1, "delayed": 2, "running": 3, "failed": 4},
        "is_paused": false, "sought": 2,
    }));
    is_kept::<ChannelRow>(json!({
        "sought": 2, "reasons": [{"cursor": "1"}],
        "dispatch": {"has_waiting_producers": true, "has_refused_pushes": true},
    }));
    is_kept::<Snapshot>(json!({"troubles": [{"includes": ["founder-down"]}]}));
}

/// `metrics-0.7.0.txt` has the metrics that the earlier files lack, each with its type.
#[tokio::test]
async fn metrics_have_their_names_types_and_labels() {
    let authority = Authority::new().unwrap();
    let issued = authority.issue(["127.0.0.1"]).unwrap();
    let tls = Tls::from_identity_pem(authority.identity_pem(&issued)).unwrap();
    let node = soon(Node::builder("127.0.0.1:0").tls(tls).start()).await.unwrap();

    let text = node.metrics().to_prometheus();
    for line in include_str!("../metrics-0.7.0.txt").lines() {
        assert!(text.contains(&format!("# TYPE {line}\n")), "{line} is not in {text}");
    }
    for label in [r#"certificate="node""#, r#"certificate="authority""#] {
        assert!(text.contains(label), "{label} is not in {text}");
    }

    let metrics = json!(node.metrics());
    assert_eq!(metrics["quorum_requests_given_up"], 0);
    assert!(metrics["certificates"]["node"]["remaining_seconds"].is_i64(), "{metrics}");
}
