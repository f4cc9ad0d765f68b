//! A program, data directories and a backup of release 0.5.0 (commit 6080d1ce) do today what they did then. This file
//! is never edited.
//!
//! `cargo test -p dchan-compat --test all -- --ignored sixth_program` wrote `directories/0.5.0` at that commit. The
//! founders were not shut down, so their directories are what a crash leaves behind.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs,
    future::pending,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan::{
    BackupError, Dashboard, FailureKind, Job, JobEnd, JobId, JobState, JobStatus, Lease,
    MemoryNetwork, Node, OpenQueueError, PushOutcome, QueueJob, QueueStatus, ReplicatedQueue,
    ScheduleStatus, SingletonError, Worker, every,
    overview::{Act, Action, ChannelRow, Snapshot},
    testing::Cluster,
};
use futures::future::join_all;
use http::Request;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tower::Service;

const PATIENCE: Duration = Duration::from_secs(120);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
/// The time for which the founders were stopped counts, so whatever must not be due yet takes this long.
const AGES: Duration = Duration::from_secs(500 * 365 * 24 * 3600);
const FOUNDERS: [&str; 3] = ["one", "two", "three"];
/// The directories have each queue twice: from before their checkpoint, and only in the log after it.
const PLACES: [&str; 2] = ["checkpoint", "log"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
}

/// The job with this id.
fn mail(id: u128) -> Mail {
    Mail { to: format!("user{id}@example.org") }
}

/// A job of two parts, which differ.
fn large() -> String {
    ["a".repeat(200_000), "b".repeat(100_000)].concat()
}

async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("it has taken too long")
}

async fn until(what: &str, is: impl AsyncFn() -> bool) {
    let waits = async {
        while !is().await {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, waits).await.unwrap_or_else(|_| panic!("waited in vain until {what}"));
}

async fn next(worker: &mut Worker<Mail>) -> Job<Mail> {
    soon(worker.recv()).await.unwrap().unwrap()
}

async fn open(node: &Node, name: &str) -> ReplicatedQueue<Mail> {
    node.jobs(name).await.unwrap()
}

/// The id and the number of attempts of each job in a state.
async fn attempts(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<(u128, u32)> {
    let jobs = queue.jobs(state, None, 100).await.unwrap();
    jobs.iter().map(|job| (job.id.0, job.attempts)).collect()
}

fn ids(jobs: &[QueueJob]) -> Vec<u128> {
    jobs.iter().map(|job| job.id.0).collect()
}

async fn status(nodes: &[Node], name: &str) -> QueueStatus {
    let at_each = nodes.iter().map(async |node| node.queues_at(node.id()).try_status().await);
    let mut all = join_all(at_each).await.into_iter().flat_map(Result::unwrap);
    all.find(|queue| queue.name.as_str() == name).unwrap()
}

/// Waits until the node has the lease of a singleton, which it keeps while the returned task runs.
async fn hold(node: &Node, name: &str) -> (Lease, JoinHandle<Result<(), SingletonError>>) {
    let (sender, mut lease) = watch::channel(None);
    let task = tokio::spawn(node.singleton(name).run(async move |lease| {
        sender.send_replace(Some(lease));
        pending::<Result<(), String>>().await
    }));
    let lease = soon(lease.wait_for(Option::is_some)).await.unwrap().clone();
    (lease.unwrap(), task)
}

fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.5.0")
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

async fn founders(dir: &Path) -> Vec<Node> {
    let network = MemoryNetwork::new(1);
    let addrs = FOUNDERS.map(|name| format!("{name}:7001"));
    let start = async |(name, addr): (&&str, &String)| {
        let node = Node::builder(addr.as_str()).cluster("kept").peers(&addrs);
        let node = node.transport(network.transport(&addr.parse().unwrap()));
        soon(node.data_dir(dir.join(name)).replica_segment(256 << 10).start()).await.unwrap()
    };
    join_all(FOUNDERS.iter().zip(&addrs).map(start)).await
}

fn known(nodes: &[Node]) -> String {
    nodes.iter().map(|node| format!("{}\n", node.id())).collect()
}

fn last_token() -> i64 {
    fs::read_to_string(recorded().join("token")).unwrap().parse().unwrap()
}

#[tokio::test]
async fn everything_in_the_directories_of_format_2_is_found() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded(), dir.path());
    let nodes = founders(dir.path()).await;
    assert_eq!(known(&nodes), fs::read_to_string(dir.path().join("known")).unwrap());
    check_all(&nodes).await;

    for place in PLACES {
        assert!(status(&nodes, &format!("{place}/restored")).await.is_paused);
    }
    assert_eq!(nodes[0].resume_restored().await, Ok(2));
    for place in PLACES {
        let mut worker = nodes[1].worker::<Mail>(&format!("{place}/restored")).await.unwrap();
        assert_eq!(*next(&mut worker).await, mail(1));
    }

    assert!(hold(&nodes[1], "log").await.0.token() > last_token());

    let has_three = |node: &Node| {
        node.metrics().replica.and_then(|it| it.leader).is_some_and(|it| it.in_step == 3)
    };
    until("all replicas are in step", async || nodes.iter().any(has_three)).await;
    for name in FOUNDERS {
        // A replica that could not be read would be set aside, and replaced by one of the others.
        let list = |root: &Path| {
            let entries = fs::read_dir(root.join(name).join("replicated")).unwrap();
            entries.filter(|entry| entry.as_ref().unwrap().path().is_dir()).count()
        };
        assert_eq!(list(dir.path()), list(&recorded()), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    // This clock is behind that of the backup, so only the backup can raise the tokens.
    let cluster = Cluster::start(3).founders(3).wall_clock(UNIX_EPOCH + 24 * 20_000 * HOUR).await;
    let nodes = [0, 1, 2].map(|at| cluster.node(at));
    let summary = nodes[0].restore(recorded().join("backup")).await.unwrap();
    assert_eq!(
        [summary.queues, summary.jobs, summary.schedules, summary.remembered],
        [9, 21, 4, 2]
    );
    assert_eq!(nodes[1].resume_restored().await, Ok(9));
    check_all(&nodes).await;
    assert!(hold(&nodes[1], "log").await.0.token() > last_token());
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

async fn write_retries(node: &Node, name: String) {
    let queue = node.jobs::<Mail>(&name).attempts(300).await.unwrap();
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let mut worker = node.worker::<Mail>(&name).at_once(1).await.unwrap();
    push(1).await.unwrap();
    for _ in 0..19 {
        next(&mut worker).await.retry_in(Duration::from_millis(1));
    }
    next(&mut worker).await.refuse("enough");
    until("it has failed", async || attempts(&queue, JobState::Failed).await == [(1, 20)]).await;
    drop(worker);
    queue.pause().await.unwrap();
    push(2).attempts(1).await.unwrap();
    push(3).retry_after(AGES..=AGES).await.unwrap();
    push(4).at(SystemTime::now() + AGES).await.unwrap();
}

async fn check_retries(nodes: &[Node], name: String) {
    let queue = open(&nodes[0], &name).await;
    let status = status(nodes, &name).await;
    assert_eq!((status.attempts, status.is_paused), (Some(300), true));
    assert_eq!(attempts(&queue, JobState::Failed).await, [(1, 20)]);

    queue.resume().await.unwrap();
    let mut worker = nodes[1].worker::<Mail>(&name).at_once(1).await.unwrap();
    for (id, is_last) in [(2, true), (3, false)] {
        let job = next(&mut worker).await;
        assert_eq!((&*job, Job::info(&job).unwrap().is_last_attempt), (&mail(id), is_last));
        job.fail("busy");
    }
    assert_eq!(soon(queue.outcome(JobId(2))).await.unwrap(), JobEnd::Failed("busy".into()));
    let are_delayed = async || attempts(&queue, JobState::Delayed).await == [(3, 1), (4, 0)];
    until("two are delayed", are_delayed).await;
    let delayed = queue.jobs(JobState::Delayed, None, 2).await.unwrap();
    assert!(delayed.iter().all(|job| job.due_in > AGES / 10), "{delayed:?}");
}

async fn write_groups(node: &Node, name: String) {
    let queue = node.jobs::<Mail>(&name).at_once(3).rate_per_group(500, SECOND).await.unwrap();
    let push = |id, group| queue.push(mail(id)).id(JobId(id)).group(group);
    let mut worker = node.worker::<Mail>(&name).at_once(1).await.unwrap();
    push(1, "acme").await.unwrap();
    next(&mut worker).await.refuse("no such user");
    until("it has failed", async || queue.counts().await.unwrap().failed == 1).await;
    drop(worker);
    push(2, "acme").after(AGES).await.unwrap();
    push(3, "gone").remember(AGES).after(AGES).await.unwrap();
    push(4, "gone").unique("key").after(AGES).await.unwrap();
    assert_eq!(queue.group("gone").cancel().await, Ok(2));
    push(5, "gone").unique("key").after(AGES).await.unwrap();
}

async fn check_groups(nodes: &[Node], name: String) {
    let queue = open(&nodes[1], &name).await;
    assert_eq!(status(nodes, &name).await.limits, "3 at once, 500 per 1s per group");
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

async fn write_schedules(node: &Node, name: String) {
    let queue = open(node, &name).await;
    let mut worker = node.worker::<Mail>(&name).await.unwrap();
    queue.schedule("rare", every(AGES), mail(1)).await.unwrap();
    let run = queue.run_schedule_now("rare").await.unwrap().unwrap();
    next(&mut worker).await.done();
    assert_eq!(soon(queue.outcome(run.id())).await.unwrap(), JobEnd::Done);
    drop(worker);
    queue.schedule("paused", every(HOUR), mail(2)).await.unwrap();
    assert_eq!(queue.pause_schedule("paused").await, Ok(true));
    queue.run_schedule_now("paused").await.unwrap().unwrap();
    queue.push(mail(3)).after(AGES).await.unwrap();
}

async fn check_schedules(node: &Node, name: String) {
    let queue = open(node, &name).await;
    let schedules = queue.schedules().await.unwrap();
    let [paused, rare] = &schedules[..] else { panic!("{schedules:?}") };
    assert_eq!((paused.is_paused, paused.last_status), (true, Some(JobStatus::Waiting)));
    assert_eq!((rare.is_paused, rare.last_status), (false, Some(JobStatus::Done)));
    assert_eq!(queue.read(paused.last_job.unwrap()).await.unwrap(), Some(mail(2)));
    assert_eq!(paused.next, None);

    assert_eq!(queue.resume_schedule("paused").await, Ok(true));
    assert!(queue.schedules().await.unwrap()[0].next.is_some());
}

/// Restores a queue with one job from another cluster, and does not resume it.
async fn write_restored(node: &Node, name: String) {
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    let other = Cluster::start(1).founders(1).await;
    open(&other.node(0), &name).await.push(mail(1)).await.unwrap();
    other.node(0).backup(&file).await.unwrap();
    node.restore(&file).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handlers_learn_of_their_attempts_and_a_cluster_is_drained() {
    let cluster = Cluster::start(3).founders(3).seed(7).await;
    let refused = cluster.node(0).jobs::<Mail>("mails").attempts(0).await;
    assert!(matches!(refused, Err(OpenQueueError::Limit(_))));
    let open = cluster.node(0).jobs::<Mail>("mails").attempts(20);
    let queue = open.retry_after(SECOND..=SECOND).await.unwrap();

    // All releases must derive the same id.
    let id = JobId(1).child("mail");
    assert_eq!(id.to_string(), "56cac69c72b8d3b6ce1237fd154f8a54");
    queue.push(mail(1)).id(id).group("acme").await.unwrap();

    let failures = Arc::new(Mutex::new(Vec::new()));
    let noted = failures.clone();
    let worker = cluster.node(1).worker("mails");
    let worker = worker.on_failure(move |failure| noted.lock().unwrap().push(failure));
    let _running = cluster.spawn(1, worker.run(async |_: Job<Mail>| Err::<(), _>("busy")));
    let failed = cluster.drain().await.unwrap();
    let [(name, job)] = &failed[..] else { panic!("{failed:?}") };
    assert_eq!((name.as_str(), job.id, job.attempts), ("mails", id, 20));

    let failures = failures.lock().unwrap().clone();
    assert!(failures.iter().map(|it| (it.attempt, it.is_last)).eq((1..=20).map(|n| (n, n == 20))));
    let first = &failures[0];
    assert_eq!((first.id, first.kind, &*first.reason), (id, FailureKind::Error, "busy"));
    let info = first.info.as_ref().unwrap();
    assert_eq!((info.queue.as_str(), info.group.as_deref()), ("mails", Some("acme")));

    cluster.node(0).jobs::<Mail>("idle").await.unwrap().push(mail(2)).await.unwrap();
    assert!(cluster.drain_within(SECOND).await.unwrap_err().to_string().contains("idle"));
}

#[tokio::test(start_paused = true)]
async fn a_singleton_moves_when_its_holder_lets_go() {
    let cluster = Cluster::start(3).founders(3).await;
    let nameless = cluster.node(0).singleton("").run(async |_| Ok::<(), String>(())).await;
    assert!(matches!(nameless, Err(SingletonError::Refused(_))));

    let (first, task) = hold(&cluster.node(0), "relay").await;
    let other = cluster.node(1);
    let mut second = Box::pin(hold(&other, "relay"));
    assert!(timeout(60 * SECOND, &mut second).await.is_err());
    assert!(first.is_valid() && first.token() > 0);
    task.abort();
    let (second, _task) = second.await;
    assert!(second.token() > first.token() && !first.is_valid());
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_no_backup_restores_nothing() {
    let cluster = Cluster::start(1).founders(1).await;
    let missing = cluster.node(0).restore(recorded().join("missing")).await;
    assert!(matches!(missing, Err(BackupError::File(_))), "{missing:?}");
    let other = cluster.node(0).restore(recorded().join("known")).await;
    assert!(matches!(other, Err(BackupError::Invalid(_))), "{other:?}");
}

async fn ask(dashboard: &Dashboard, method: &str, path: &str, body: &str) -> u16 {
    let request = Request::builder().method(method).uri(path).header("host", "shop.example");
    let request = request.header("content-type", "application/json").body(body.to_owned());
    soon(dashboard.clone().call(request.unwrap())).await.unwrap().status().as_u16()
}

#[tokio::test(start_paused = true)]
async fn a_dashboard_only_reads_unless_it_has_actions() {
    let cluster = Cluster::start(2).founders(1).await;
    let queue = open(&cluster.node(0), "mails").await;
    queue.push(mail(1)).group("acme").await.unwrap();
    let reading = cluster.node(1).dashboard();
    let acting = reading.clone().with_actions();
    for (path, status) in [("/", 200), ("/events", 200), ("/metrics", 404)] {
        assert_eq!(ask(&reading, "GET", path, "").await, status, "{path}");
    }

    let cancel = r#"{"act": "cancel", "channel": "mails", "group": "acme"}"#;
    assert_eq!(ask(&reading, "POST", "/act", cancel).await, 403);
    assert_eq!(queue.counts().await.unwrap().waiting, 1);
    assert_eq!(ask(&acting, "POST", "/act", cancel).await, 200);
    assert_eq!(queue.counts().await.unwrap().waiting, 0);
}

#[test]
fn public_types_have_their_serde_forms() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Accepted(#[serde(with = "dchan::hex_id")] JobId);

    let hex = json!("000000000000000000000000000000ff");
    assert_eq!(json!(Accepted(JobId(255))), hex);
    assert_eq!(serde_json::from_value::<Accepted>(hex).unwrap(), Accepted(JobId(255)));
    assert_eq!(JobStatus::Cancelled.to_string(), "cancelled");

    let acts = [Act::PauseSchedule, Act::ResumeSchedule, Act::RunSchedule];
    assert_eq!(json!(acts), json!(["pause-schedule", "resume-schedule", "run-schedule"]));
    assert_eq!(dchan::core::decode(&[5, 6, 7]), Some(acts));
    assert_eq!(
        json!(Action::schedule(Act::RunSchedule, "mails", "often")),
        json!({"act": "run-schedule", "channel": "mails", "schedule": "often"})
    );

    let schedule = json!({
        "name": "often", "timing": {"Every": 100}, "next": null, "last_job": 7, "skipped": 2,
        "problem": null, "zone_rules": "2026f", "is_paused": true, "last_status": "Done",
    });
    let read = json!(serde_json::from_value::<ScheduleStatus>(schedule.clone()).unwrap());
    for (name, value) in schedule.as_object().unwrap() {
        assert_eq!(&read[name], value);
    }

    let schedule = json!({"paused": true, "last_job": "7", "last_status": "done"});
    let row = json!({"dispatch": {"restored": true, "schedules": [schedule]}});
    let read = json!(serde_json::from_value::<ChannelRow>(row).unwrap());
    assert_eq!(read["dispatch"]["restored"], true);
    for (name, value) in schedule.as_object().unwrap() {
        assert_eq!(&read["dispatch"]["schedules"][0][name], value);
    }

    let singleton = json!({"name": "relay", "node": "one:7001", "token": 7});
    let snapshot = json!({"singletons": [singleton]});
    let read = json!(serde_json::from_value::<Snapshot>(snapshot).unwrap());
    for (name, value) in singleton.as_object().unwrap() {
        assert_eq!(&read["singletons"][0][name], value);
    }
}

/// `metrics-0.5.0.txt` has the metrics that the earlier files lack, each with its type.
#[tokio::test(start_paused = true)]
async fn metrics_have_their_names_and_types() {
    let cluster = Cluster::start(1).founders(1).await;
    open(&cluster.node(0), "mails").await.push(mail(1)).await.unwrap();
    let metrics = cluster.node(0).metrics();
    for line in include_str!("../metrics-0.5.0.txt").lines() {
        assert!(metrics.to_prometheus().contains(&format!("# TYPE {line}\n")), "{line} is gone");
    }
    for name in ["writes", "slow_disk"] {
        assert!(json!(metrics)["replica"].get(name).is_some(), "{name} is gone");
    }
}

#[test]
#[ignore = "writes the directories: only release 0.5.0 may"]
fn write_the_directories() {
    assert!(!recorded().exists());
    let checkpoints = || {
        FOUNDERS.map(|name| fs::read(recorded().join(name).join("replicated/copy/checkpoint")).ok())
    };
    let write = async |node: &Node, place: &str| {
        let (lease, _task) = hold(node, place).await;
        fs::write(recorded().join("token"), lease.token().to_string()).unwrap();
        write_retries(node, format!("{place}/retries")).await;
        write_groups(node, format!("{place}/groups")).await;
        write_schedules(node, format!("{place}/schedules")).await;
        write_restored(node, format!("{place}/restored")).await;
    };
    let has = |checkpoint: &Option<Vec<u8>>, name: &str| {
        checkpoint.iter().any(|it| it.windows(name.len()).any(|part| part == name.as_bytes()))
    };
    // The end of the runtime is the crash.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let nodes = founders(&recorded()).await;
        write(&nodes[0], PLACES[0]).await;
        let videos = nodes[0].jobs::<String>("videos").await.unwrap();
        videos.push(large()).id(JobId(1)).await.unwrap();
        until("all have a checkpoint", async || checkpoints().iter().all(|it| has(it, "videos")))
            .await;
        write(&nodes[0], PLACES[1]).await;
        nodes[0].backup(recorded().join("backup")).await.unwrap();
        fs::write(recorded().join("known"), known(&nodes)).unwrap();
        std::mem::forget(nodes);
    });
    assert!(!checkpoints().iter().any(|it| has(it, "log/retries")));
}
