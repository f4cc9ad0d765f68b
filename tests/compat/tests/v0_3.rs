//! A program and data directories of release 0.3.0 (commit 493c4c1) do today what they did then. This file is never edited.
//!
//! `cargo test -p dchan-compat --test fourth_program -- --ignored` wrote `directories/0.3.0/keeper` and `directories/0.3.0/copies` at that
//! commit. They are copies of the directories of running nodes, so they are what a crash leaves behind.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan::{
    Headers, Job, JobId, JobState, MemoryNetwork, Namespace, Node, Queue, QueueChange, Worker,
    overview::Action, testing::Cluster,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

const PATIENCE: Duration = Duration::from_secs(120);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
    kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Kind {
    Welcome,
    Invoice { number: u32 },
}

/// A later version of [`Mail`].
#[derive(Debug, PartialEq, Deserialize)]
struct NewMail {
    kind: Kind,
    #[serde(default)]
    locale: String,
    to: String,
}

/// The job with this id.
fn mail(id: u128) -> Mail {
    let kind = if id % 2 == 0 { Kind::Welcome } else { Kind::Invoice { number: id as u32 } };
    Mail { to: format!("user{id}@example.org"), kind }
}

fn headers() -> Headers {
    Headers::from_iter([("tenant", "acme")])
}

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

async fn next<T: DeserializeOwned + Send + 'static>(worker: &mut Worker<T>) -> Job<T> {
    soon(worker.recv()).await.unwrap().unwrap()
}

fn ids<T>(queue: &Queue<T>, state: JobState) -> Vec<u128> {
    queue.jobs(state, None, 100).iter().map(|job| job.id.0).collect()
}

fn is_empty<T>(queue: &Queue<T>) -> bool {
    let counts = queue.counts();
    counts.waiting + counts.delayed + counts.running + counts.failed == 0
}

fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("directories/0.3.0").join(name)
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

/// The only founder of a cluster, which keeps queues.
async fn keeper(dir: &Path) -> Node {
    let transport = MemoryNetwork::new(1).transport(&"keeper:7001".parse().unwrap());
    let node = Node::builder("keeper:7001").cluster("kept").transport(transport).data_dir(dir);
    soon(node.keep_queues().http("127.0.0.1:0").start()).await.unwrap()
}

/// Three nodes that soon take over the jobs of one that is gone.
async fn three(dir: &Path) -> Cluster {
    let cluster = Cluster::start(3).data_dir(dir);
    cluster.config(|config| config.times.lane = Duration::from_secs(3)).await
}

#[tokio::test]
async fn every_job_in_a_data_directory_is_found() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded("keeper"), dir.path());
    let node = keeper(dir.path()).await;
    assert_eq!(node.id().to_string(), fs::read_to_string(dir.path().join("known")).unwrap());
    let mails = node.queue::<Mail>("mails").await.unwrap();
    // Job 1 is done, job 2 is discarded, and job 5 was at a worker.
    assert_eq!([1, 2].map(|id| mails.read(JobId(id))), [None, None]);
    for id in 3..=8 {
        assert_eq!(mails.read(JobId(id)), Some(mail(id)));
    }
    let failed = mails.jobs(JobState::Failed, None, 100);
    let [failed] = &failed[..] else { panic!("{failed:?}") };
    assert_eq!((failed.id, failed.attempts), (JobId(3), 1));
    assert_eq!(failed.reason.as_deref(), Some("no such user"));
    assert_eq!(failed.unique.as_deref(), Some("invoice 3"));
    let delayed = mails.jobs(JobState::Delayed, None, 100);
    let delayed = |id| delayed.iter().find(|job| job.id == JobId(id)).unwrap();
    assert_eq!((delayed(4).attempts, delayed(4).reason.as_deref()), (1, Some("mailbox full")));
    assert_eq!((delayed(6).attempts, delayed(6).reason.as_deref()), (0, None));
    assert!(delayed(4).due_in > YEAR && delayed(6).due_in > YEAR);
    assert_eq!(mails.push(mail(9)).unique("invoice 7").await.unwrap(), JobId(7));

    let mut worker = node.worker::<NewMail>("mails").await.unwrap();
    assert!(mails.retry(JobId(3)) && mails.retry(JobId(4)) && mails.retry(JobId(6)));
    let mut left = BTreeSet::from_iter(3..=8);
    while !left.is_empty() {
        let job = next(&mut worker).await;
        let JobId(id) = job.id();
        let Mail { to, kind } = mail(id);
        assert!(left.remove(&id), "{id}");
        assert_eq!(*job, NewMail { to, kind, locale: String::new() });
        assert_eq!(job.attempt(), if id == 5 { 2 } else { 1 });
        assert_eq!(job.headers().get("tenant"), (id == 8).then_some("acme"));
        job.done();
    }
    until("all are done", || is_empty(&mails)).await;
}

#[tokio::test]
async fn a_queue_in_a_data_directory_keeps_its_pause_and_its_settings() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded("keeper"), dir.path());
    let node = keeper(dir.path()).await;
    let (at, name) = (node.queues_at(node.id()), Namespace::new("Print/A4").unwrap());
    let status = at.status().await;
    let paused: Vec<_> = status.iter().map(|it| (it.name.as_str(), it.is_paused)).collect();
    assert_eq!(paused, [("Print/A4", true), ("mails", false)]);
    assert_eq!(at.read(&name, JobId(20)).await.unwrap().read::<String>().unwrap(), "letter");
    at.change(&name, QueueChange::Resume).await.unwrap();

    // It has two attempts, with a pause of 50 years between them.
    let queue = node.queue::<String>("Print/A4").await.unwrap();
    let mut worker = node.worker::<String>("Print/A4").await.unwrap();
    next(&mut worker).await.fail("no paper");
    until("it is delayed", || ids(&queue, JobState::Delayed) == [20]).await;
    assert!(queue.jobs(JobState::Delayed, None, 1)[0].due_in > 49 * YEAR);
    queue.push("card".into()).id(JobId(21)).await.unwrap();
    next(&mut worker).await.retry_in(Duration::from_millis(1));
    next(&mut worker).await.fail("no ink");
    until("it has failed", || ids(&queue, JobState::Failed) == [21]).await;
}

#[tokio::test]
async fn copies_in_data_directories_are_taken_over_and_not_run_twice() {
    let dir = tempfile::tempdir().unwrap();
    copy(&recorded("copies"), dir.path());
    let cluster = three(dir.path()).await;
    // Node 0 was away, and learns that others have taken over its jobs.
    let taken = cluster.node(0).queue::<Mail>("taken").await.unwrap();
    until("node 0 knows", || is_empty(&taken)).await;
    let mut worker = cluster.node(0).worker::<Mail>("taken").await.unwrap();
    do_jobs(&mut worker, [31, 32]).await;

    // Node 2 has copies of the jobs of node 1.
    let held = cluster.node(1).queue::<Mail>("held").await.unwrap();
    assert_eq!(ids(&held, JobState::Waiting), [41, 42]);
    drop(held);
    cluster.kill(1).await;
    let mut worker = cluster.node(0).worker::<Mail>("held").await.unwrap();
    do_jobs(&mut worker, [41, 42]).await;
}

async fn do_jobs(worker: &mut Worker<Mail>, ids: [u128; 2]) {
    let mut left = BTreeSet::from(ids);
    while !left.is_empty() {
        let job = next(worker).await;
        assert!(left.remove(&job.id().0), "{}", job.id());
        assert_eq!((&*job, job.headers().get("tenant")), (&mail(job.id().0), Some("acme")));
        job.done().await;
    }
}

#[tokio::test]
async fn probes_metrics_and_the_overview_show_a_queue() {
    let dir = tempfile::tempdir().unwrap();
    let node = keeper(dir.path()).await;
    let mails = node.queue::<Mail>("mails").await.unwrap();
    mails.push(mail(1)).await.unwrap();
    mails.push(mail(2)).after(YEAR).await.unwrap();
    let _orders = node.receiver::<u64>("orders").await.unwrap();
    let get = async |path: &str| {
        let (addr, mut answer) = (node.http_addr().unwrap(), String::new());
        let mut socket = TcpStream::connect(addr).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        soon(socket.read_to_string(&mut answer)).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK"), "{path}: {answer}");
        answer
    };
    until("it is ready", || node.health().ready).await;
    for path in ["/", "/live", "/ready"] {
        get(path).await;
    }
    let metrics = get("/metrics").await;
    for line in [
        "dchan_waiting_jobs{namespace=\"mails\"} 1",
        "dchan_delayed_jobs{namespace=\"mails\"} 1",
        "dchan_running_jobs{namespace=\"mails\"} 0",
        "dchan_failed_jobs{namespace=\"mails\"} 0",
        "dchan_undecodable_messages_total{namespace=\"orders\"} 0",
        "dchan_votes 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
    }

    let mut overview = node.overview();
    overview.act(&Action::pause("mails", true)).await.unwrap();
    assert!(mails.is_paused());
    let snapshot = overview.next().await;
    let row = snapshot.channels.iter().find(|row| row.name == "mails").unwrap();
    assert_eq!((row.queue, row.paused, row.waiting, row.later), (true, true, 1, Some(1)));
    assert_eq!((snapshot.cluster.as_str(), snapshot.nodes.len()), ("kept", 1));
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_reaches_all_receivers_and_a_tap_with_its_headers() {
    let cluster = Cluster::start(3).seed(7).await;
    let mut first = cluster.node(1).receiver::<Mail>("news").await.unwrap();
    let mut second = cluster.node(2).receiver::<NewMail>("news").may_miss().await.unwrap();
    let mut tap = cluster.node(2).tap::<Mail>("news").await.unwrap();
    let news = cluster.node(0).sender::<Mail>("news").keep_last().await.unwrap();
    news.wait_for_receivers(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(news.broadcast_with(headers(), mail(1)).await.unwrap(), 2);
    let delivery = soon(first.recv_delivery()).await.unwrap().unwrap();
    assert_eq!((&delivery.value, delivery.headers(), delivery.missed), (&mail(1), &headers(), 0));
    assert_eq!(soon(second.recv()).await.unwrap().unwrap().to, mail(1).to);
    assert_eq!(soon(tap.recv()).await, Ok(Some(mail(1))));
    let mut late = cluster.node(1).receiver::<Mail>("news").await.unwrap();
    assert_eq!(soon(late.recv()).await, Ok(Some(mail(1))));
}

#[tokio::test]
#[ignore = "writes the directories: only release 0.3.0 may"]
async fn write_the_directories() {
    assert!(!recorded("keeper").exists() && !recorded("copies").exists());
    // The files of a queue are written a moment after a change.
    let settle = || sleep(Duration::from_secs(2));
    let dir = tempfile::tempdir().unwrap();
    let node = keeper(dir.path()).await;
    let mails = node.queue::<Mail>("mails").await.unwrap();
    let push = |id| mails.push(mail(id)).id(JobId(id));
    for push in [push(1), push(2), push(3).unique("invoice 3")] {
        push.await.unwrap();
    }
    assert!(mails.discard(JobId(2)));
    let mut worker = node.worker::<Mail>("mails").at_once(1).await.unwrap();
    next(&mut worker).await.done();
    next(&mut worker).await.refuse("no such user");
    let _ = node.queue::<Mail>("mails").retry_after(90 * YEAR..=90 * YEAR).await.unwrap();
    push(4).await.unwrap();
    next(&mut worker).await.fail("mailbox full");
    until("it is delayed", || ids(&mails, JobState::Delayed) == [4]).await;
    let second = Duration::from_secs(1);
    let _ = node.queue::<Mail>("mails").retry_after(second..=second).await.unwrap();
    push(5).await.unwrap();
    let _running = next(&mut worker).await;
    for push in [push(6).after(90 * YEAR), push(7).unique("invoice 7"), push(8).headers(headers())]
    {
        push.await.unwrap();
    }
    let print = node.queue::<String>("Print/A4").attempts(2).retry_after(50 * YEAR..=50 * YEAR);
    let print = print.await.unwrap();
    print.pause();
    print.push("letter".into()).id(JobId(20)).await.unwrap();
    settle().await;
    assert_eq!(
        (ids(&mails, JobState::Running), ids(&mails, JobState::Waiting)),
        (vec![5], vec![7, 8])
    );
    copy(dir.path(), &recorded("keeper"));
    fs::write(recorded("keeper").join("known"), node.id().to_string()).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let cluster = three(dir.path()).await;
    let push_with_copies = async |at, name, copies, ids: [u128; 2]| {
        let queue = cluster.node(at).queue::<Mail>(name).copies(copies).await.unwrap();
        for id in ids {
            queue.push(mail(id)).id(JobId(id)).headers(headers()).await.unwrap();
        }
    };
    push_with_copies(0, "taken", 2, [31, 32]).await;
    settle().await;
    cluster.kill(0).await;
    let waiting =
        |at| cluster.node(at).metrics().queues.values().map(|it| it.waiting).sum::<usize>();
    until("they are taken over", || waiting(1) + waiting(2) == 2).await;
    push_with_copies(1, "held", 1, [41, 42]).await;
    settle().await;
    copy(dir.path(), &recorded("copies"));
}
