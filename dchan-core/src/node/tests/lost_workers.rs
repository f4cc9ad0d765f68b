//! Jobs whose worker, sender or connection ends.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::{
    tests::jobs::{kill, next, soon},
    tests::{node, node_with, two},
    *,
};
use crate::{DeadLetter, MemoryNetwork, ReceiptError, StaticMembership};

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_job_survives_a_cut_while_its_worker_closes() {
    let (network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    let mut receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
    let job = next(&mut worker).await;
    worker.close();
    // The sending node has ended the lane by now.
    sleep(Duration::from_secs(1)).await;
    network.partition(a.addr(), b.addr());
    job.done();
    sleep(Duration::from_secs(1)).await;
    network.heal_all();
    soon("the outcome", receipt.taken()).await.unwrap();
    drop((sender, worker));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_worker_of_a_node_that_shuts_down_ends_without_an_error() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("jobs").at_least_once().attempts(4).await.unwrap();
    for node in [&b, &a] {
        let mut worker = node.worker::<u64>("jobs").await.unwrap();
        let working = tokio::spawn(async move {
            let mut done = 0;
            while let Some(job) = worker.recv().await? {
                sleep(Duration::from_millis(50)).await;
                done += u64::from(job.done().await);
            }
            Ok::<_, crate::RecvError>(done)
        });
        soon("a worker", sender.send(1)).await.unwrap();
        soon("flush", sender.flush()).await.unwrap();
        soon("shutdown", node.clone().shutdown()).await.unwrap();
        assert_eq!(soon("the worker", working).await.unwrap().unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn the_jobs_of_a_killed_worker_are_elsewhere_within_two_seconds() {
    // The connections of the killed node end, or, as over QUIC, they stay.
    for tells in [true, false] {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let producer = node(&network, &list, "p:1").await;
        let killed = node(&network, &list, "k:1").await;
        let sender = producer.sender::<u64>("jobs").at_least_once().await.unwrap();
        let mut first = killed.worker::<u64>("jobs").await.unwrap();
        soon("a worker", sender.send(1)).await.unwrap();
        let job = next(&mut first).await;
        let other = node(&network, &list, "o:1").await;
        let mut second = other.worker::<u64>("jobs").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let begin = tokio::time::Instant::now();
        if !tells {
            network.half_open(killed.addr(), producer.addr());
        }
        kill(&killed).await;
        let again = next(&mut second).await;
        assert_eq!((*again, again.attempt()), (1, 2));
        let took = begin.elapsed();
        assert!(took < Duration::from_millis(2500), "{took:?}");
        assert!(again.done().await);
        soon("flush", sender.flush()).await.unwrap();
        drop(job);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_must_not_run_twice_does_not_hold_up_the_failover_of_another() {
    // The producer may never have had a reason to dial the worker.
    for has_worker_dialled in [false, true] {
        let (_network, producer, killed) = two().await;
        if has_worker_dialled {
            let mut receiver = producer.receiver::<u64>("other").await.unwrap();
            let other = killed.sender::<u64>("other").await.unwrap();
            soon("room", other.send(0)).await.unwrap();
            assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(0)));
        }
        let mut first = killed.worker::<u64>("jobs").at_once(2).await.unwrap();
        let once = producer.sender::<u64>("jobs").await.unwrap();
        let repeated = producer.sender::<u64>("jobs").at_least_once().await.unwrap();
        let mut receipt = soon("a worker", once.send_tracked(1)).await.unwrap();
        soon("a worker", repeated.send(2)).await.unwrap();
        let _jobs = [next(&mut first).await, next(&mut first).await];
        let mut second = producer.worker::<u64>("jobs").at_once(2).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        kill(&killed).await;
        let again = timeout(Duration::from_secs(2), next(&mut second)).await;
        assert_eq!(*again.expect("a failover"), 2);
        assert_eq!(receipt.taken().await, Err(ReceiptError::Unknown));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_its_id_when_its_worker_is_killed() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("jobs").at_least_once().await.unwrap();
    let mut killed = b.worker::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let first = next(&mut killed).await;
    let mut other = a.worker::<u64>("jobs").await.unwrap();
    kill(&b).await;
    let second = next(&mut other).await;
    assert_eq!((second.attempt(), second.id()), (2, first.id()));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_its_jobs_to_shut_down_opens_no_worker() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("jobs").await.unwrap();
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let job = next(&mut worker).await;
    let mut idle = b.worker::<u64>("other").await.unwrap();
    let shutdown = tokio::spawn(b.clone().shutdown());
    assert!(soon("the shutdown to begin", idle.recv()).await.unwrap().is_none());
    let late = b.worker::<u64>("jobs").await.map(drop);
    assert!(matches!(late, Err(crate::OpenError::NodeStopped)), "{late:?}");
    job.done();
    soon("the shutdown", shutdown).await.unwrap().unwrap();
}

/// `done().await` is true only if the sending node has counted the outcome.
#[tokio::test(start_paused = true)]
async fn an_outcome_that_its_sender_never_learns_does_not_count() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut worker = b.worker::<u64>("jobs").at_once(2).await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    let mut jobs = Vec::new();
    for number in 0..2 {
        soon("a worker", sender.send(number)).await.unwrap();
        jobs.push(next(&mut worker).await);
    }
    let (second, first) = (jobs.pop().unwrap(), jobs.pop().unwrap());
    let first = first.done();
    sleep(Duration::from_secs(1)).await;
    network.partition(a.addr(), b.addr());
    let second = second.done();
    kill(&a).await;
    sleep(Duration::from_secs(60)).await;
    assert!(soon("the first outcome", first).await, "its sender has confirmed it");
    assert!(!soon("the second outcome", second).await);
}

/// The worker's node gives the sender up, and the sender's node does not: the outcome counts after all.
#[tokio::test(start_paused = true)]
async fn a_sender_that_was_given_up_and_comes_back_gets_the_outcome() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let hasty = |config: &mut crate::Config| config.times.lane = Duration::from_secs(4);
    let b = node_with(&network, &list, "b:1", hasty).await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    let mut receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
    let job = next(&mut worker).await;
    network.partition(a.addr(), b.addr());
    sleep(Duration::from_secs(15)).await;
    network.heal_all();
    sleep(Duration::from_secs(5)).await;
    assert!(soon("the outcome", job.done()).await);
    soon("the receipt", receipt.taken()).await.unwrap();
    // The lane goes on.
    soon("a worker", sender.send(8)).await.unwrap();
    next(&mut worker).await.done();
    soon("flush", sender.flush()).await.unwrap();
    assert_eq!((sender.ledger().taken, sender.ledger().in_flight), (2, 0));
}

/// A worker for many short jobs removes several at once from its inbox. Those go to another worker, too.
#[tokio::test(start_paused = true)]
async fn a_shutdown_returns_the_jobs_that_a_worker_has_not_begun() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut worker = b.worker::<u64>("jobs").at_once(1000).await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    for number in 0..20 {
        soon("a worker", sender.send(number)).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let job = next(&mut worker).await;
    let shutdown = tokio::spawn(b.shutdown());
    sleep(Duration::from_secs(1)).await;
    job.done();
    assert!(soon("the end", worker.recv()).await.unwrap().is_none());
    soon("the shutdown", shutdown).await.unwrap().unwrap();
    let mut other = a.worker::<u64>("jobs").at_once(1000).await.unwrap();
    for number in 1..20 {
        let job = next(&mut other).await;
        assert_eq!((*job, job.attempt()), (number, 1), "it has not begun before");
        job.done();
    }
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_long_job_leaves_time_for_what_was_accepted() {
    let (_network, a, b) = two().await;
    let mut worker = a.worker::<u64>("jobs").await.unwrap();
    let jobs = b.sender::<u64>("jobs").await.unwrap();
    soon("a worker", jobs.send(1)).await.unwrap();
    let _for_an_hour = next(&mut worker).await;
    let _here = a.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    for number in 0..10 {
        sender.send(number).await.unwrap();
    }
    let mut there = b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    let taking = tokio::spawn(async move {
        for number in 0..10 {
            assert_eq!(soon("a message", there.recv()).await, Ok(Some(number)));
        }
    });
    soon("the shutdown", a.shutdown()).await.unwrap();
    taking.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_worker_of_a_lost_sender_can_stop() {
    let (network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let job = next(&mut worker).await;
    // Its last words are lost.
    network.partition(a.addr(), b.addr());
    kill(&a).await;
    network.heal_all();
    job.done();
    let begun = tokio::time::Instant::now();
    b.shutdown().await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_letter_of_a_job_that_fails_meanwhile() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let mut letters = b.receiver::<DeadLetter<u64>>("failed").await.unwrap();
    let sender = a.sender::<u64>("jobs").at_least_once().dead_letters("failed").await.unwrap();
    soon("a worker", sender.send(7)).await.unwrap();
    let job = next(&mut worker).await;
    let taking = tokio::spawn(async move { letters.recv().await });
    let stopping = tokio::spawn(a.shutdown());
    sleep(Duration::from_secs(1)).await;
    job.refuse("no");
    assert_eq!(soon("a letter", taking).await.unwrap().unwrap().unwrap().message, 7);
    stopping.await.unwrap().expect("the letter has reported the job");
}

#[tokio::test(start_paused = true)]
async fn a_job_begins_again_within_two_seconds_at_a_new_worker_with_the_same_address() {
    for tells in [true, false] {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let producer = node(&network, &list, "p:1").await;
        let sender = producer.sender::<u64>("jobs").at_least_once().await.unwrap();
        let mut running = node(&network, &list, "w:1").await;
        let mut worker = running.worker::<u64>("jobs").await.unwrap();
        soon("a worker", sender.send(1)).await.unwrap();
        let mut job = next(&mut worker).await;
        // The earlier processes stay in the view.
        for attempt in 2..5 {
            sleep(Duration::from_secs(1)).await;
            if !tells {
                network.half_open(running.addr(), producer.addr());
            }
            kill(&running).await;
            let killed = tokio::time::Instant::now();
            sleep(Duration::from_millis(20)).await;
            running = node(&network, &list, "w:1").await;
            worker = running.worker::<u64>("jobs").await.unwrap();
            job = tokio::time::timeout(Duration::from_secs(60), worker.recv())
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            let took = killed.elapsed();
            assert!(took < Duration::from_secs(2), "{tells}, attempt {attempt}: {took:?}");
            assert_eq!(job.attempt(), attempt);
        }
        assert!(job.done().await);
    }
}

/// As behind a load balancer, which leads to the other process from some time on.
#[tokio::test(start_paused = true)]
async fn an_answer_at_a_shared_address_does_not_take_a_job_from_its_worker() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let producer = node(&network, &list, "p:1").await;
    let shared: Addr = "w:1".parse().unwrap();
    let behind = async |name: &str| {
        let mut options = NodeOptions::new(name.parse().unwrap());
        options.advertise = Some(shared.clone());
        let transport = network.transport(&options.listen);
        Node::start(options, transport, list.member()).await.unwrap()
    };
    let (hidden, other) = (behind("hidden:1").await, behind("w:1").await);
    // The hidden node makes the connection.
    let _receiver = producer.receiver::<u64>("n").await.unwrap();
    let _connects = hidden.sender::<u64>("n").await.unwrap();
    let mut first = hidden.worker::<u64>("jobs").await.unwrap();
    let sender = producer.sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    let job = next(&mut first).await;
    let mut second = other.worker::<u64>("jobs").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let real: Addr = "hidden:1".parse().unwrap();
    network.partition(&real, producer.addr());
    network.cut(&real, producer.addr());
    let again = tokio::time::timeout(Duration::from_secs(10), second.recv()).await;
    assert!(again.is_err(), "the job runs twice");
    assert!(producer.metrics().peers[&hidden.id()].dials_failed.contains_key("other_node"));
    network.heal_all();
    assert!(job.done().await);
}
