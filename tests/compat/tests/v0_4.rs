//! A program and data directories of release 0.4.0 (commit f675b896) do today what they did then. This file is never edited.
//!
//! `cargo test -p dchan-compat --test all -- --ignored fifth_program` wrote `directories/0.4.0` at that commit. The
//! founders were not shut down, so their directories are what a crash leaves behind.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan::{
    Cron, Headers, Job, JobEnd, JobId, JobState, JobStatus, MemoryNetwork, Node, Priority,
    PushOutcome, QueueJob, QueueStatus, ReplicatedQueue, Timing, Worker, every, testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3600);
/// The time for which the founders were stopped counts, so whatever must not be due yet takes this long.
const AGES: Duration = Duration::from_secs(500 * 365 * 24 * 3600);
const FOUNDERS: [&str; 3] = ["one", "two", "three"];
/// The directories have each queue twice: from before their checkpoint, and only in the log after it.
const PLACES: [&str; 2] = ["checkpoint", "log"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
    number: u32,
}

/// The job with this id.
fn mail(id: u128) -> Mail {
    Mail { to: format!("user{id}@example.org"), number: id as u32 }
}

/// A job of three parts, each of which differs from the others.
fn large() -> String {
    ["a".repeat(200_000), "b".repeat(200_000), "c".repeat(125_000)].concat()
}

fn each_second() -> Timing {
    Cron::new("* * * * * *").unwrap().zone("Europe/Berlin").unwrap().into()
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
    node.queue(name).replicated().await.unwrap()
}

async fn jobs(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<QueueJob> {
    queue.jobs(state, None, 100).await.unwrap()
}

async fn ids(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<u128> {
    jobs(queue, state).await.iter().map(|job| job.id.0).collect()
}

async fn status(nodes: &[Node], name: &str) -> QueueStatus {
    let at_each = nodes.iter().map(async |node| node.queues_at(node.id()).try_status().await);
    let mut all = join_all(at_each).await.into_iter().flat_map(Result::unwrap);
    all.find(|queue| queue.name.as_str() == name).unwrap()
}

fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.4.0")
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

#[tokio::test]
async fn everything_in_the_replicated_queues_of_three_founders_is_found() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded(), dir.path());
    let nodes = founders(dir.path()).await;
    assert_eq!(known(&nodes), fs::read_to_string(dir.path().join("known")).unwrap());
    let videos = nodes[1].queue::<String>("videos").replicated().await.unwrap();
    assert!(videos.read(JobId(1)).await.unwrap() == Some(large()));
    let check = async |place: &str| {
        tokio::join!(
            check_states(&nodes, format!("{place}/states")),
            check_running(&nodes, format!("{place}/running")),
            check_order(&nodes, format!("{place}/order")),
            check_schedules(&nodes[2], format!("{place}/schedules")),
        )
    };
    join_all(PLACES.map(check)).await;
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

async fn write_states(node: &Node, name: String) {
    let queue = node.queue::<Mail>(&name).replicated().attempts(2).retry_after(AGES..=AGES);
    let queue = queue.keep_outcomes(AGES).await.unwrap();
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let mut worker = node.worker::<Mail>(&name).at_once(1).await.unwrap();
    push(1).remember(AGES).await.unwrap();
    next(&mut worker).await.done();
    push(2).unique("invoice 2").await.unwrap();
    next(&mut worker).await.refuse("no such user");
    push(3).await.unwrap();
    next(&mut worker).await.fail("mailbox full");
    until("it is delayed", async || ids(&queue, JobState::Delayed).await == [3]).await;
    drop(worker);
    push(4).after(AGES).await.unwrap();
    assert_eq!(queue.cancel(JobId(4)).await.unwrap(), JobStatus::Cancelled);
    push(5).after(AGES).expires_after(Duration::from_millis(1)).await.unwrap();
    assert_eq!(queue.outcome(JobId(5)).await.unwrap(), JobEnd::Expired);
    queue.pause().await.unwrap();
    push(6).after(AGES).await.unwrap();
    push(7).unique("invoice 7").expires_after(AGES).await.unwrap();
    push(8).headers(Headers::from_iter([("tenant", "acme")])).remember(AGES).await.unwrap();
}

async fn check_states(nodes: &[Node], name: String) {
    let queue = open(&nodes[0], &name).await;
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let status = status(nodes, &name).await;
    assert_eq!((status.is_replicated, status.is_paused, status.attempts), (true, true, Some(2)));
    for (id, end) in [
        (1, JobEnd::Done),
        (2, JobEnd::Failed("no such user".into())),
        (4, JobEnd::Cancelled),
        (5, JobEnd::Expired),
    ] {
        assert_eq!(soon(queue.outcome(JobId(id))).await.unwrap(), end);
    }
    for id in [2, 3, 6, 7, 8] {
        assert_eq!(queue.read(JobId(id)).await.unwrap(), Some(mail(id)));
    }
    let failed = jobs(&queue, JobState::Failed).await;
    let [failed] = &failed[..] else { panic!("{failed:?}") };
    assert_eq!((failed.id.0, failed.attempts, failed.unique.as_deref()), (2, 1, Some("invoice 2")));
    let delayed = jobs(&queue, JobState::Delayed).await;
    let [retried, late] = &delayed[..] else { panic!("{delayed:?}") };
    assert_eq!((retried.id.0, retried.attempts), (3, 1));
    assert_eq!((late.id.0, late.attempts), (6, 0));
    assert_eq!((retried.reason.as_deref(), late.reason.as_deref()), (Some("mailbox full"), None));
    assert!(retried.due_in > AGES / 10 && late.due_in > AGES / 10, "{delayed:?}");
    let waiting = jobs(&queue, JobState::Waiting).await;
    let [expiring, lasting] = &waiting[..] else { panic!("{waiting:?}") };
    assert!(expiring.expires_in > Some(AGES / 10) && lasting.expires_in.is_none(), "{waiting:?}");

    let known = |id, state| PushOutcome::Known { id: JobId(id), state };
    assert_eq!(push(1).await.unwrap(), known(1, None));
    assert_eq!(push(9).unique("invoice 2").await.unwrap(), known(2, Some(JobState::Failed)));
    assert_eq!(push(9).unique("invoice 7").await.unwrap(), known(7, Some(JobState::Waiting)));

    queue.resume().await.unwrap();
    let mut worker = nodes[1].worker::<Mail>(&name).at_once(1).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, &*job, job.attempt()), (7, &mail(7), 1));
    job.fail("busy");
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, job.headers().get("tenant")), (8, Some("acme")));
    job.done();
    assert_eq!(soon(queue.outcome(JobId(8))).await.unwrap(), JobEnd::Done);
    assert_eq!(push(8).await.unwrap(), known(8, None));
    // The queue has kept its backoff.
    until("it is delayed", async || ids(&queue, JobState::Delayed).await == [3, 6, 7]).await;
    assert!(jobs(&queue, JobState::Delayed).await[2].due_in > AGES / 10);
}

/// Leaves three jobs at workers: a plain one, a cancelled one, and one in its only attempt.
async fn write_running(node: &Node, name: String) {
    for (name, attempts, ids) in [(name.clone(), 15, &[1, 2][..]), (name + "/once", 1, &[3])] {
        let queue = node.queue::<Mail>(&name).replicated().attempts(attempts);
        let queue = queue.keep_outcomes(AGES).await.unwrap();
        let mut worker = node.worker::<Mail>(&name).at_once(2).await.unwrap();
        for &id in ids {
            queue.push(mail(id)).id(JobId(id)).await.unwrap();
            std::mem::forget(next(&mut worker).await);
            if id == 2 {
                assert_eq!(queue.cancel(JobId(id)).await.unwrap(), JobStatus::Running);
            }
        }
        std::mem::forget(worker);
    }
}

async fn check_running(nodes: &[Node], name: String) {
    let queue = open(&nodes[0], &name).await;
    let mut worker = nodes[2].worker::<Mail>(&name).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, &*job), (1, &mail(1)));
    assert_eq!(soon(queue.outcome(JobId(2))).await.unwrap(), JobEnd::Cancelled);
    job.done();
    let once = open(&nodes[0], &format!("{name}/once")).await;
    let end = soon(once.outcome(JobId(3))).await.unwrap();
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
}

const ORDER: [(u128, Priority, Option<&str>); 4] = [
    (1, Priority::Low, None),
    (2, Priority::Normal, Some("acme")),
    (3, Priority::Normal, Some("acme")),
    (4, Priority::High, Some("bolt")),
];

async fn write_order(node: &Node, name: String) {
    let queue = node.queue::<Mail>(&name).replicated().at_once(3).at_once_per_group(1);
    let queue = queue.rate(1000, Duration::from_secs(1)).await.unwrap();
    for (id, priority, group) in ORDER {
        let push = queue.push(mail(id)).id(JobId(id)).priority(priority);
        group.into_iter().fold(push, |push, group| push.group(group)).await.unwrap();
    }
}

async fn check_order(nodes: &[Node], name: String) {
    let queue = open(&nodes[1], &name).await;
    assert_eq!(status(nodes, &name).await.limits, "3 at once, 1 at once per group, 1000 per 1s");
    let waiting = jobs(&queue, JobState::Waiting).await;
    let found = waiting.iter().map(|job| (job.id.0, job.priority, job.group.as_deref()));
    assert_eq!(Vec::from_iter(found), ORDER);
    let mut worker = nodes[0].worker::<Mail>(&name).at_once(4).await.unwrap();
    let first = [next(&mut worker).await, next(&mut worker).await, next(&mut worker).await];
    // Job 3 waits for its group, although job 1 has a lower priority.
    assert_eq!(first.each_ref().map(|job| job.id().0), [4, 2, 1]);
    first.map(Job::done);
    assert_eq!(next(&mut worker).await.id().0, 3);
}

/// Two of the schedules have ticked. Their jobs wait, so they add no others, whatever the date is.
async fn write_schedules(node: &Node, name: String) {
    let queue = open(node, &name).await;
    let period = queue.schedule("period", every(Duration::from_millis(500)), mail(1));
    period.priority(Priority::High).group("acme").await.unwrap();
    queue.schedule("cron", each_second(), mail(2)).priority(Priority::Low).await.unwrap();
    queue.schedule("rare", every(AGES), mail(3)).allow_overlap().await.unwrap();
    until("two have ticked", async || ids(&queue, JobState::Waiting).await.len() == 2).await;
}

async fn check_schedules(node: &Node, name: String) {
    let queue = open(node, &name).await;
    let schedules = queue.schedules().await.unwrap();
    let [cron, period, rare] = &schedules[..] else { panic!("{schedules:?}") };
    assert_eq!((&*cron.name, &cron.timing), ("cron", &each_second()));
    assert_eq!((&*period.name, &period.timing), ("period", &every(Duration::from_millis(500))));
    assert_eq!((&*rare.name, &rare.timing, rare.last_job), ("rare", &every(AGES), None));
    assert!(rare.next > Some(SystemTime::now() + AGES / 10), "{rare:?}");
    assert_eq!(queue.read(cron.last_job.unwrap()).await.unwrap(), Some(mail(2)));
    assert_eq!(queue.counts().await.unwrap().waiting, 2);

    let mut worker = node.worker::<Mail>(&name).at_once(2).await.unwrap();
    let (first, second) = (next(&mut worker).await, next(&mut worker).await);
    assert_eq!([Some(first.id()), Some(second.id())], [period.last_job, cron.last_job]);
    first.done();
    let ticked = next(&mut worker).await;
    assert_ne!(Some(ticked.id()), period.last_job);
    assert_eq!((&*ticked, ticked.headers().get("schedule")), (&mail(1), Some("period")));
    let running = jobs(&queue, JobState::Running).await;
    let ticked = running.iter().find(|job| job.id == ticked.id()).unwrap();
    assert_eq!((ticked.priority, ticked.group.as_deref()), (Priority::High, Some("acme")));
}

#[tokio::test(start_paused = true)]
async fn handlers_run_jobs_that_are_pushed_replaced_snoozed_and_scheduled() {
    // This is midnight in UTC.
    let start = UNIX_EPOCH + 24 * 20_000 * HOUR;
    let cluster = Cluster::start(3).founders(3).wall_clock(start).seed(7).await;
    let queue = cluster.node(0).queue::<Mail>("mails").replicated().attempts(1).await.unwrap();
    let old = queue.push(mail(1)).unique("key").after(HOUR).await.unwrap().id();
    let new = queue.push(mail(2)).unique("key").replace().await.unwrap().id();
    assert_eq!(queue.state(old).await.unwrap(), JobStatus::Cancelled);

    let mut worker = cluster.node(1).worker::<Mail>("mails").await.unwrap();
    next(&mut worker).await.snooze(Duration::from_secs(1));
    let job = next(&mut worker).await;
    assert_eq!((job.id(), job.attempt()), (new, 1));
    assert_eq!(queue.cancel(new).await.unwrap(), JobStatus::Running);
    soon(job.cancelled()).await;
    job.fail("it is cancelled");
    assert_eq!(queue.outcome(new).await.unwrap(), JobEnd::Cancelled);

    queue.schedule("nightly", Cron::new("0 3 * * *").unwrap(), mail(3)).await.unwrap();
    cluster.skip(3 * HOUR).await;
    let job = next(&mut worker).await;
    assert_eq!((&*job, job.headers().get("tick-ms")), (&mail(3), Some("1728010800000")));
    job.done().await;
    assert!(queue.unschedule("nightly").await.unwrap());
    drop(worker);

    let ids = queue.push_all([mail(4), mail(5)]).await.unwrap();
    let handler = async |job: Job<Mail>| if job.number % 2 == 0 { Ok(()) } else { Err("odd") };
    let _running = tokio::spawn(cluster.node(2).worker("mails").within(HOUR).run(handler));
    assert_eq!(soon(queue.outcome(ids[0])).await.unwrap(), JobEnd::Done);
    assert_eq!(soon(queue.outcome(ids[1])).await.unwrap(), JobEnd::Failed("odd".into()));
}

/// `metrics-0.4.0.txt` has the metrics that `metrics-0.1.0.txt` lacks, each with its type and the labels of one of its series.
#[tokio::test]
async fn metrics_have_their_names_types_and_labels() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(2).founders(1).data_dir(dir.path().join("cluster")).await;
    let (node, other) = (cluster.node(0), cluster.node(1));
    open(&node, "mails").await.push(mail(1)).await.unwrap();
    let own = node.queue::<Mail>("own").await.unwrap();
    own.push(mail(2)).await.unwrap();
    let _worker = node.worker::<Mail>("idle").await.unwrap();
    let _server = node.serve("echo", async |number: u32| number).await.unwrap();
    other.client::<u32, u32>("echo").await.unwrap().call(7).await.unwrap();
    // The nodes of that cluster lack the metrics of Raft.
    let transport = MemoryNetwork::new(1).transport(&"alone:7001".parse().unwrap());
    let founder = Node::builder("alone:7001").transport(transport).start().await.unwrap();

    let metrics = node.metrics().to_prometheus() + &founder.metrics().to_prometheus();
    for line in include_str!("../metrics-0.4.0.txt").lines() {
        let [name, kind, labels @ ..] = &line.split(' ').collect::<Vec<_>>()[..] else { panic!() };
        assert!(metrics.contains(&format!("# TYPE {name} {kind}\n")), "{line} is gone");
        let series = format!("{name}{}{{", if *kind == "histogram" { "_bucket" } else { "" });
        let has_labels = |sample: &str| {
            let found = sample.strip_prefix(&series).unwrap_or_default().split(',');
            labels.iter().all(|label| found.clone().any(|it| it.starts_with(&format!("{label}="))))
        };
        assert!(metrics.lines().any(has_labels), "no series is {line}");
    }
}

#[test]
#[ignore = "writes the directories: only release 0.4.0 may"]
fn write_the_directories() {
    assert!(!recorded().exists());
    let checkpoints = || {
        FOUNDERS.map(|name| fs::read(recorded().join(name).join("replicated/copy/checkpoint")).ok())
    };
    let write = async |node: &Node, place: &str| {
        write_states(node, format!("{place}/states")).await;
        write_running(node, format!("{place}/running")).await;
        write_order(node, format!("{place}/order")).await;
        write_schedules(node, format!("{place}/schedules")).await;
    };
    let has = |checkpoint: &Option<Vec<u8>>, name: &str| {
        checkpoint.iter().any(|it| it.windows(name.len()).any(|part| part == name.as_bytes()))
    };
    // The end of the runtime is the crash.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let nodes = founders(&recorded()).await;
        write(&nodes[0], PLACES[0]).await;
        let videos = nodes[0].queue::<String>("videos").replicated().await.unwrap();
        videos.push(large()).id(JobId(1)).await.unwrap();
        until("all have a checkpoint", async || checkpoints().iter().all(|it| has(it, "videos")))
            .await;
        write(&nodes[0], PLACES[1]).await;
        fs::write(recorded().join("known"), known(&nodes)).unwrap();
        std::mem::forget(nodes);
    });
    assert!(!checkpoints().iter().any(|it| has(it, "log/states")));
}
