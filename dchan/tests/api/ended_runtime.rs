//! Handles that outlive the runtime of their node, as those in a `static` do between tests. No operation waits for ever.

use std::{convert::Infallible, io, path::Path, time::Duration};

use dchan::{
    FounderChange, Job, JobId, JobState, Namespace, Node, QueueChange, ReplicatedQueue, every,
};
use futures::{
    FutureExt,
    future::{LocalBoxFuture, join_all},
};
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};

/// This is less than the 10 s for which a request looks for a leader.
const AT_ONCE: Duration = Duration::from_secs(8);
const HOUR: Duration = Duration::from_hours(1);
const JOB: JobId = JobId(7);

/// An operation that has not been polled yet.
struct Operation<'a> {
    text: &'static str,
    must_fail: bool,
    has_failed: LocalBoxFuture<'a, bool>,
}

/// Lists operations that must return an error.
macro_rules! fail {
    ($($operation:expr),* $(,)?) => {
        [$(Operation {
            text: stringify!($operation),
            must_fail: true,
            has_failed: async { $operation.await.is_err() }.boxed_local(),
        }),*]
    };
}

/// Lists operations that have no error to return, or that do not need the node.
macro_rules! end {
    ($($operation:expr),* $(,)?) => {
        [$(Operation {
            text: stringify!($operation),
            must_fail: false,
            has_failed: async { $operation.await }.map(|_| false).boxed_local(),
        }),*]
    };
}

/// Runs the operations at the same time. Panics with all that hang, or that succeed although they must fail.
async fn check<'a>(operations: impl IntoIterator<Item = Operation<'a>>) {
    let checks = operations.into_iter().map(async |operation| {
        match timeout(AT_ONCE, operation.has_failed).await {
            Err(_) => Some(format!("{} hangs", operation.text)),
            Ok(false) if operation.must_fail => Some(format!("{} succeeds", operation.text)),
            Ok(_) => None,
        }
    });

    let wrong: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

async fn founder(dir: &Path) -> Node {
    Node::builder("127.0.0.1:0").data_dir(dir).start().await.unwrap()
}

/// Runs a test with a founder, and then with a node without a disk. The test gets the node and its runtime.
fn with_both_kinds_of_nodes(test: fn(Node, Runtime)) {
    let dir = tempfile::tempdir().unwrap();
    let its_own = runtime();
    test(its_own.block_on(founder(&dir.path().join("ends"))), its_own);

    let lasting = runtime();
    let founder = lasting.block_on(founder(&dir.path().join("lasts")));
    let joining = Node::builder("127.0.0.1:0").founders([founder.addr().as_str()]).join();
    let its_own = runtime();
    test(its_own.block_on(joining.start()).unwrap(), its_own);
}

#[test]
fn operations_on_channels_and_calls_end() {
    with_both_kinds_of_nodes(|node, its_own| {
        let open = async {
            let receivers = (
                node.receiver::<u8>("numbers").await.unwrap(),
                node.receiver::<u8>("numbers").await.unwrap(),
                node.receiver::<u8>("numbers").await.unwrap(),
            );
            let workers = (
                node.worker::<u8>("jobs").await.unwrap(),
                node.worker::<u8>("jobs").await.unwrap(),
            );
            let servers = (
                node.serve("echo", async |number: u8| number).await.unwrap(),
                node.serve("echo", async |number: u8| number).await.unwrap(),
            );
            let sender = node.sender::<u8>("numbers").await.unwrap();
            let receipt = sender.send_tracked(1).await.unwrap();
            let client = node.client::<u8, u8>("echo").await.unwrap();
            (receivers, workers, servers, sender, receipt, client)
        };
        let (receivers, workers, servers, sender, mut receipt, client) = its_own.block_on(open);
        drop(its_own);

        let (mut one, mut many, handing_back) = receivers;
        let (mut worker, mut bulk_worker) = workers;
        let (closing, mut closed) = servers;
        let failing = fail![
            node.sender::<u8>("other"),
            node.receiver::<u8>("other"),
            node.tap::<u8>("other"),
            node.worker::<u8>("other"),
            node.worker("other").run(async |_: Job<u8>| Ok::<_, Infallible>(())),
            node.serve("other", async |number: u8| number),
            node.client::<u8, u8>("other"),
            node.channel::<u8>().0.send(1),
            node.set_tags([("zone", "a")]),
            node.remove_tags(["zone"]),
            sender.send(1),
            sender.send_tracked(1),
            sender.send_timeout(1, HOUR),
            sender.broadcast(1),
            sender.reserve(),
            sender.clone().reserve_owned(),
            sender.wait_for_receivers(9),
            receipt.taken(),
            one.recv(),
            many.recv_many(&mut Vec::new(), 9),
            worker.recv(),
            bulk_worker.recv_many(&mut Vec::new(), 9),
            client.call(1).within(HOUR),
            client.call_all(1).all(),
            client.call_all(1).out_of(1).majority(),
            client.wait_for_servers(9),
        ];
        let ending = end![
            sender.closed(),
            sender.flush(),
            sender.clone().close(),
            handing_back.hand_back(),
            closing.close(),
            closed.closed(),
        ];
        runtime().block_on(check(failing.into_iter().chain(ending)));
    });
}

#[test]
fn operations_on_queues_end() {
    with_both_kinds_of_nodes(|node, its_own| {
        let queue = its_own.block_on(node.jobs::<u8>("mails").into_future()).unwrap();
        let topic = its_own.block_on(node.topic::<u8>("events")).unwrap();
        let large = its_own.block_on(node.jobs::<String>("large").into_future()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("backup");
        its_own.block_on(node.backup(&backup).into_future()).unwrap();
        drop(its_own);

        let failing = fail![
            node.jobs::<u8>("other"),
            queue.push(1),
            queue.push(1).wait_for_room(),
            queue.push_all([1, 2]),
            queue.push_all([1, 2]).wait_for_room(),
            large.push("x".repeat(3 << 20)),
            queue.schedule("hourly", every(HOUR), 1),
            queue.unschedule("hourly"),
            queue.retain_schedules(["hourly"]),
            queue.pause_schedule("hourly"),
            queue.resume_schedule("hourly"),
            queue.run_schedule_now("hourly"),
            queue.schedules(),
            queue.unsubscribe("events"),
            queue.subscriptions(),
            queue.outcome(JOB),
            queue.cancel(JOB),
            queue.state(JOB),
            queue.counts(),
            queue.jobs(JobState::Failed, None, 9),
            queue.read(JOB),
            queue.retry(JOB),
            queue.discard(JOB),
            queue.pause(),
            queue.resume(),
            queue.is_paused(),
            queue.change(QueueChange::Resume),
            queue.delete(),
            queue.group("acme").counts(),
            queue.group("acme").jobs(JobState::Failed, None, 9),
            queue.group("acme").retry_failed(),
            queue.group("acme").cancel(),
            queue.select().count(),
            queue.select().jobs(None, 9),
            queue.select().retry(),
            queue.select().run_now(),
            queue.select().discard(),
            queue.select().cancel(),
            topic.publish(1),
            topic.publish(1).wait_for_room(),
            node.batch(JOB).counts(),
            node.batch(JOB).forget(),
            node.singleton("reaper").run(async |_| io::Result::Ok(())),
            node.backup(dir.path().join("other")),
            node.restore(&backup),
            node.resume_restored(),
        ];
        let ending = end![node.topic::<u8>("other"), node.outbox("postgres://127.0.0.1:1/a").run()];
        runtime().block_on(check(failing.into_iter().chain(ending)));
    });
}

#[test]
fn operations_on_the_cluster_end() {
    with_both_kinds_of_nodes(|node, its_own| {
        let queue = its_own.block_on(node.jobs::<u8>("pack").into_future()).unwrap();
        its_own.block_on(queue.push(1).into_future()).unwrap();
        let mut overview = node.overview();
        drop(its_own);

        let name = Namespace::new("pack").unwrap();
        let pause = serde_json::from_str(r#"{"act": "pause", "channel": "pack"}"#).unwrap();
        let failing = fail![
            node.overview().act(&pause),
            node.queues(),
            node.change_founders(FounderChange::remove(node.addr().clone())),
        ];
        let ending =
            end![node.change_queue(&name, QueueChange::Resume), node.founders(), overview.next(),];
        let other = runtime();
        other.block_on(check(failing.into_iter().chain(ending)));
        other.block_on(check(end![node.clone().shutdown()]));
    });
}

#[test]
fn operations_that_wait_already_end() {
    with_both_kinds_of_nodes(|node, its_own| {
        let opening = node.jobs("mails").at_most(1).keep_outcomes(HOUR);
        let queue: ReplicatedQueue<u8> = its_own.block_on(opening.into_future()).unwrap();
        let job = its_own.block_on(queue.push(1).into_future()).unwrap().id();
        let sender = its_own.block_on(node.sender::<u8>("nobody").into_future()).unwrap();

        let failing = fail![
            queue.outcome(job),
            queue.push(2).wait_for_room(),
            queue.push_all([3, 4]).wait_for_room(),
            node.singleton("reaper")
                .run(async |_| std::future::pending::<io::Result<()>>().await),
            sender.send(1),
        ];
        let ending = end![node.worker("idle").run(async |_: Job<u8>| Ok::<_, Infallible>(()))];

        let end_runtime = async {
            // Commands are answered in their order, so the pushes wait for room by the time of this refusal.
            queue.push(5).await.unwrap_err();
            its_own.shutdown_background();
        };
        let checking = check(failing.into_iter().chain(ending));
        runtime().block_on(async { tokio::join!(biased; checking, end_runtime) });
    });
}
