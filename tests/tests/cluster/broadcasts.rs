//! Broadcasts while receivers come and go, processes end, and connections break.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dchan_conformance::cluster::{Cluster, soon, stop};
use dchan_core::{Change, Incarnation, Node, Receiver, RecvError, ShutdownError};
use fastrand::Rng;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

dchan_conformance::cluster_tests![each_receiver_gets_all_or_knows_how_many_are_missing];

/// Checks that nothing is missing that the receiver is not told of. Returns the next number.
async fn take(receiver: &mut Receiver<u64>, next: Option<u64>, most: Duration) -> Option<u64> {
    let Ok(got) = timeout(most, receiver.recv_delivery()).await else {
        return next;
    };
    // A receiver that has opened while its node was cut off misses broadcasts. The next delivery says how many.
    if got == Err(RecvError::Gap) {
        return next;
    }
    let delivery = got.unwrap().expect("it is open");
    if let Some(next) = next {
        let (value, missed) = (delivery.value, delivery.missed);
        assert_eq!(value, next + missed, "{missed} missed");
    }
    Some(delivery.value + 1)
}

/// Opens receivers one after another, and takes some broadcasts with each.
async fn come_and_go(node: Node, mut rng: Rng, done: Arc<AtomicBool>) {
    while !done.load(Ordering::Relaxed) {
        let opening = node.receiver::<u64>("n").capacity(rng.usize(1..100));
        let opening = if rng.bool() { opening.may_miss() } else { opening };
        let (mut receiver, mut next) = (opening.await.unwrap(), None);
        for _ in 0..rng.u32(0..500) {
            next = take(&mut receiver, next, Duration::from_millis(20)).await;
            if rng.u8(..) == 0 {
                sleep(Duration::from_millis(rng.u64(0..20))).await;
            }
        }
    }
}

/// Starts nodes that take broadcasts, and drops each without a shutdown.
async fn live_and_die(cluster: Arc<Cluster>, mut rng: Rng, done: Arc<AtomicBool>) {
    while !done.load(Ordering::Relaxed) {
        let node = cluster.node().await;
        let (id, incarnation) = (node.id(), Incarnation(1));
        let (mut receiver, mut next) = (node.receiver::<u64>("n").await.unwrap(), None);
        for _ in 0..rng.u32(0..1000) {
            next = take(&mut receiver, next, Duration::from_millis(5)).await;
        }
        drop((receiver, node));
        cluster.list.change(&[Change::NodeGone { id, incarnation }]);
    }
}

async fn each_receiver_gets_all_or_knows_how_many_are_missing(cluster: Arc<Cluster>) {
    let mut rng = Rng::with_seed(cluster.seed);
    let nodes = [cluster.node().await, cluster.node().await, cluster.node().await];
    let (done, total) = (Arc::new(AtomicBool::new(false)), cluster.kind.scale(10_000, 3000));
    let (mut staying, mut changing) = (JoinSet::new(), JoinSet::new());
    for node in &nodes {
        let mut receiver = node.receiver::<u64>("n").await.unwrap();
        staying.spawn(async move {
            for number in 0..total {
                assert_eq!(receiver.recv().await, Ok(Some(number)));
            }
            assert_eq!(receiver.take_missed(), 0);
        });
        changing.spawn(come_and_go(node.clone(), rng.fork(), done.clone()));
    }
    changing.spawn(live_and_die(cluster.clone(), rng.fork(), done.clone()));
    let sender = nodes[0].sender::<u64>("n").await.unwrap();
    sender.wait_for_receivers(3).await.unwrap();
    for n in 0..total {
        let copies = soon("a broadcast ends", sender.broadcast(n)).await;
        assert!(copies.unwrap() >= 3);
        if n % 500 == 99 {
            let other = rng.usize(1..3);
            cluster.cut(0, other);
            sleep(Duration::from_millis(rng.u64(0..50))).await;
            cluster.heal(0, other);
        }
    }
    soon("the receivers have all", staying.join_all()).await;
    done.store(true, Ordering::Relaxed);
    soon("all end", changing.join_all()).await;
    drop(sender);
    let [sending, others @ ..] = nodes;
    match sending.shutdown().await {
        // Nobody knows what the processes that have died had taken.
        Ok(()) | Err(ShutdownError::Astray { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    for node in others {
        stop(node).await;
    }
}
