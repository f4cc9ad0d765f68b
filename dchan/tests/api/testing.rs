//! `dchan::testing`, as applications use it.

use std::{
    env,
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use dchan::{NotReady, ReceiptError, RecvError, testing::Cluster};
use dchan_test_support::Wait;
use tokio::{
    runtime::{Builder, Handle},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Time costs nothing here: whatever is to happen does so in an hour.
const WAIT: Wait = Wait::at_most(secs(3600));

#[tokio::test(start_paused = true)]
async fn a_job_of_a_killed_process_goes_to_another_worker() {
    let cluster = Cluster::start(3).await;
    let sender = cluster.node(0).sender::<u64>("jobs").at_least_once().await.unwrap();
    let mut first = cluster.node(1).worker::<u64>("jobs").await.unwrap();
    WAIT.soon("a worker", sender.send(7)).await.unwrap();
    let job = WAIT.soon("the job", first.recv()).await.unwrap().unwrap();
    cluster.kill(1).await;
    let killed = Instant::now();
    // The process would be gone, and its last word with it.
    assert!(!WAIT.soon("an answer", job.done().into_future()).await);
    assert!(WAIT.soon("the end", first.recv()).await.unwrap().is_none());
    let mut second = cluster.node(2).worker::<u64>("jobs").await.unwrap();
    let job = WAIT.soon("the job again", second.recv()).await.unwrap().unwrap();
    assert_eq!((*job, job.attempt()), (7, 2));
    // Its port is closed: nobody waits for `times.lane`.
    assert!(killed.elapsed() < secs(3), "{:?}", killed.elapsed());
    job.done();
    WAIT.soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_fails_is_silent() {
    let cluster = Cluster::start(2).await;
    let sender = cluster.node(0).sender::<u64>("numbers").await.unwrap();
    let _receiver = cluster.node(1).receiver::<u64>("numbers").await.unwrap();
    let mut receipt = WAIT.soon("a receiver", sender.send_tracked(7)).await.unwrap();
    cluster.isolate(1);
    cluster.kill(1).await;
    let killed = Instant::now();
    assert_eq!(WAIT.soon("the receipt", receipt.taken()).await, Err(ReceiptError::Unknown));
    let elapsed = killed.elapsed();
    assert!((secs(25)..secs(40)).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_restarted_is_the_same_one() {
    let cluster = Cluster::start(2).await;
    let first = cluster.node(1);
    let mut lost = first.receiver::<u64>("numbers").await.unwrap();
    // The killed process may get a message before it is known to be gone.
    let sender = cluster.node(0).sender::<u64>("numbers").at_least_once().await.unwrap();
    for at in 1..4 {
        let node = cluster.restart(1).await;
        assert_eq!((node.id(), node.addr()), (first.id(), first.addr()));
        assert_eq!(WAIT.soon("the end", lost.recv()).await, Err(RecvError::NodeStopped));
        let mut receiver = node.receiver::<u64>("numbers").await.unwrap();
        WAIT.soon("the receiver", sender.send(at)).await.unwrap();
        assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(at)));
        // Or it would be sent again.
        WAIT.soon("flush", sender.flush()).await.unwrap();
        lost = receiver;
    }
    // So does one that was shut down, and one whose machine had failed.
    cluster.node(1).shutdown().await.unwrap();
    cluster.restart(1).await;
    cluster.isolate(1);
    cluster.kill(1).await;
    let mut receiver = cluster.restart(1).await.receiver::<u64>("numbers").await.unwrap();
    WAIT.soon("the receiver", sender.send(9)).await.unwrap();
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(9)));
}

#[tokio::test(start_paused = true)]
async fn channels_outlive_a_partition() {
    let cluster = Cluster::start(3).await;
    let sender = cluster.node(0).sender::<u64>("numbers").await.unwrap();
    let mut receiver = cluster.node(1).receiver::<u64>("numbers").await.unwrap();
    WAIT.soon("the receiver", sender.send(0)).await.unwrap();
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(0)));
    cluster.partition(0, 1);
    sender.send(1).await.unwrap();
    assert!(timeout(secs(20), receiver.recv()).await.is_err(), "nothing comes through");
    cluster.heal(1, 0);
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(1)));
    cluster.cut(0, 1);
    sender.send(2).await.unwrap();
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(2)));
    WAIT.soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_opens_nothing_and_comes_back() {
    let cluster = Cluster::start(3).await;
    let [here, there] = [0, 2].map(|at| cluster.node(at));
    let mut open = there.receiver::<u64>("open").await.unwrap();
    cluster.isolate(2);
    assert_eq!(there.health().reasons, [NotReady::NoQuorum]);
    let opening = tokio::spawn(there.receiver::<u64>("new").into_future());
    sleep(secs(9)).await;
    assert!(here.view().borrow().nodes.contains_key(&there.id()));
    sleep(secs(2)).await;
    let view = here.view().borrow().clone();
    assert!(!view.nodes.contains_key(&there.id()) && view.receivers.is_empty(), "{view:?}");
    assert!(!opening.is_finished());
    // Where it is, nothing has changed.
    assert_eq!(there.view().borrow().receivers.len(), 1);
    cluster.reconnect(2);
    let mut new = WAIT.soon("the receiver opens", opening).await.unwrap().unwrap();
    for (name, receiver) in [("open", &mut open), ("new", &mut new)] {
        let sender = here.sender::<u64>(name).await.unwrap();
        WAIT.soon("the receiver", sender.send(7)).await.unwrap();
        assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(7)));
    }
    assert!(there.health().ready, "{}", there.health());
}

#[tokio::test(start_paused = true)]
async fn a_day_passes_and_everything_is_there() {
    let cluster = Cluster::start(2).config(|config| {
        let times = &mut config.times;
        (times.heartbeat, times.suspect) = (secs(60), secs(200));
        (times.silence, times.lane) = (secs(600), secs(3600));
    });
    let cluster = cluster.await;
    let sender = cluster.node(0).sender::<u64>("numbers").await.unwrap();
    let mut receiver = cluster.node(1).receiver::<u64>("numbers").await.unwrap();
    for number in 0..2 {
        WAIT.soon("the receiver", sender.send(number)).await.unwrap();
        assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(number)));
        sleep(secs(24 * 3600)).await;
    }
    assert!(cluster.node(0).health().ready && cluster.node(1).health().ready);
}

/// When which node took which message of which channel.
type Seen = Vec<(Duration, usize, &'static str, u64)>;

const CHANNELS: [&str; 3] = ["a", "b", "c"];
const COUNT: u64 = 200;

fn receive(cluster: &Cluster, at: usize, seen: &Arc<Mutex<Seen>>) {
    let start = Instant::now();
    for name in CHANNELS {
        let (node, seen) = (cluster.node(at), seen.clone());
        cluster.spawn(at, async move {
            let mut receiver = node.receiver::<u64>(name).await.unwrap();
            while let Some(number) = receiver.recv().await.unwrap() {
                seen.lock().unwrap().push((start.elapsed(), at, name, number));
            }
        });
    }
}

/// Asks two servers, several at a time.
async fn call(cluster: &Cluster, seen: &Arc<Mutex<Seen>>) -> JoinHandle<()> {
    let start = Instant::now();
    for at in [1, 2] {
        let server = cluster.node(at).serve("node", move |_: u64| async move { at }).await.unwrap();
        cluster.spawn(at, async move {
            std::future::pending::<()>().await;
            drop(server);
        });
    }
    let (client, seen) =
        (cluster.node(0).client::<u64, usize>("node").await.unwrap(), seen.clone());
    cluster.spawn(0, async move {
        let mut calls = JoinSet::new();
        for number in 0..COUNT {
            let (client, seen) = (client.clone(), seen.clone());
            calls.spawn(async move {
                let at = client.call(number).await.unwrap();
                seen.lock().unwrap().push((start.elapsed(), at, "call", number));
            });
            sleep(Duration::from_millis(3)).await;
        }
        calls.join_all().await;
    })
}

/// Three nodes on a network that is slow, and breaks again and again.
async fn run(seed: u64) -> Seen {
    let cluster = Cluster::start(3).seed(seed).await;
    cluster.delay(Duration::from_millis(1)..Duration::from_millis(50));
    cluster.cut_every(100);
    let seen = Arc::new(Mutex::new(Seen::new()));
    receive(&cluster, 1, &seen);
    receive(&cluster, 2, &seen);
    let calling = call(&cluster, &seen).await;
    let senders = CHANNELS.map(|name| {
        let node = cluster.node(0);
        cluster.spawn(0, async move {
            let sender = node.sender::<u64>(name).at_least_once().await.unwrap();
            for number in 0..COUNT {
                sender.send(number).await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
            sender.flush().await.unwrap();
            sender
        })
    });
    let mut done = Vec::new();
    for sender in senders {
        done.push(sender.await.unwrap());
    }
    for name in CHANNELS {
        let seen = seen.lock().unwrap();
        let of_channel = seen.iter().filter(|(_, _, channel, _)| *channel == name);
        let mut numbers: Vec<u64> = of_channel.map(|(_, _, _, number)| *number).collect();
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..COUNT), "each arrives once");
    }
    WAIT.soon("the answers", calling).await.unwrap();
    // What becomes of these depends on chance even more.
    cluster.kill(1).await;
    for sender in done {
        WAIT.soon("a receiver", sender.send(COUNT)).await.unwrap();
        cluster.restart(1).await;
        receive(&cluster, 1, &seen);
        WAIT.soon("flush", sender.flush()).await.unwrap();
    }
    std::mem::take(&mut seen.lock().unwrap())
}

/// As a test does that is run again.
fn run_anew(seed: u64) -> Seen {
    let run = move || {
        let mut runtime = Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(run(seed))
    };
    thread::spawn(run).join().unwrap()
}

/// It fails if core iterates over a `HashMap`, or if two futures of a `select!` that is not `biased` draw random
/// numbers.
#[test]
fn the_same_seed_gives_the_same_run() {
    let first = run_anew(7);
    assert!(first.len() > 3 * COUNT as usize);
    let again = run_anew(7);
    // Not all of them in a message.
    let difference = first.iter().zip(&again).find(|(first, again)| first != again);
    assert_eq!((difference, first.len()), (None, again.len()));
    assert!(first != run_anew(8));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_dropped_leaves_no_task() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    let cluster = Cluster::start(3).await;
    // What the application still has keeps nothing alive.
    let node = cluster.node(0);
    let sender = node.sender::<u64>("numbers").await.unwrap();
    let mut receiver = cluster.node(1).receiver::<u64>("numbers").await.unwrap();
    WAIT.soon("the receiver", sender.send(1)).await.unwrap();
    cluster.spawn(2, std::future::pending::<()>());
    cluster.kill(2).await;
    cluster.spawn(1, std::future::pending::<()>());
    cluster.isolate(0);
    assert!(tasks() > before);
    drop(cluster);
    WAIT.soon("the end of all tasks", async {
        while tasks() > before {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(!node.health().live && sender.is_closed());
    assert_eq!(receiver.recv().await, Err(RecvError::NodeStopped));
}

/// Runs itself as a process of its own, which fails.
#[tokio::test]
async fn a_test_that_fails_says_the_seed() {
    const FAILS: &str = "DCHAN_TEST_FAILS";
    if env::var_os(FAILS).is_some() {
        let cluster = Cluster::start(1).await;
        panic!("the seed is {}", cluster.seed());
    }
    let name = "api::testing::a_test_that_fails_says_the_seed";
    let mut test = Command::new(env::current_exe().unwrap());
    test.args(["--exact", name, "--nocapture"])
        .env(FAILS, "1")
        .env("DCHAN_SEED", "4711");
    let output = test.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(
        said.contains("the seed is 4711") && said.contains("DCHAN_SEED=4711 repeats"),
        "{said}"
    );
}

#[tokio::test]
#[should_panic(expected = "there is no node 2: the cluster has 2 nodes, from 0 on")]
async fn a_node_that_is_not_there_is_named() {
    Cluster::start(2).await.node(2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_back_does_not_bring_back_another() {
    let cluster = Cluster::start(3).await;
    let sender = cluster.node(1).sender::<u64>("numbers").await.unwrap();
    let mut receiver = cluster.node(2).receiver::<u64>("numbers").await.unwrap();
    WAIT.soon("the receiver", sender.send(0)).await.unwrap();
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(0)));
    cluster.isolate(1);
    cluster.isolate(2);
    cluster.reconnect(1);
    WAIT.soon("the lane", sender.send(1)).await.unwrap();
    assert!(timeout(secs(5), receiver.recv()).await.is_err(), "its cable is still pulled");
    cluster.reconnect(2);
    assert_eq!(WAIT.soon("the message", receiver.recv()).await, Ok(Some(1)));
}
