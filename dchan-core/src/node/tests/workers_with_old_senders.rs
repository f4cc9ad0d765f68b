//! Workers with senders of the first release, which do not know jobs.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::{
    Node,
    tests::jobs::{next, soon},
    tests::node,
};
use crate::{Faults, MemoryNetwork, StaticMembership, wire::Features};

/// A node that announces no features, like those of the first release.
async fn old(network: &MemoryNetwork, list: &std::sync::Arc<StaticMembership>, name: &str) -> Node {
    let node = node(network, list, name).await;
    node.inner()
        .shared
        .features
        .set(Features::default())
        .expect("it has spoken to nobody yet");
    node
}

#[tokio::test(start_paused = true)]
async fn an_old_sender_has_one_job_at_a_time_and_a_failure_goes_elsewhere() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let from = old(&network, &list, "p:1").await;
    let mut worker = workers.worker::<u64>("jobs").at_once(3).await.unwrap();
    let sender = from.sender::<u64>("jobs").at_least_once().await.unwrap();
    let sending = tokio::spawn({
        let sender = sender.clone();
        async move {
            for job in 0..10 {
                sender.send(job).await.unwrap();
            }
        }
    });
    let (mut done, mut failed) = (Vec::new(), false);
    while done.len() < 10 {
        let job = next(&mut worker).await;
        assert!(timeout(Duration::from_secs(2), worker.recv()).await.is_err(), "one at a time");
        if *job == 4 && !failed {
            failed = true;
            drop(job);
        } else {
            done.push(*job);
            job.done();
        }
    }
    done.sort_unstable();
    assert_eq!(done, (0..10).collect::<Vec<_>>());
    sending.await.unwrap();
    soon("flush", sender.flush()).await.unwrap();
    assert_eq!((sender.ledger().taken, sender.ledger().in_flight), (10, 0));
}

#[tokio::test(start_paused = true)]
async fn an_idle_old_sender_does_not_keep_the_only_slot() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let mut worker = workers.worker::<u64>("jobs").await.unwrap();
    // These senders request credit at once, and have nothing to send.
    let idle = [old(&network, &list, "i:1").await, old(&network, &list, "i:2").await];
    let _resting = [
        idle[0].sender::<u64>("jobs").await.unwrap(),
        idle[1].sender::<u64>("jobs").await.unwrap(),
    ];
    let (new, older) = (node(&network, &list, "n:1").await, old(&network, &list, "o:1").await);
    let senders =
        [new.sender::<u64>("jobs").await.unwrap(), older.sender::<u64>("jobs").await.unwrap()];
    for sender in &senders {
        for number in 0..5 {
            let sent = tokio::spawn({
                let sender = sender.clone();
                async move { sender.send(number).await.unwrap() }
            });
            let job = next(&mut worker).await;
            assert_eq!(*job, number);
            sleep(Duration::from_millis(10)).await;
            job.done();
            soon("send", sent).await.unwrap();
        }
        soon("flush", sender.flush()).await.unwrap();
    }
}

/// Such a sender confirms no outcome, so there is none to wait for.
#[tokio::test(start_paused = true)]
async fn a_worker_does_not_wait_for_an_old_sender_to_confirm() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let from = old(&network, &list, "p:1").await;
    let mut worker = workers.worker::<u64>("jobs").await.unwrap();
    for sender in [
        from.sender::<u64>("jobs").await.unwrap(),
        from.sender::<u64>("jobs").at_least_once().await.unwrap(),
    ] {
        for number in 0..3 {
            soon("a worker", sender.send(number)).await.unwrap();
            let job = next(&mut worker).await;
            assert!(soon("the outcome", job.done()).await);
        }
        soon("flush", sender.flush()).await.unwrap();
    }
}

/// Such a job counts as taken when it leaves the inbox. So it must not wait behind others then, from where a worker
/// that closes returns them.
#[tokio::test(start_paused = true)]
async fn a_job_of_an_old_sender_is_taken_only_when_it_begins() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let mut worker = workers.worker::<u64>("jobs").at_once(1000).await.unwrap();
    let mut senders = Vec::new();
    for name in ["p:1", "q:1", "r:1"] {
        let from = old(&network, &list, name).await;
        let sender = from.sender::<u64>("jobs").await.unwrap();
        soon("a worker", sender.send(senders.len() as u64)).await.unwrap();
        senders.push((sender, from));
    }
    sleep(Duration::from_secs(1)).await;
    let first = next(&mut worker).await;
    drop(worker);
    let mut other = workers.worker::<u64>("jobs").at_once(1000).await.unwrap();
    let mut all = vec![*first, *next(&mut other).await, *next(&mut other).await];
    all.sort_unstable();
    assert_eq!(all, [0, 1, 2]);
}

/// What the sender asks meanwhile is about a lane that the worker's node has just removed.
#[tokio::test(start_paused = true)]
async fn a_flush_that_crosses_a_failure_breaks_no_connection() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let workers = node(&network, &list, "w:1").await;
    let from = old(&network, &list, "p:1").await;
    let mut worker = workers.worker::<u64>("jobs").await.unwrap();
    let sender = from.sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let job = next(&mut worker).await;
    let late = Duration::from_millis(50);
    network.set_faults(Faults { delay: late..late, cut_every: 0 });
    let flush = tokio::spawn(async move { sender.flush().await });
    sleep(late / 5).await;
    job.retry();
    next(&mut worker).await.done();
    soon("flush", flush).await.unwrap().unwrap();
    assert!(workers.metrics().breaches.is_empty(), "{:?}", workers.metrics().breaches);
}
