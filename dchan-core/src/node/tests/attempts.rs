//! When a failed job is tried again, and where, in virtual time.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::{
    Config, DeadLetter, MemoryNetwork, Node, ReceiptError, StaticMembership,
    node::tests::{
        jobs::{next, soon},
        node, node_with, two,
    },
};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn an_outage_of_five_minutes_costs_no_job() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        let sender = a.sender::<u64>("jobs").at_least_once().await.unwrap();
        let began = Instant::now();
        let working = tokio::spawn(async move {
            let mut attempts = 0;
            loop {
                let job = worker.recv().await.unwrap().unwrap();
                attempts += 1;
                if began.elapsed() > 300 * SECOND {
                    assert!(job.done().await);
                    return (attempts, worker);
                }
                job.fail("the database is away");
            }
        });
        let mut receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
        assert_eq!(timeout(400 * SECOND, receipt.taken()).await.unwrap(), Ok(()));
        let (attempts, _worker) = working.await.unwrap();
        assert!((10..=15).contains(&attempts), "{attempts}");
        drop(sender);
        while a.ledger("jobs").accepted > 0 {
            sleep(SECOND / 100).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_waits_as_long_as_its_sender_or_worker_says_and_takes_no_slot() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        let opening = a.sender::<u64>("jobs").at_least_once().retry_after(4 * SECOND..=6 * SECOND);
        let sender = opening.await.unwrap();
        soon("a worker", sender.send(1)).await.unwrap();
        next(&mut worker).await.fail("not yet");
        let failed = Instant::now();
        // The only slot is free meanwhile.
        soon("a worker", sender.send(2)).await.unwrap();
        next(&mut worker).await.done();
        assert!(failed.elapsed() < SECOND);
        for (least, asked) in [(4.0, None), (6.0, Some(50 * SECOND)), (50.0, None), (6.0, None)] {
            let since = Instant::now().duration_since(failed);
            let waited = Instant::now();
            let job = next(&mut worker).await;
            let waited = waited.elapsed().as_secs_f64()
                + if least == 4.0 { since.as_secs_f64() } else { 0.0 };
            assert!((least..=least * 1.25 + 0.1).contains(&waited), "{waited} instead of {least}");
            match asked {
                Some(time) => job.retry_in(time),
                None => job.retry(),
            }
        }
        next(&mut worker).await.done();
        soon("flush", sender.flush()).await.unwrap();
        let other = a.sender::<u64>("jobs").at_least_once().retry_after(SECOND..=SECOND).await;
        assert!(other.unwrap_err().to_string().contains("'jobs'"));
        drop((worker, sender));
        while a.ledger("jobs").accepted > 0 {
            sleep(SECOND / 100).await;
        }
    }
}

/// Without a bound, a service that is away would fill the memory of all who send to it.
#[tokio::test(start_paused = true)]
async fn senders_wait_while_failed_jobs_take_all_memory() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let small = |config: &mut Config| config.limits.retained = 1 << 20;
    let a = node_with(&network, &list, "a:1", small).await;
    let b = node(&network, &list, "b:1").await;
    let mut worker = b.worker::<Vec<u8>>("jobs").at_once(8).await.unwrap();
    let is_back = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let seen = is_back.clone();
    let working = tokio::spawn(async move {
        let mut done = 0;
        while let Ok(Some(job)) = worker.recv().await {
            if seen.load(std::sync::atomic::Ordering::Relaxed) {
                drop(job.done());
                done += 1;
                if done == 400 {
                    break;
                }
            } else {
                job.fail("away");
            }
        }
    });
    let sender = a.sender::<Vec<u8>>("jobs").at_least_once().await.unwrap();
    let sending = tokio::spawn({
        let sender = sender.clone();
        async move {
            for _ in 0..400 {
                sender.send(vec![7; 10_000]).await.unwrap();
            }
        }
    });
    sleep(20 * SECOND).await;
    let held = sender.ledger().in_flight * 10_000;
    assert!((1_000_000..1_400_000).contains(&held), "{held} bytes wait");
    assert!(!sending.is_finished());
    // Others are not concerned.
    let mut receiver = b.receiver::<Vec<u8>>("others").await.unwrap();
    let other = a.sender::<Vec<u8>>("others").await.unwrap();
    for _ in 0..200 {
        soon("room", other.send(vec![7; 10_000])).await.unwrap();
        soon("a message", receiver.recv()).await.unwrap();
    }
    is_back.store(true, std::sync::atomic::Ordering::Relaxed);
    timeout(120 * SECOND, sending).await.expect("there is room again").unwrap();
    timeout(120 * SECOND, working).await.expect("all are done").unwrap();
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_tries_failed_jobs_once_more() {
    for succeeds in [true, false] {
        let (_network, a, b) = two().await;
        let mut worker = b.worker::<u64>("jobs").await.unwrap();
        let mut letters = b.receiver::<DeadLetter<u64>>("failed").await.unwrap();
        let opening = a.sender::<u64>("jobs").at_least_once().dead_letters("failed");
        let sender = opening.await.unwrap();
        soon("a worker", sender.send(1)).await.unwrap();
        for _ in 0..6 {
            next(&mut worker).await.fail("away");
        }
        // The next pause is of half a minute.
        sleep(SECOND).await;
        let stopping = tokio::spawn(a.shutdown());
        let began = Instant::now();
        let job = next(&mut worker).await;
        assert_eq!(job.attempt(), 7);
        if succeeds {
            job.done();
            stopping.await.unwrap().unwrap();
        } else {
            job.fail("still away");
            let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
            assert_eq!((letter.message, letter.attempts, &*letter.reason), (1, 7, "still away"));
            stopping.await.unwrap().expect("the letter has reported the job");
        }
        assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
    }
}

/// A stranger's message, and a job of a newer version: a worker that can read it gets it, whoever was asked before.
#[tokio::test(start_paused = true)]
async fn a_job_that_one_worker_cannot_read_goes_to_another() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = node(&network, &list, "c:1").await;
    // The worker that can read them comes in another process, or in that of the sender, as the others.
    for [old, new] in [[&b, &c], [&b, &a], [&a, &b]] {
        try_with(&a, old, new).await;
    }
}

async fn try_with(a: &Node, old: &Node, c: &Node) {
    let mut old = old.worker::<(u64, String)>("jobs").at_once(4).await.unwrap();
    let working = tokio::spawn(async move { while !matches!(old.recv().await, Ok(None)) {} });
    let opening = a.sender::<String>("jobs").dead_letters("failed");
    let sender = opening.await.unwrap();
    let mut receipts = Vec::new();
    for number in 0..10 {
        receipts.push(soon("a worker", sender.send_tracked(number.to_string())).await.unwrap());
    }
    sleep(10 * SECOND).await;
    assert!(receipts.iter().all(|receipt| receipt.outcome().is_none()), "they wait");
    let mut new = c.worker::<String>("jobs").await.unwrap();
    for number in 0..10 {
        let job = soon("a job", new.recv()).await.unwrap().unwrap();
        assert_eq!((&**job, job.attempt()), (&*number.to_string(), 1), "that was no attempt");
        job.done();
    }
    for mut receipt in receipts {
        soon("the receipt", receipt.taken()).await.unwrap();
    }
    drop(new);
    // Now nobody can.
    let mut letters = c.receiver::<DeadLetter<String>>("failed").await.unwrap();
    let mut receipt = soon("a worker", sender.send_tracked("odd".into())).await.unwrap();
    let began = Instant::now();
    let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
    assert!((29..40).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    assert_eq!((&*letter.message, letter.attempts), ("odd", 0));
    assert!(letter.reason.contains("decode"), "{}", letter.reason);
    assert_eq!(soon("the receipt", receipt.taken()).await, Err(ReceiptError::Undecodable));
    assert!(sender.ledger().balances());
    working.abort();
    drop((working.await, sender, letters));
    while a.ledger("jobs").accepted + a.ledger("failed").accepted > 0 {
        sleep(SECOND / 100).await;
    }
}
