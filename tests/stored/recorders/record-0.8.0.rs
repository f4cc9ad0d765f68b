//! Has written `directories/0.8.0`, as an example of the crate `dchan` at 4075c06a. `write-0.8.0.sh` runs it once for
//! each scene. It needs the API of that release, so it is not compiled any more.
//!
//! No node is shut down: the process exits, and leaves what a crash leaves.

use std::{
    env, fs,
    io::{self, Write},
    path::Path,
    process,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use dchan::{
    Cron, Headers, Job, JobEnd, JobId, Namespace, Node, Priority, Queue, QueueChange,
    Worker, every, testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{
    task::{block_in_place, spawn_blocking},
    time::{sleep, timeout},
};

/// The time for which a node is stopped counts, so whatever must not be due yet takes this long.
const AGES: Duration = Duration::from_secs(90 * 365 * 24 * 3600);
const MOMENT: Duration = Duration::from_millis(1);
const FOUNDERS: [(&str, &str); 3] =
    [("one", "127.0.0.1:27080"), ("two", "127.0.0.1:27081"), ("three", "127.0.0.1:27082")];
/// The address of the only founder in the other scenes.
const ALONE: &str = "127.0.0.1:27083";

static IS_MOVER_STOPPED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Serialize, Deserialize)]
struct Mail {
    to: String,
    number: u32,
}

#[tokio::main]
async fn main() {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(|| Log).init();

    let scene = env::args().nth(1).unwrap();
    let recording = async {
        match scene.as_str() {
            "founders" => founders().await,
            "keeper" => keeper().await,
            "program" => program().await,
            "moving-keeper" => moving(false).await,
            "moving-own" => moving(true).await,
            "numbers" => numbers().await,
            "torn" => torn().await,
            "segments" => segments().await,
            "copies" => copies().await,
            "two-homes" => two_homes().await,
            other => panic!("{other} is no scene"),
        }
    };
    timeout(Duration::from_secs(150), recording).await.unwrap();
}

// ---- Replicated queues. ----

async fn founders() -> ! {
    let addrs = FOUNDERS.map(|(_, addr)| addr);
    let start = async |(name, addr): (&str, &str)| {
        let node = Node::builder(addr).cluster("kept").founders(addrs).data_dir(name);
        let node = node.round_trip(Duration::from_millis(500)).replica_segment(256 << 10);
        node.start().await.unwrap()
    };
    let nodes = join_all(FOUNDERS.map(start)).await;
    let node = &nodes[0];

    // Each queue is there twice: from before the checkpoint, and only in the log after it.
    write_queues(node, "checkpoint", 10).await;
    let filler = node.jobs::<String>("filler").await.unwrap();
    filler.push("f".repeat(300_000)).await.unwrap();
    until(async || FOUNDERS.iter().all(|(name, _)| has_in_checkpoint(name, "filler"))).await;
    command(addrs[0], &["jobs", "filler", "--delete"]).await;
    write_queues(node, "log", 20).await;
    assert!(!FOUNDERS.iter().any(|(name, _)| has_in_checkpoint(name, "log/states")));

    node.backup("backup").await.unwrap();
    for place in ["checkpoint", "log"] {
        for name in ["states", "schedules", "stock", "rows", "summaries"] {
            export(addrs[0], &format!("{place}/{name}"), &format!("{place}-{name}.jsonl")).await;
        }
    }
    let known: String = nodes.iter().map(|node| format!("{}\n", node.id())).collect();
    fs::write("known", known).unwrap();
    crash().await
}

fn has_in_checkpoint(founder: &str, text: &str) -> bool {
    let bytes = fs::read(Path::new(founder).join("replicated/copy/checkpoint")).unwrap_or_default();
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

async fn write_queues(node: &Node, place: &str, batch: u128) {
    write_states(node, &format!("{place}/states")).await;

    let queue = node.jobs::<Mail>(&format!("{place}/schedules")).await.unwrap();
    let cron = Cron::new("0 3 * * MON").unwrap().zone("Europe/Berlin").unwrap();
    queue.schedule("weekly", cron, mail(1)).await.unwrap();
    queue.pause_schedule("weekly").await.unwrap();
    queue.schedule("rare", every(AGES), mail(2)).group("acme").await.unwrap();
    queue.run_schedule_now("rare").await.unwrap();

    let stock = node.jobs::<Mail>(&format!("{place}/stock")).at_most(100);
    stock.subscribe(&format!("{place}.order.*")).await.unwrap();
    let topic = node.topic::<Mail>(&format!("{place}.order.placed")).await.unwrap();
    topic.publish(mail(1)).id(JobId(1)).await.unwrap();

    // One member is done, one has failed, and the follow-up waits for the third.
    let name = format!("{place}/rows");
    let rows = node.jobs::<Mail>(&name).await.unwrap();
    let mut worker = node.worker::<Mail>(&name).at_once(1).await.unwrap();
    for id in 1..=2 {
        rows.push(mail(id)).id(JobId(id)).batch(JobId(batch)).await.unwrap();
    }
    rows.push(mail(3)).id(JobId(3)).batch(JobId(batch)).after(AGES).await.unwrap();
    next(&mut worker).await.done();
    next(&mut worker).await.refuse("no such row");
    until(async || rows.counts().await.unwrap().failed == 1).await;
    let summaries = node.jobs::<Mail>(&format!("{place}/summaries")).await.unwrap();
    summaries.push(mail(4)).after_batch(JobId(batch)).await.unwrap();
}

async fn write_states(node: &Node, name: &str) {
    let queue = node.jobs::<Mail>(name).attempts(5).retry_after(AGES..=AGES).await.unwrap();
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let mut worker = node.worker::<Mail>(name).at_once(1).await.unwrap();

    push(1).remember(AGES).await.unwrap();
    next(&mut worker).await.done();
    push(2).unique("invoice 2").await.unwrap();
    next(&mut worker).await.refuse("no such user");
    push(3).await.unwrap();
    next(&mut worker).await.fail("mailbox full");
    push(4).await.unwrap();
    next(&mut worker).await.snooze(AGES);
    push(5).await.unwrap();
    std::mem::forget(next(&mut worker).await);
    std::mem::forget(worker);

    push(6).after(AGES).expires_after(2 * AGES).await.unwrap();
    push(7).unique("invoice 7").priority(Priority::High).group("acme").await.unwrap();
    push(8).headers(headers()).attempts(300).retry_after(MOMENT..=AGES).await.unwrap();
    push(9).remember(AGES).after(AGES).await.unwrap();
    queue.cancel(JobId(9)).await.unwrap();
}

// ---- Local queues. ----

async fn keeper() -> ! {
    let node = alone(true).await;
    let guest = guest().await;
    write_local_states(&node, &guest, "mails").await;

    let print = guest.local_queue::<Mail>("Print/A4").await.unwrap();
    push_all(&print, 1..=2).await;
    let name = Namespace::new("Print/A4").unwrap();
    for (_, result) in guest.change_queue(&name, QueueChange::Pause).await {
        result.unwrap();
    }

    export(ALONE, "mails", "mails.jsonl").await;
    export(ALONE, "Print/A4", "print.jsonl").await;
    crash().await
}

async fn program() -> ! {
    let node = alone(false).await;
    write_local_states(&node, &node, "mails").await;

    let here = node.local_queue::<Mail>("paused-here").await.unwrap();
    push_all(&here, 1..=2).await;
    here.pause();

    let replicated = node.jobs::<Mail>("paused-with-replicated").attempts(7).await.unwrap();
    replicated.push(mail(1)).id(JobId(1)).await.unwrap();
    replicated.pause().await.unwrap();
    let inherited = node.local_queue::<Mail>("paused-with-replicated").attempts(3).await.unwrap();
    push_all(&inherited, 2..=3).await;

    let empty = node.local_queue::<Mail>("empty").attempts(4).await.unwrap();
    push_all(&empty, 1..=1).await;
    assert!(empty.discard(JobId(1)));

    for name in ["mails", "paused-here", "paused-with-replicated"] {
        export(ALONE, name, &format!("{name}.jsonl")).await;
    }
    crash().await
}

/// Leaves jobs in all states on the disk of `home`. The ids are not in the order of the pushes.
async fn write_local_states(home: &Node, producer: &Node, name: &str) {
    let queue = producer.local_queue::<Mail>(name).attempts(5).retry_after(AGES..=AGES);
    let queue = queue.await.unwrap();
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let mut worker = producer.worker::<Mail>(name).at_once(1).await.unwrap();

    push(1).await.unwrap();
    next(&mut worker).await.done();
    push(2).unique("invoice 2").await.unwrap();
    next(&mut worker).await.retry_in(MOMENT);
    next(&mut worker).await.refuse("no such user");
    push(3).await.unwrap();
    next(&mut worker).await.fail("mailbox full");
    push(4).await.unwrap();
    std::mem::forget(next(&mut worker).await);
    std::mem::forget(worker);

    push(5).after(AGES).await.unwrap();
    push(8).unique("invoice 8").await.unwrap();
    push(7).headers(headers()).await.unwrap();
    push(6).await.unwrap();
    until(async || local_counts(home, name).await == [3, 2, 1, 1]).await;
}

/// Stops a move after the founders have committed its second page, and before the disk has noted that.
///
/// | jobs | at the founders | on the disk |
/// |---|---|---|
/// | 1 | done | yes |
/// | 2, 3 | waiting, failed | yes |
/// | 4, 5 | no | running |
/// | 6, 7 | delayed | only in `receipts` |
/// | 8 | a keeper has passed it on | a program has pushed it after the plan |
async fn moving(is_own: bool) -> ! {
    let node = alone(!is_own).await;
    let producer = if is_own { node.clone() } else { guest().await };
    let queue = producer.local_queue::<Mail>("mails").attempts(5).await.unwrap();
    let push = |id| queue.push(mail(id)).id(JobId(id)).headers(headers());

    // Running jobs move only once their attempts end, which makes a second page of a few jobs.
    let mut worker = producer.worker::<Mail>("mails").at_once(5).await.unwrap();
    let mut running = Vec::new();
    for id in 1..=5 {
        push(id).await.unwrap();
        running.push(next(&mut worker).await);
    }
    drop(worker);
    push(6).after(AGES).await.unwrap();
    push(7).after(AGES).unique("invoice 7").await.unwrap();

    let replicated = producer.jobs::<Mail>("mails").await.unwrap();
    let dir = Path::new("node/queues/mails");
    until(async || dir.join("receipts").exists()).await;
    until(async || local_counts(&node, "mails").await == [0, 0, 5, 0]).await;

    // The next receipts cannot be written, and the warning about that stops the mover. See `Log`.
    fs::create_dir(dir.join("receipts.new")).unwrap();
    running.remove(0).retry_in(MOMENT);
    running.remove(0).retry_in(MOMENT);
    running.remove(0).refuse("no such user");
    until(async || IS_MOVER_STOPPED.load(Ordering::SeqCst)).await;
    fs::remove_dir(dir.join("receipts.new")).unwrap();
    assert_eq!(replicated.counts().await.unwrap().failed, 1, "the page is split: repeat this");

    // Only its receipt keeps this job from arriving again.
    let mut worker = producer.worker::<Mail>("mails").at_once(1).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(job.id(), JobId(1));
    drop(worker);
    job.done();
    assert_eq!(replicated.outcome(JobId(1)).await.unwrap(), JobEnd::Done);

    push(8).await.unwrap();
    crash().await
}

/// More jobs than a move takes at a time.
async fn numbers() -> ! {
    let node = alone(false).await;
    let queue = node.local_queue::<u64>("numbers").await.unwrap();
    for number in 1..=1200 {
        queue.push(number).id(JobId(number.into())).await.unwrap();
    }
    crash().await
}

/// The kernel cuts the write of the fourth job short, and ends the process.
async fn torn() -> ! {
    let node = alone(false).await;
    let queue = node.local_queue::<Mail>("mails").await.unwrap();
    push_all(&queue, 1..=3).await;

    let mut limit = process::Command::new("prlimit");
    limit.args(["--fsize=4096", "--pid", &process::id().to_string()]);
    assert!(limit.status().unwrap().success());
    let result = queue.push(long_mail(4, 8000)).id(JobId(4)).await;
    panic!("the process has survived: {:?}", result.is_ok());
}

/// On a small disk, segments have 256 KiB, and a job above 64 KiB begins a new one.
async fn segments() -> ! {
    let node = alone(false).await;
    let queue = node.local_queue::<Mail>("mails").retry_after(AGES..=AGES).await.unwrap();
    let mut worker = node.worker::<Mail>("mails").at_once(1).await.unwrap();

    // A compaction removes the first segment, and copies this job out of it.
    queue.push(mail(1)).id(JobId(1)).unique("invoice 1").await.unwrap();
    next(&mut worker).await.refuse("no such user");
    for id in 100..120 {
        queue.push(long_mail(id, 20_000)).id(JobId(id)).await.unwrap();
        next(&mut worker).await.done();
    }
    drop(worker);
    until(async || !Path::new("node/queues/mails/0000000001.log").exists()).await;

    push_all(&queue, 2..=4).await;
    queue.push(long_mail(5, 70_000)).id(JobId(5)).await.unwrap();
    queue.push(mail(6)).id(JobId(6)).headers(headers()).await.unwrap();
    queue.push(long_mail(7, 70_000)).id(JobId(7)).await.unwrap();
    push_all(&queue, 8..=8).await;

    // The last segment changes jobs of an earlier one.
    let mut worker = node.worker::<Mail>("mails").at_once(1).await.unwrap();
    next(&mut worker).await.done();
    let job = next(&mut worker).await;
    drop(worker);
    job.fail("mailbox full");
    until(async || local_counts(&node, "mails").await == [5, 1, 0, 1]).await;
    crash().await
}

/// Node 0 is lost, and another takes over its queue `taken`. Then node 1 gets the queue `held`, with one copy.
async fn copies() -> ! {
    let cluster = Cluster::start(3).data_dir(".");
    let cluster = cluster.config(|config| config.times.lane = Duration::from_secs(3)).await;

    let taken = cluster.node(0).local_queue::<Mail>("taken").copies(2).await.unwrap();
    taken.push(mail(31)).id(JobId(31)).headers(headers()).await.unwrap();
    drop(taken);
    cluster.kill(0).await;
    let waiting = async |at| local_counts(&cluster.node(at), "taken").await[0];
    until(async || waiting(1).await + waiting(2).await == 1).await;

    let held = cluster.node(1).local_queue::<Mail>("held").copies(1).await.unwrap();
    held.push(mail(41)).id(JobId(41)).headers(headers()).await.unwrap();
    held.push(mail(42)).id(JobId(42)).unique("invoice 42").await.unwrap();
    held.push(mail(43)).id(JobId(43)).after(AGES).await.unwrap();
    crash().await
}

/// The id 1 has two contents, the id 2 has one content twice, and the jobs 3 and 4 have one key.
async fn two_homes() -> ! {
    let cluster = Cluster::start(2).data_dir(".").await;
    for (at, content, keyed) in [(0, 100, 3), (1, 101, 4)] {
        let queue = cluster.node(at).local_queue::<Mail>("mails").await.unwrap();
        queue.push(mail(content)).id(JobId(1)).await.unwrap();
        queue.push(mail(2)).id(JobId(2)).await.unwrap();
        queue.push(mail(keyed)).id(JobId(keyed)).unique("invoice").await.unwrap();
    }
    crash().await
}

// ---- What the scenes share. ----

fn mail(id: u128) -> Mail {
    Mail { to: format!("user{id}@example.org"), number: id as u32 }
}

fn long_mail(id: u128, len: usize) -> Mail {
    Mail { to: "x".repeat(len), number: id as u32 }
}

fn headers() -> Headers {
    Headers::from_iter([("tenant", "acme")])
}

async fn alone(is_keeper: bool) -> Node {
    let mut node = Node::builder(ALONE).cluster("kept").data_dir("node");
    if is_keeper {
        node = node.keep_queues();
    }
    node.start().await.unwrap()
}

async fn guest() -> Node {
    Node::builder("127.0.0.1:0").cluster("kept").founders([ALONE]).join().start().await.unwrap()
}

async fn push_all(queue: &Queue<Mail>, ids: impl Iterator<Item = u128>) {
    for id in ids {
        queue.push(mail(id)).id(JobId(id)).await.unwrap();
    }
}

async fn next(worker: &mut Worker<Mail>) -> Job<Mail> {
    worker.recv().await.unwrap().unwrap()
}

/// Returns how many jobs on the disk of a node are waiting, delayed, running and failed.
async fn local_counts(node: &Node, name: &str) -> [usize; 4] {
    for queue in node.queues_at(node.id()).try_status().await.unwrap() {
        if queue.name.as_str() == name && !queue.is_replicated {
            let jobs = queue.jobs;
            return [jobs.waiting, jobs.delayed, jobs.running, jobs.failed];
        }
    }
    [0; 4]
}

async fn until(is_reached: impl AsyncFn() -> bool) {
    while !is_reached().await {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn export(founder: &str, queue: &str, file: &str) {
    fs::write(file, command(founder, &["jobs", queue, "--export"]).await).unwrap();
}

async fn command(founder: &str, args: &[&str]) -> Vec<u8> {
    let mut command = process::Command::new(env::var("PROGRAM").unwrap());
    command.args(args).args(["--cluster", "kept", "--listen", "127.0.0.1:0", "--peers", founder]);
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

async fn crash() -> ! {
    // The outcomes of local jobs are fsynced within a second.
    sleep(Duration::from_secs(2)).await;
    process::exit(0)
}

/// Writes to stderr, and never returns to a mover that warns about its receipts.
struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if String::from_utf8_lossy(line).contains("cannot write down the receipts") {
            IS_MOVER_STOPPED.store(true, Ordering::SeqCst);
            block_in_place(|| std::thread::sleep(AGES));
        }
        io::stderr().write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
