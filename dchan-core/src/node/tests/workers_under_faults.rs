//! Workers that fail in every way, in virtual time. Each job is done, and only jobs that were being processed during a
//! crash are repeated.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::node::{
    Node,
    tests::cluster::{kill, node, remove},
};
use crate::{DeadLetter, Job, MemoryNetwork, StaticMembership, Worker};

const PRODUCERS: u64 = 3;
const WORKERS: u64 = 3;
const JOBS: u64 = 40;
/// How often the workers let one job fail. Without a limit, mere chance would now and then use up all its attempts.
const MAX_FAILURES: u32 = 8;
/// In virtual time.
const PATIENCE: Duration = Duration::from_secs(600);

/// How often each job was done.
type DoneJobs = Arc<Mutex<BTreeMap<u64, u32>>>;

/// Processes a job. One in three fails.
async fn deal_with(job: Job<u64>, mut rng: Rng, done: DoneJobs) {
    let time = Duration::from_millis(rng.u64(0..60));
    let ways = if job.attempt() <= MAX_FAILURES { 0..30 } else { 9..30 };
    match rng.u8(ways) {
        0..3 => sleep(time).await,
        3..5 => panic!("this is one of the ways"),
        5..7 => job.retry(),
        7..9 => {
            let _cancelled = timeout(time / 2, async {
                sleep(time).await;
                drop(job);
            })
            .await;
        }
        _ => {
            sleep(time).await;
            *done.lock().entry(*job).or_default() += 1;
            job.done();
        }
    }
}

/// Processes jobs for some time.
async fn work(worker: &mut Worker<u64>, time: Duration, rng: &mut Rng, done: &DoneJobs) {
    let working = async {
        while let Ok(Some(job)) = worker.recv().await {
            tokio::spawn(deal_with(job, rng.fork(), done.clone()));
        }
    };
    let _time_is_over = timeout(time, working).await;
}

/// Runs a worker on nodes that are shut down or killed, one after another.
async fn host(
    network: MemoryNetwork,
    list: Arc<StaticMembership>,
    at: u64,
    mut rng: Rng,
    crashes: bool,
    done: DoneJobs,
) {
    for life in 0.. {
        let there: Node = node(&network, &list, &format!("w{at}-{life}:1")).await;
        for _ in 0..rng.u8(1..4) {
            let slots = rng.usize(1..5);
            let mut worker = there.worker::<u64>("jobs").at_once(slots).await.unwrap();
            let time = Duration::from_millis(rng.u64(0..2000));
            work(&mut worker, time, &mut rng, &done).await;
        }
        if crashes && rng.bool() {
            kill(&there).await;
            // So that the other nodes do not wait for it.
            remove(&list, &there);
        } else {
            there.shutdown().await.unwrap();
        }
    }
}

/// Returns how many jobs were done more than once.
async fn storm(seed: u64, crashes: bool) -> usize {
    let rng = &mut Rng::with_seed(seed);
    let (network, list, done) =
        (MemoryNetwork::new(seed), StaticMembership::new(), DoneJobs::default());
    let mut hosts = JoinSet::new();
    for at in 0..WORKERS {
        let (network, list, done) = (network.clone(), list.clone(), done.clone());
        hosts.spawn(host(network, list, at, rng.fork(), crashes, done));
    }
    let mut producing = JoinSet::new();
    for producer in 0..PRODUCERS {
        let from = node(&network, &list, &format!("p{producer}:1")).await;
        producing.spawn(async move {
            let sender = from.sender::<u64>("jobs").at_least_once().await.unwrap();
            for job in 0..JOBS {
                sender.send(producer * JOBS + job).await.unwrap();
            }
            let flushed = sender.flush().await;
            let ledger = sender.ledger();
            assert_eq!(flushed, Ok(()), "seed {seed}: {ledger:?}");
            assert!(ledger.balances() && ledger.taken == JOBS, "{ledger}");
            drop(sender);
            from.shutdown().await.unwrap();
        });
    }
    let finished = timeout(PATIENCE, producing.join_all()).await;
    assert!(finished.is_ok(), "seed {seed}: {} of {} jobs", done.lock().len(), PRODUCERS * JOBS);
    let done = done.lock();
    assert_eq!(done.len() as u64, PRODUCERS * JOBS, "seed {seed}");
    let again: Vec<_> = done.iter().filter(|(_, times)| **times > 1).collect();
    assert!(crashes || again.is_empty(), "seed {seed}: done more than once: {again:?}");
    again.len()
}

#[tokio::test(start_paused = true)]
async fn workers_that_fail_and_stop_do_each_job_once() {
    for seed in 1..=20 {
        storm(seed, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn workers_that_are_killed_lose_no_job() {
    let mut again = 0;
    for seed in 1..=20 {
        again += storm(seed, true).await;
    }
    // Each was done when its worker died before it could report that.
    println!("{again} of {} jobs were done twice", 20 * PRODUCERS * JOBS);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_kills_its_workers_is_kept_aside() {
    const POISON: u64 = 500;
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let from = node(&network, &list, "p:1").await;
    let done = DoneJobs::default();
    let mut hosts = JoinSet::new();
    for at in 0..WORKERS {
        let (network, list, done) = (network.clone(), list.clone(), done.clone());
        hosts.spawn(async move {
            for life in 0.. {
                let there = node(&network, &list, &format!("w{at}-{life}:1")).await;
                let mut worker = there.worker::<u64>("jobs").await.unwrap();
                while let Ok(Some(job)) = worker.recv().await {
                    if *job == POISON {
                        std::mem::forget(job);
                        break;
                    }
                    *done.lock().entry(*job).or_default() += 1;
                    job.done();
                }
                // The job kills its process.
                kill(&there).await;
            }
        });
    }
    let sender = from.sender::<u64>("jobs").at_least_once().attempts(3).dead_letters("failed");
    let sender = sender.await.unwrap();
    let mut failed = from.receiver::<DeadLetter<u64>>("failed").await.unwrap();
    for job in 0..1000 {
        timeout(PATIENCE, sender.send(job)).await.unwrap().unwrap();
    }
    assert_eq!(timeout(PATIENCE, sender.flush()).await.unwrap().unwrap_err().dropped, 1);
    let letter = timeout(PATIENCE, failed.recv()).await.unwrap().unwrap().unwrap();
    assert_eq!((letter.message, letter.attempts), (POISON, 3));
    assert!(letter.reason.contains("gone"), "{}", letter.reason);
    assert_eq!((sender.ledger().taken, done.lock().len()), (999, 999));
}

#[tokio::test(start_paused = true)]
async fn no_job_waits_behind_a_long_one() {
    const PRODUCERS: u64 = 16;
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (hour, short) = (Duration::from_secs(3600), Duration::from_millis(10));
    let mut working = JoinSet::new();
    for at in 0..2 {
        let there = node(&network, &list, &format!("w{at}:1")).await;
        let mut worker = there.worker::<u64>("jobs").await.unwrap();
        working.spawn(async move {
            while let Ok(Some(job)) = worker.recv().await {
                sleep(if *job == 0 { hour } else { short }).await;
                job.done();
            }
        });
    }
    let mut producing = JoinSet::new();
    for producer in 0..PRODUCERS {
        let from = node(&network, &list, &format!("p{producer}:1")).await;
        producing.spawn(async move {
            let sender = from.sender::<u64>("jobs").await.unwrap();
            let mut receipts = Vec::new();
            for job in 0..10 {
                receipts.push(sender.send_tracked(producer * 10 + job).await.unwrap());
            }
            // All except the long one.
            for mut receipt in receipts.into_iter().skip(usize::from(producer == 0)) {
                receipt.taken().await.unwrap();
            }
        });
    }
    let begin = tokio::time::Instant::now();
    timeout(hour / 2, producing.join_all())
        .await
        .expect("the other worker does them");
    // The jobs of one worker, one after another, with a round trip between them.
    let least = short * (10 * PRODUCERS as u32 - 1);
    assert!(begin.elapsed() < least * 2, "{:?}, and {least:?} would do", begin.elapsed());
}
