//! Servers and workers where calls or jobs keep failing are left alone for a while, in virtual time.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use futures::StreamExt;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{
    tests::jobs::{kill, soon},
    tests::node,
    *,
};
use crate::{CallError, Client, MemoryNetwork, Server, StaticMembership};

const STEP: Duration = Duration::from_millis(10);

/// Whether each of some servers or workers fails, and how often it was tried.
#[derive(Clone, Default)]
struct Targets(Arc<[Target; 3]>);

#[derive(Default)]
struct Target {
    fails: AtomicBool,
    tried: AtomicUsize,
}

impl Targets {
    fn set_failing(&self, at: usize, fails: bool) {
        self.0[at].fails.store(fails, SeqCst);
    }

    /// Counts an attempt. Returns whether it fails.
    fn try_at(&self, at: usize) -> bool {
        self.0[at].tried.fetch_add(1, SeqCst);
        self.0[at].fails.load(SeqCst)
    }

    /// How often this one was tried since the last call.
    fn tried(&self, at: usize) -> usize {
        self.0[at].tried.swap(0, SeqCst)
    }

    /// Opens a server on a node.
    async fn serve(&self, node: &Node, at: usize) -> Server {
        let targets = self.clone();
        let handler = move |()| {
            let fails = targets.try_at(at);
            async move {
                assert!(!fails, "this server fails");
                at
            }
        };
        node.serve("at", handler).await.unwrap()
    }

    /// Opens a worker on a node.
    async fn work(&self, node: &Node, at: usize) {
        let (mut worker, targets) =
            (node.worker::<u64>("jobs").at_once(4).await.unwrap(), self.clone());
        tokio::spawn(async move {
            while let Ok(Some(job)) = worker.recv().await {
                if targets.try_at(at) {
                    job.fail("this worker fails");
                } else {
                    sleep(STEP / 10).await;
                    job.done();
                }
            }
        });
    }
}

async fn nodes(seed: u64) -> Vec<Node> {
    let (network, list) = (MemoryNetwork::new(seed), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    nodes
}

async fn client(node: &Node, servers: usize) -> Client<(), usize> {
    let client = node.client("at").await.unwrap();
    soon("servers", client.wait_for_servers(servers)).await.unwrap();
    client
}

/// How often `act`, which is repeated all the time, has tried the target `at` in each of some times of half a second.
async fn attempts_at<F: Future<Output = ()>>(
    targets: &Targets,
    at: usize,
    times: usize,
    act: impl Fn() -> F,
) -> Vec<usize> {
    targets.tried(at);
    let mut attempts = Vec::new();
    for _ in 0..times {
        let end = Instant::now() + Duration::from_millis(500);
        while Instant::now() < end {
            soon("the others", act()).await;
            sleep(STEP).await;
        }
        attempts.push(targets.tried(at));
    }
    attempts
}

/// There are five attempts, one after a second, and the next ones after two, four and more seconds.
fn assert_pauses_double(attempts: &[usize]) {
    assert_eq!(attempts.iter().sum::<usize>(), 5 + 4, "{attempts:?}");
    assert_eq!(attempts[0], 5, "{attempts:?}");
    let trials: Vec<_> = (1..attempts.len()).filter(|at| attempts[*at] > 0).collect();
    for (trial, expected) in trials.iter().zip([2, 6, 14, 30]) {
        assert!((expected..=expected + 2).contains(trial), "{attempts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_keeps_failing_gets_one_call_after_each_pause() {
    let nodes = nodes(1).await;
    // The failing server is in another process, and then in that of the client.
    for failing in [1, 0] {
        let targets = Targets::default();
        let mut servers = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            servers.push(targets.serve(node, at).await);
        }
        targets.set_failing(failing, true);
        let client = client(&nodes[0], 3).await;
        let call = || async { drop(client.call(()).await) };
        assert_pauses_double(&attempts_at(&targets, failing, 40, call).await);
        // Who asks all servers asks this one, too.
        assert_eq!(soon("answers", client.call_all(()).count()).await, 3);
        assert_eq!(targets.tried(failing), 1);
        // Once it has answered, it gets its share.
        targets.set_failing(failing, false);
        sleep(Duration::from_secs(31)).await;
        let shares = attempts_at(&targets, failing, 4, call).await;
        assert!(shares.iter().all(|share| *share > 8), "{shares:?}");
        for server in servers {
            soon("the server's end", server.close()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_keeps_failing_gets_one_job_after_each_pause() {
    for failing in [1, 0] {
        let (nodes, targets) = (nodes(1).await, Targets::default());
        for (at, node) in nodes.iter().enumerate() {
            targets.work(node, at).await;
        }
        targets.set_failing(failing, true);
        let sender = nodes[0].sender::<u64>("jobs").at_least_once().await.unwrap();
        soon("workers", sender.wait_for_receivers(3)).await.unwrap();
        let send = || async { sender.send(0).await.unwrap() };
        assert_pauses_double(&attempts_at(&targets, failing, 40, send).await);
        targets.set_failing(failing, false);
        sleep(Duration::from_secs(31)).await;
        let shares = attempts_at(&targets, failing, 4, send).await;
        assert!(shares.iter().all(|share| *share > 8), "{shares:?}");
        soon("flush", sender.flush()).await.unwrap();
    }
}

/// Neither while all fail, nor when the last that did not is gone.
#[tokio::test(start_paused = true)]
async fn no_call_waits_for_the_end_of_a_pause() {
    let (nodes, targets) = (nodes(1).await, Targets::default());
    let mut servers = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        servers.push(targets.serve(node, at).await);
        targets.set_failing(at, true);
    }
    let client = client(&nodes[0], 3).await;
    for _ in 0..100 {
        let failed = timeout(STEP, client.call(())).await.expect("all fail, and one is asked");
        assert_eq!(failed, Err(CallError::Panicked));
    }
    targets.set_failing(2, false);
    soon("an answer", async { while client.call(()).await.is_err() {} }).await;
    for _ in 0..20 {
        assert_eq!(client.call(()).await, Ok(2), "the others are left alone");
    }
    targets.set_failing(0, false);
    targets.set_failing(1, false);
    kill(&nodes[2]).await;
    let began = Instant::now();
    // The request may have been on its way to the last one.
    soon("another server", async { while client.call(()).await.is_err() {} }).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
}

/// Servers and workers begin to fail and recover all the time, and several of each may fail together.
async fn all_calls_and_jobs_end(seed: u64) {
    let (nodes, mut rng) = (nodes(seed).await, fastrand::Rng::with_seed(seed));
    let (calls, jobs, mut servers) = (Targets::default(), Targets::default(), Vec::new());
    for (at, node) in nodes.iter().enumerate() {
        servers.push(calls.serve(node, at).await);
        jobs.work(node, at).await;
    }
    let client = client(&nodes[0], 3).await;
    let sender = nodes[0].sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("workers", sender.wait_for_receivers(3)).await.unwrap();
    for round in 0..200 {
        for targets in [&calls, &jobs] {
            if rng.u8(..10) == 0 {
                targets.set_failing(rng.usize(..3), rng.bool());
            }
        }
        let called = timeout(10 * STEP, client.call(())).await;
        assert!(called.is_ok(), "seed {seed}, round {round}: a call waits");
        let sent = timeout(10 * STEP, sender.send(round)).await;
        assert!(sent.is_ok(), "seed {seed}, round {round}: a job waits");
        sleep(rng.u32(..20) * STEP).await;
    }
    (0..3).for_each(|at| jobs.set_failing(at, false));
    let flushed = timeout(Duration::from_secs(60), sender.flush()).await;
    assert_eq!(flushed, Ok(Ok(())), "seed {seed}");
    assert_eq!(sender.ledger().taken, 200, "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn failures_hold_up_nothing() {
    for seed in 0..20 {
        all_calls_and_jobs_end(seed).await;
    }
}
