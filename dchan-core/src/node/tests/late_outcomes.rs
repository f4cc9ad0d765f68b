//! Jobs that are finished after their lane was given up.
//!
//! Node `a` sends the jobs. The first worker is on `b`, and the second on `c`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::{
    Change, Config, Faults, FlushError, Incarnation, Job, Node, NodeEntry, Receipt, Sender, Worker,
    node::tests::{
        cluster::{Cluster, kill, remove},
        jobs::{next, soon},
    },
    peers::Peer,
};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than lanes wait for a connection.
const LONG: Duration = Duration::from_secs(60);

/// Sends a job, which the first worker begins.
async fn begin(cluster: &Cluster) -> (Worker<u64>, Sender<u64>, Receipt, Job<u64>) {
    let mut worker = cluster.b.worker("jobs").await.unwrap();
    let sender = cluster.a.sender("jobs").at_least_once().await.unwrap();
    let receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
    let job = next(&mut worker).await;
    (worker, sender, receipt, job)
}

/// Cuts the first worker off from the sender for longer than their lanes wait.
async fn cut(cluster: &Cluster) {
    cluster.network.partition(cluster.a.addr(), cluster.b.addr());
    sleep(LONG).await;
}

/// Ends the cut, and waits until the nodes know how their lanes have ended.
async fn heal(cluster: &Cluster) {
    cluster.network.heal_all();
    sleep(10 * SECOND).await;
}

/// Cuts the first worker off from the sender, and removes `node`, one of these two, from the membership view. Returns
/// its entry.
async fn cut_and_remove(cluster: &Cluster, node: &Node) -> NodeEntry {
    cluster.network.partition(cluster.a.addr(), cluster.b.addr());
    sleep(10 * SECOND).await;
    remove(&cluster.list, node)
}

/// Adds the node again, and ends the cut.
async fn bring_back(cluster: &Cluster, node: &Node, entry: NodeEntry) {
    let entry = NodeEntry { incarnation: Incarnation(entry.incarnation.0 + 1), ..entry };
    cluster.list.change(&[Change::Node { id: node.id(), entry }]);
    heal(cluster).await;
}

async fn no_job(worker: &mut Worker<u64>) {
    assert!(timeout(LONG, worker.recv()).await.is_err(), "the job is done");
}

/// Checks that one job was accepted, which counts as done.
async fn is_done(sender: &Sender<u64>, receipt: &mut Receipt) {
    soon("the receipt", receipt.taken()).await.unwrap();
    soon("flush", sender.flush()).await.unwrap();
    let ledger = sender.ledger();
    let counts = (ledger.accepted, ledger.taken, ledger.in_flight);
    assert!(ledger.balances() && counts == (1, 1, 0), "{ledger}");
}

/// The only worker gets the job again when it has done it, unless that counts.
#[tokio::test(start_paused = true)]
async fn a_job_that_waits_for_another_attempt_is_done() {
    let hasty = |config: &mut Config| config.times.lane = 10 * SECOND;
    let usual = |_: &mut Config| ();
    // Both nodes give the lane up, or only one of them.
    for (sender, worker, long) in
        [(usual, usual, LONG), (hasty, usual, 15 * SECOND), (usual, hasty, 15 * SECOND)]
            as [(fn(&mut Config), fn(&mut Config), Duration); 3]
    {
        for heals_before in [false, true] {
            let cluster = Cluster::start_with([sender, worker, |_| {}]).await;
            let (mut worker, sender, mut receipt, job) = begin(&cluster).await;
            cluster.network.partition(cluster.a.addr(), cluster.b.addr());
            sleep(long).await;
            let done = if heals_before {
                heal(&cluster).await;
                job.done()
            } else {
                let done = job.done();
                cluster.network.heal_all();
                done
            };
            assert!(soon("the sender's word", done).await, "after {long:?}");
            is_done(&sender, &mut receipt).await;
            no_job(&mut worker).await;
        }
    }
}

/// A firewall that rejects the worker's connections has this effect after a second. The job has only one attempt, so it
/// would fail if the sender saw the end of the lane first.
#[tokio::test(start_paused = true)]
async fn a_job_is_done_whose_lane_only_the_worker_has_given_up() {
    let hasty = |config: &mut Config| config.times.lane = 10 * SECOND;
    for is_arrival_acknowledged in [true, false] {
        let cluster = Cluster::start_with([|_| {}, hasty, |_| {}]).await;
        let (a, b) = (cluster.a.addr(), cluster.b.addr());
        let mut worker = cluster.b.worker::<u64>("jobs").await.unwrap();
        let sender = cluster.a.sender::<u64>("jobs").at_least_once().attempts(1).await.unwrap();
        let permit = soon("a worker", sender.reserve()).await.unwrap();
        if !is_arrival_acknowledged {
            cluster.network.black_hole(b, a);
        }
        permit.send(7).unwrap();
        let job = next(&mut worker).await;
        sleep(SECOND / 2).await;

        cluster.network.partition(a, b);
        let done = job.done();
        sleep(20 * SECOND).await;
        cluster.network.heal_all();

        let flushed = soon("flush", sender.flush()).await;
        assert_eq!(flushed, Ok(()), "acknowledged: {is_arrival_acknowledged}");
        assert!(soon("the sender's word", done).await);
        no_job(&mut worker).await;
    }
}

/// The other worker fails after that, or in vain is done, too: in the sender's process or in another one.
#[tokio::test(start_paused = true)]
async fn of_two_workers_the_first_that_is_done_counts() {
    for is_here in [false, true] {
        for (is_late_first, fails) in [(true, true), (true, false), (false, false)] {
            let cluster = Cluster::start().await;
            let (mut first, sender, mut receipt, late) = begin(&cluster).await;
            first.close();
            cut(&cluster).await;
            let other = if is_here { &cluster.a } else { &cluster.c };
            let mut second = other.worker::<u64>("jobs").await.unwrap();
            let again = next(&mut second).await;
            assert_eq!((*again, again.attempt()), (7, 2));
            heal(&cluster).await;
            if !is_late_first {
                assert!(soon("the sender's word", again.done()).await);
                assert!(!soon("the sender's word", late.done()).await);
            } else {
                assert!(soon("the sender's word", late.done()).await);
                soon("the receipt", receipt.taken()).await.unwrap();
                if fails {
                    again.fail("the disk is full");
                } else {
                    assert!(!soon("the sender's word", again.done()).await, "here: {is_here}");
                }
            }
            is_done(&sender, &mut receipt).await;
            no_job(&mut second).await;
        }
    }
}

/// For a node that does not notice that it is cut off, as if its process was frozen.
fn unaware(config: &mut Config) {
    config.times.lane = 7200 * SECOND;
}

/// Raft removes a silent node, which registers again when it is back.
#[tokio::test(start_paused = true)]
async fn a_late_job_counts_although_its_node_was_removed_from_the_view() {
    for (is_late_first, done_before) in [(true, false), (true, true), (false, false)] {
        let cluster = Cluster::start_with([|_| {}, unaware, |_| {}]).await;
        let (_first, sender, mut receipt, late) = begin(&cluster).await;
        let mut second = cluster.c.worker::<u64>("jobs").await.unwrap();
        let entry = cut_and_remove(&cluster, &cluster.b).await;
        let again = next(&mut second).await;
        sleep(LONG).await;
        let done = if done_before { Ok(late.done()) } else { Err(late) };
        let again = if is_late_first {
            Some(again)
        } else {
            assert!(soon("the sender's word", again.done()).await);
            None
        };
        sleep(LONG).await;
        bring_back(&cluster, &cluster.b, entry).await;
        let done = done.unwrap_or_else(Job::done).into_future();
        assert_eq!(timeout(SECOND, done).await, Ok(is_late_first), "done before: {done_before}");
        if let Some(again) = again {
            assert!(!soon("the sender's word", again.done()).await);
        }
        is_done(&sender, &mut receipt).await;
    }
}

/// The worker's node has forgotten nothing when the sender is back.
#[tokio::test(start_paused = true)]
async fn a_job_counts_that_is_done_while_its_sender_is_removed_from_the_view() {
    let cluster = Cluster::start_with([unaware, |_| {}, |_| {}]).await;
    let (mut worker, sender, mut receipt, job) = begin(&cluster).await;
    let entry = cut_and_remove(&cluster, &cluster.a).await;
    sleep(LONG).await;
    drop(job.done());
    sleep(LONG).await;
    bring_back(&cluster, &cluster.a, entry).await;
    is_done(&sender, &mut receipt).await;
    no_job(&mut worker).await;
}

/// Its sending node has forgotten the lane.
#[tokio::test(start_paused = true)]
async fn a_job_that_is_hours_late_does_not_count() {
    let cluster = Cluster::start_with([|_| {}, unaware, |_| {}]).await;
    let (mut worker, sender, mut receipt, late) = begin(&cluster).await;
    let entry = cut_and_remove(&cluster, &cluster.b).await;
    sleep(5400 * SECOND).await;
    let knows = |peer: &Arc<Peer>| peer.id == cluster.b.id();
    assert!(!cluster.a.inner().peers.all().iter().any(knows), "dead nodes are forgotten");
    bring_back(&cluster, &cluster.b, entry).await;
    assert_eq!(timeout(8000 * SECOND, late.done().into_future()).await, Ok(false));
    assert!(soon("the sender's word", next(&mut worker).await.done()).await);
    is_done(&sender, &mut receipt).await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_failed_elsewhere_and_waits_is_done() {
    let cluster = Cluster::start().await;
    let (_first, sender, mut receipt, late) = begin(&cluster).await;
    let flushing = tokio::spawn({
        let sender = sender.clone();
        async move { sender.flush().await }
    });
    cut(&cluster).await;
    let mut second = cluster.c.worker::<u64>("jobs").await.unwrap();
    next(&mut second).await.retry_in(3600 * SECOND);
    heal(&cluster).await;
    assert!(!flushing.is_finished() && receipt.outcome().is_none());
    assert!(soon("the sender's word", late.done()).await);
    soon("flush", flushing).await.unwrap().unwrap();
    is_done(&sender, &mut receipt).await;
    assert!(timeout(7200 * SECOND, second.recv()).await.is_err(), "the job is done");
}

/// Its sender was told so, and it goes to no other worker.
#[tokio::test(start_paused = true)]
async fn a_job_whose_outcome_was_unknown_stays_so() {
    let cluster = Cluster::start().await;
    let mut worker = cluster.b.worker::<u64>("jobs").await.unwrap();
    let sender = cluster.a.sender::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(7)).await.unwrap();
    let job = next(&mut worker).await;
    cut(&cluster).await;
    heal(&cluster).await;
    assert!(!soon("the sender's word", job.done()).await);
    assert_eq!(soon("flush", sender.flush()).await, Err(FlushError { unknown: 1, dropped: 0 }));
    let ledger = sender.ledger();
    assert!(ledger.balances() && (ledger.unknown, ledger.taken) == (1, 0), "{ledger}");
}

/// The worker's report arrives, the answer to that does not, and both nodes give the lane up.
#[tokio::test(start_paused = true)]
async fn a_job_counts_whose_report_was_answered_in_vain() {
    let cluster = Cluster::start().await;
    let (mut worker, sender, mut receipt, job) = begin(&cluster).await;
    cluster.network.black_hole(cluster.a.addr(), cluster.b.addr());
    let done = job.done();
    soon("the receipt", receipt.taken()).await.unwrap();
    cut(&cluster).await;
    heal(&cluster).await;
    assert!(soon("the sender's word", done).await);
    is_done(&sender, &mut receipt).await;
    no_job(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_job_whose_sender_is_gone_does_not_count() {
    let cluster = Cluster::start().await;
    let (_worker, _sender, _receipt, job) = begin(&cluster).await;
    cut(&cluster).await;
    kill(&cluster.a).await;
    heal(&cluster).await;
    let done = job.done();
    assert!(!timeout(LONG, done.into_future()).await.expect("an end"));
}

/// Whether the `done` of each attempt counts, by job.
type Attempts = Arc<Mutex<BTreeMap<u64, Vec<bool>>>>;

/// Processes each job for up to 50 s.
async fn work(mut worker: Worker<u64>, mut rng: Rng, attempts: Attempts) {
    while let Ok(Some(job)) = worker.recv().await {
        let (time, attempts) = (rng.u32(1..50) * SECOND, attempts.clone());
        tokio::spawn(async move {
            sleep(time).await;
            let number = *job;
            let counts = job.done().await;
            attempts.lock().entry(number).or_default().push(counts);
        });
    }
}

/// Breaks the connections of the sender at random times, for up to 50 s. In between, the workers have the time to hear
/// which jobs count: `done` says `false` if they are cut off for too long.
async fn break_connections(cluster: &Cluster, rng: &mut Rng) {
    for _ in 0..8 {
        sleep(rng.u32(10..30) * SECOND).await;
        for worker in [&cluster.b, &cluster.c] {
            match rng.u8(0..4) {
                0 => cluster.network.partition(cluster.a.addr(), worker.addr()),
                1 => cluster.network.black_hole(cluster.a.addr(), worker.addr()),
                2 => cluster.network.black_hole(worker.addr(), cluster.a.addr()),
                _ => cluster.network.cut(cluster.a.addr(), worker.addr()),
            }
        }
        sleep(rng.u32(1..50) * SECOND).await;
        cluster.network.heal_all();
    }
}

/// Returns how many attempts were in vain.
async fn storm(seed: u64) -> usize {
    const JOBS: u64 = 40;
    let rng = &mut Rng::with_seed(seed);
    let cluster = Cluster::start().await;
    let delay = Duration::from_millis(1)..Duration::from_millis(300);
    cluster.network.set_faults(Faults { delay, cut_every: 0 });
    let attempts = Attempts::default();
    for at in [&cluster.b, &cluster.c] {
        let worker = at.worker::<u64>("jobs").at_once(3).await.unwrap();
        tokio::spawn(work(worker, rng.fork(), attempts.clone()));
    }
    let sender = cluster.a.sender::<u64>("jobs").at_least_once().await.unwrap();
    let sending = async {
        for job in 0..JOBS {
            sender.send(job).await.unwrap();
        }
        sender.flush().await.unwrap();
    };
    let sending = timeout(7200 * SECOND, sending);
    let (sent, ()) = tokio::join!(sending, break_connections(&cluster, rng));
    assert!(sent.is_ok(), "seed {seed}: {}", sender.ledger());
    // Attempts that are in vain, and answers that are on their way.
    sleep(2 * LONG).await;
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.taken == JOBS, "seed {seed}: {ledger}");
    let attempts = attempts.lock();
    let counted = |attempts: &Vec<bool>| attempts.iter().filter(|counts| **counts).count();
    let wrong: Vec<_> = attempts.iter().filter(|(_, attempts)| counted(attempts) != 1).collect();
    assert!(wrong.is_empty() && attempts.len() as u64 == JOBS, "seed {seed}: {wrong:?}");
    attempts.values().map(Vec::len).sum::<usize>() - JOBS as usize
}

#[tokio::test(start_paused = true)]
async fn of_all_attempts_for_a_job_one_counts() {
    let mut in_vain = 0;
    for seed in 1..=20 {
        in_vain += storm(seed).await;
    }
    assert!(in_vain > 0, "no job ran twice");
}
