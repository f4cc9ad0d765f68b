//! Jobs whose worker fails are not lost.

use std::time::Duration;

use dchan_test_support::Wait;
use tokio::time::{sleep, timeout};

pub(super) use super::cluster::kill;
use super::{node, two};
use crate::{DeadLetter, FlushError, Job, MemoryNetwork, ReceiptError, StaticMembership, Worker};

const SOON: Duration = Duration::from_secs(60);

#[track_caller]
pub(crate) fn soon<F: IntoFuture>(what: &str, future: F) -> impl Future<Output = F::Output> {
    Wait::at_most(SOON).soon(what, future)
}

pub(crate) async fn next(worker: &mut Worker<u64>) -> Job<u64> {
    soon("a job", worker.recv()).await.unwrap().expect("the worker is open")
}

#[tokio::test(start_paused = true)]
async fn a_job_is_worked_on_until_it_is_done() {
    let (_network, a, b) = two().await;
    // One worker in another process, and one in the sender's.
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        let sender = a.sender::<u64>("jobs").at_least_once().attempts(4).await.unwrap();
        let mut receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
        let job = next(&mut worker).await;
        assert_eq!((*job, job.attempt(), job.from()), (7, 1, a.id()));
        drop(job);
        let job = next(&mut worker).await;
        assert_eq!((*job, job.attempt()), (7, 2));
        job.retry();
        let panics = tokio::spawn({
            let job = next(&mut worker).await;
            async move { assert_eq!(*job, 0, "this fails") }
        });
        assert!(panics.await.unwrap_err().is_panic());
        let job = next(&mut worker).await;
        assert_eq!((*job, job.attempt()), (7, 4));
        assert_eq!(receipt.outcome(), None);
        assert!(soon("the sender's word", job.done().into_future()).await);
        soon("the receipt", receipt.taken()).await.unwrap();
        soon("flush", sender.flush()).await.unwrap();
        let ledger = sender.ledger();
        assert!(ledger.balances(), "{ledger}");
        assert_eq!((ledger.accepted, ledger.taken, ledger.in_flight), (1, 1, 0));
        drop((worker, sender));
        while a.ledger("jobs").accepted > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_handed_back_was_no_attempt() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").await.unwrap();
        // The message has one attempt.
        let sender = a.sender::<u64>("jobs").await.unwrap();
        soon("a worker", sender.send(7)).await.unwrap();
        next(&mut worker).await.hand_back();
        let job = next(&mut worker).await;
        assert_eq!((*job, job.attempt()), (7, 1));
        job.done();
        soon("flush", sender.flush()).await.unwrap();
        drop((worker, sender));
        while a.ledger("jobs").accepted > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_job_is_repeated_unless_that_was_its_last_attempt() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").at_least_once().attempts(2).await.unwrap();
    let mut receipt = soon("a worker", sender.send_tracked(7)).await.unwrap();
    Job::interrupt(next(&mut worker).await);
    let job = next(&mut worker).await;
    assert_eq!(job.attempt(), 1);
    job.retry();
    Job::interrupt(next(&mut worker).await);
    assert_eq!(soon("the receipt", receipt.taken()).await, Err(ReceiptError::Failed));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_given_up_is_a_dead_letter() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").at_once(3).await.unwrap();
        let mut letters = at.receiver::<DeadLetter<u64>>("failed").await.unwrap();
        let opening = a.sender::<u64>("jobs").at_least_once().attempts(2);
        let sender = opening.dead_letters("failed").await.unwrap();
        let mut receipt = soon("a worker", sender.send_tracked(1)).await.unwrap();
        next(&mut worker).await.fail("the first time");
        next(&mut worker).await.fail("the disk is full");
        let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
        assert_eq!((letter.message, letter.attempts, &*letter.reason), (1, 2, "the disk is full"));
        assert_eq!((letter.channel.as_str(), letter.from), ("jobs", a.id()));
        assert_eq!(soon("the receipt", receipt.taken()).await, Err(ReceiptError::Failed));
        sender.send(2).await.unwrap();
        next(&mut worker).await.refuse("no picture");
        let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
        assert_eq!((letter.message, letter.attempts, &*letter.reason), (2, 1, "no picture"));
        let flushed = soon("flush", sender.flush()).await;
        assert!(matches!(flushed, Err(FlushError { unknown: 0, dropped: 2, .. })), "{flushed:?}");
        assert_eq!((sender.ledger().dropped.failed, sender.ledger().in_flight), (2, 0));
        // All senders of a channel share the policy.
        let other = a.sender::<u64>("jobs").attempts(3).await.unwrap_err().to_string();
        assert!(other.contains("'jobs'"), "{other}");
        drop((worker, letters, sender));
        while a.ledger("jobs").accepted + a.ledger("failed").accepted > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_another_attempt_a_job_is_never_repeated() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    drop(next(&mut worker).await);
    let flushed = soon("flush", sender.flush()).await;
    assert!(matches!(flushed, Err(FlushError { unknown: 0, dropped: 1, .. })), "{flushed:?}");
    assert!(timeout(SOON, worker.recv()).await.is_err(), "it does not come again");
}

#[tokio::test(start_paused = true)]
async fn a_machine_on_which_every_job_fails_does_not_get_them_all() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let [from, bad, good] = [
        node(&network, &list, "p:1").await,
        node(&network, &list, "b:1").await,
        node(&network, &list, "g:1").await,
    ];
    for here in [&bad, &from] {
        let mut fails = here.worker::<u64>("jobs").at_once(4).await.unwrap();
        let mut works = good.worker::<u64>("jobs").await.unwrap();
        let failing = tokio::spawn(async move {
            while let Ok(Some(job)) = fails.recv().await {
                job.fail("no disk here");
            }
        });
        let working = tokio::spawn(async move {
            while let Ok(Some(job)) = works.recv().await {
                sleep(Duration::from_millis(20)).await;
                job.done();
            }
        });
        let sender = from.sender::<u64>("jobs").at_least_once().attempts(3).await.unwrap();
        for job in 0..100 {
            soon("send", sender.send(job)).await.unwrap();
        }
        soon("flush", sender.flush()).await.unwrap();
        let ledger = sender.ledger();
        assert_eq!((ledger.taken, ledger.dropped.failed), (100, 0), "{ledger}");
        failing.abort();
        working.abort();
        drop(sender);
        while from.ledger("jobs").accepted > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The time for which a job avoids its last worker grows with each failure. One that has failed once must not wait
/// behind one that has failed often.
#[tokio::test(start_paused = true)]
async fn each_failed_job_returns_to_its_worker_in_its_own_time() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut busy = a.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("a worker", sender.send(0)).await.unwrap();
    let _long = next(&mut busy).await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    for _ in 0..3 {
        next(&mut worker).await.fail("always");
    }
    soon("a worker", sender.send(2)).await.unwrap();
    next(&mut worker).await.fail("once");
    let failed = tokio::time::Instant::now();
    assert_eq!(*next(&mut worker).await, 2);
    assert!(failed.elapsed() < Duration::from_secs(3), "{:?}", failed.elapsed());
}

/// The second worker is busy, so the failed job waits until it may come back. Others need not wait for that.
#[tokio::test(start_paused = true)]
async fn a_worker_that_a_job_avoids_works_for_others() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = node(&network, &list, "c:1").await;
    let mut busy = a.worker::<u64>("jobs").await.unwrap();
    let sender = a.sender::<u64>("jobs").at_least_once().await.unwrap();
    soon("a worker", sender.send(0)).await.unwrap();
    let _long = next(&mut busy).await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    soon("a worker", sender.send(1)).await.unwrap();
    for _ in 0..3 {
        next(&mut worker).await.fail("always");
    }
    sleep(Duration::from_secs(1)).await;
    let other = c.sender::<u64>("jobs").await.unwrap();
    let sending = tokio::spawn(async move { other.send(2).await });
    let job = timeout(Duration::from_secs(2), next(&mut worker)).await.expect("it is free");
    assert_eq!(*job, 2);
    job.done();
    sending.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flush_ends_though_others_go_on_sending_jobs_that_fail() {
    let (_network, a, b) = two().await;
    // Workers in another process, and in the sender's.
    for at in [&b, &a] {
        let mut worker = at.worker::<u64>("jobs").at_once(8).await.unwrap();
        let sender = a.sender::<u64>("jobs").at_least_once().await.unwrap();
        let working = tokio::spawn(async move {
            while let Some(job) = worker.recv().await.unwrap() {
                sleep(Duration::from_millis(5)).await;
                match job.attempt() {
                    1 => job.retry(),
                    _ => drop(job.done()),
                }
            }
        });
        let others = tokio::spawn({
            let sender = sender.clone();
            async move {
                for number in 0.. {
                    sender.send(number).await.unwrap();
                    sleep(Duration::from_millis(3)).await;
                }
            }
        });
        for _ in 0..5 {
            let mut receipt = soon("send", sender.send_tracked(7)).await.unwrap();
            soon("flush", sender.flush()).await.unwrap();
            assert_eq!(receipt.outcome(), Some(Ok(())));
            soon("the receipt", receipt.taken()).await.unwrap();
        }
        others.abort();
        working.abort();
        let _both = (others.await, working.await);
    }
}
