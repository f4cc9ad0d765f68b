//! The slots of workers: who gets one, and who keeps none.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::future::{join, join_all};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{cluster::Cluster, node_with};
use crate::node::{
    tests::jobs::{next, soon},
    tests::{node, two},
    *,
};
use crate::{MemoryNetwork, NodeId, ReceiverId, StaticMembership};

#[tokio::test(start_paused = true)]
async fn a_sender_that_waits_gets_the_slot_of_a_worker_that_comes() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let sender = a.sender::<u64>("jobs").await.unwrap();
        let come = async {
            sleep(Duration::from_secs(1)).await;
            let mut worker = at.worker::<u64>("jobs").await.unwrap();
            next(&mut worker).await.done();
        };
        join(async { soon("a worker", sender.send(1)).await.unwrap() }, come).await;
        soon("flush", sender.flush()).await.unwrap();
    }
}

/// Sends jobs from several producers to two workers that may have `at_once` jobs each. Most producers are idle soon.
async fn crowd(seed: u64, at_once: usize, producers: u64, each: u64) {
    let (network, list) = (MemoryNetwork::new(seed), StaticMembership::new());
    let mut rng = fastrand::Rng::with_seed(seed);
    let (told, mut done) = mpsc::channel(1024);
    let most = Arc::new(AtomicUsize::new(0));
    let mut working = JoinSet::new();
    for at in 0..2 {
        let there = node(&network, &list, &format!("w{at}:1")).await;
        let mut worker = there.worker::<u64>("jobs").at_once(at_once).await.unwrap();
        let (told, most, mut rng) = (told.clone(), most.clone(), rng.fork());
        working.spawn(async move {
            let running = Arc::new(AtomicUsize::new(0));
            while let Some(job) = worker.recv().await.unwrap() {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                let (told, running) = (told.clone(), running.clone());
                let time = Duration::from_millis(rng.u64(0..50));
                tokio::spawn(async move {
                    sleep(time).await;
                    told.send(*job).await.unwrap();
                    running.fetch_sub(1, Ordering::SeqCst);
                    job.done();
                });
            }
        });
    }
    let mut senders = Vec::new();
    for producer in 0..producers {
        let from = node(&network, &list, &format!("p{producer}:1")).await;
        let sender = from.sender::<u64>("jobs").await.unwrap();
        let count = if producer == 0 { each } else { rng.u64(0..3) };
        senders.push((from, sender, count));
    }
    let sending = senders.iter().enumerate().map(|(producer, (_, sender, count))| async move {
        for job in 0..*count {
            sender.send(producer as u64 * 1000 + job).await.unwrap();
        }
    });
    let all: u64 = senders.iter().map(|(_, _, count)| count).sum();
    let took = async {
        let mut taken = BTreeMap::new();
        for _ in 0..all {
            *taken.entry(done.recv().await.unwrap()).or_insert(0) += 1;
        }
        taken
    };
    let what = format!("all jobs of seed {seed}, {at_once} at once");
    let (_, taken) = soon(&what, join(join_all(sending), took)).await;
    assert!(taken.len() as u64 == all && taken.values().all(|times| *times == 1), "{taken:?}");
    assert_eq!(most.load(Ordering::SeqCst), at_once, "seed {seed}");
    for (from, sender, _) in senders {
        soon("flush", sender.flush()).await.unwrap();
        assert_eq!(sender.ledger().in_flight, 0);
        drop(sender);
        from.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_never_has_more_jobs_than_slots_and_idle_producers_keep_none() {
    for seed in 1..=10 {
        for at_once in [1, 3] {
            crowd(seed, at_once, 7, 100).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_keeps_no_slot() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let others = [node(&network, &list, "a:1").await, node(&network, &list, "b:1").await];
    // The other worker is in another process, then in this one.
    for holder in [&others[0], &workers] {
        let mut worker = workers.worker::<u64>("jobs").await.unwrap();
        let (holds, sends) = (
            holder.sender::<u64>("jobs").await.unwrap(),
            others[1].sender::<u64>("jobs").await.unwrap(),
        );
        let permit = soon("a permit", holds.reserve()).await.unwrap();
        soon("the other's turn", sends.send(1)).await.unwrap();
        permit.send(2).unwrap();
        let first = next(&mut worker).await;
        assert_eq!((*first, holds.ledger().in_flight), (1, 1));
        first.done();
        let second = next(&mut worker).await;
        assert_eq!(*second, 2);
        second.done();
        soon("flush", holds.flush()).await.unwrap();
    }
}

/// Jobs that take long use no memory that other channels need.
#[tokio::test(start_paused = true)]
async fn large_jobs_do_not_hold_up_other_channels() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node_with(&network, &list, "a:1", |config| config.limits.retained = 1 << 20).await;
    let b = node(&network, &list, "b:1").await;

    let mut worker = b.worker::<Vec<u8>>("films").at_once(100).await.unwrap();
    let films = a.sender::<Vec<u8>>("films").at_least_once().await.unwrap();
    let film = vec![0; 200_000];
    let mut begun = Vec::new();
    // Until there is no memory left.
    while timeout(Duration::from_secs(1), films.send(film.clone())).await.is_ok() {
        begun.push(soon("a film", worker.recv()).await.unwrap().unwrap());
    }
    let held = a.metrics().retained_jobs;
    assert!(begun.len() > 4 && held.bytes >= held.limit, "{} films, {held:?}", begun.len());

    let mut receiver = b.receiver::<Vec<u8>>("news").await.unwrap();
    let news = a.sender::<Vec<u8>>("news").await.unwrap();
    for _ in 0..4 {
        soon("room for news", news.send(film.clone())).await.unwrap();
    }
    for _ in 0..4 {
        soon("news", receiver.recv()).await.unwrap().unwrap();
    }
    for film in begun {
        film.done();
    }
    soon("all films", films.flush()).await.unwrap();
    assert_eq!(a.metrics().retained.waiting, 0);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_went_elsewhere_keeps_no_slot_at_its_first_worker() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = node(&network, &list, "c:1").await;
    let d = node(&network, &list, "d:1").await;
    let mut first = c.worker::<u64>("jobs").await.unwrap();
    let rests = a.sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("a worker", rests.send(1)).await.unwrap();
    let fails = next(&mut first).await;
    let mut second = d.worker::<u64>("jobs").await.unwrap();
    let busy = b.sender::<u64>("jobs").at_least_once().await.unwrap();
    for sender in [&rests, &busy] {
        sender.wait_for_receivers(2).await.unwrap();
    }
    soon("a worker", busy.send(2)).await.unwrap();
    let long = next(&mut second).await;
    fails.fail("once");
    sleep(Duration::from_millis(100)).await;
    let sending = tokio::spawn(async move { busy.send(3).await });
    sleep(Duration::from_millis(100)).await;
    long.done();
    let (one, other) = (next(&mut first).await, next(&mut second).await);
    let mut both = [*one, *other];
    both.sort_unstable();
    assert_eq!(both, [1, 3]);
    sending.await.unwrap().unwrap();
}

/// Tells a node's router of a channel which workers are in the membership view.
fn set_listed(node: &Node, added: &[(ReceiverId, NodeId)], removed: &[ReceiverId]) {
    let view = node.view().borrow().clone();
    let router = node.inner().routers_of(&Namespace::new("jobs").unwrap())[0].clone();
    router.update(&view, added, removed);
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_was_off_the_view_gets_jobs_beside_a_long_one() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").at_once(2).await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let long = next(&mut worker).await;
    set_listed(&a, &[], &[worker.id()]);
    sleep(Duration::from_secs(1)).await;
    set_listed(&a, &[(worker.id(), b.id())], &[]);
    soon("the free slot", sender.send(2)).await.unwrap();
    next(&mut worker).await.done();
    long.done();
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_cut_has_lost_does_not_wait_for_a_long_one() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = node(&network, &list, "c:1").await;
    let mut worker = b.worker::<u64>("jobs").at_once(2).await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let _long = next(&mut worker).await;
    network.partition(a.addr(), b.addr());
    soon("the other slot", sender.send(2)).await.unwrap();
    // It is given to the connection, which loses it.
    sleep(Duration::from_millis(10)).await;
    set_listed(&a, &[], &[worker.id()]);
    let mut other = c.worker::<u64>("jobs").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    network.heal_all();
    assert_eq!(*next(&mut other).await, 2);
}

/// Longer than it takes to suspect a silent node, and shorter than `times.silence`.
const BEFORE_THE_CONNECTION_IS_DEAD: Duration = Duration::from_millis(1500);

#[tokio::test(start_paused = true)]
async fn a_sender_that_falls_silent_with_the_slots_holds_up_no_other() {
    let Cluster { network, a: silent, b: working, c: healthy, .. } = Cluster::start().await;
    let mut worker = working.worker::<u64>("jobs").at_once(4).await.unwrap();
    let first = silent.sender::<u64>("jobs").await.unwrap();
    soon("a worker", first.send(1)).await.unwrap();
    let job = next(&mut worker).await;
    network.partition(silent.addr(), working.addr());

    let second = healthy.sender::<u64>("jobs").await.unwrap();
    let sent = timeout(BEFORE_THE_CONNECTION_IS_DEAD, second.send(2)).await;
    assert!(matches!(sent, Ok(Ok(_))), "{sent:?}");
    next(&mut worker).await.done();

    // The silent sender has lost nothing.
    network.heal_all();
    job.done();
    soon("flush", first.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_falls_silent_with_all_credit_of_a_receiver_holds_up_no_other() {
    let Cluster { network, a: silent, b: receiving, c: healthy, .. } = Cluster::start().await;
    let mut receiver = receiving.receiver::<u64>("lines").capacity(1).await.unwrap();
    let first = silent.sender::<u64>("lines").await.unwrap();
    soon("a receiver", first.send(1)).await.unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
    let permit = soon("credit", first.reserve()).await.unwrap();
    network.partition(silent.addr(), receiving.addr());
    permit.send(3).unwrap();

    let second = healthy.sender::<u64>("lines").await.unwrap();
    let sent = timeout(BEFORE_THE_CONNECTION_IS_DEAD, second.send(2)).await;
    assert!(matches!(sent, Ok(Ok(_))), "{sent:?}");
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(2)));

    // The silent sender has lost nothing.
    network.heal_all();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(3)));
}
