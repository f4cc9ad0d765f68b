//! A program for release 0.2.0 (commit 634ff55) does today what it did then: work queues, dead letters, receivers that end
//! with their senders. It is never edited, as the one for 0.1.0 beside it.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::time::Duration;

use dchan::{
    DeadLetter, FlushError, MemoryNetwork, Node, OpenError, ReceiptError, StaticMembership, Worker,
};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(30);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(SOON, future).await.expect("it does not take long")
}

/// A cluster of two.
async fn two() -> [Node; 2] {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let start = async |at: &str| {
        let transport = network.transport(&at.parse().unwrap());
        Node::builder(at).transport(transport).membership(list.member()).start().await.unwrap()
    };
    [start("a:1").await, start("b:1").await]
}

async fn next(worker: &mut Worker<u64>) -> dchan::Job<u64> {
    soon(worker.recv()).await.unwrap().expect("the worker is open")
}

#[tokio::test]
async fn a_job_has_attempts_until_it_is_done() {
    let [a, b] = two().await;
    let mut worker = b.worker::<u64>("jobs").at_once(2).await.unwrap();
    assert_eq!(worker.namespace().as_str(), "jobs");
    assert!(b.view().borrow().receivers.contains_key(&(worker.namespace().clone(), worker.id())));
    let sender = a.sender::<u64>("jobs").at_least_once().attempts(5).await.unwrap();
    let mut receipt = soon(sender.send_tracked(7)).await.unwrap();
    drop(next(&mut worker).await);
    next(&mut worker).await.retry();
    next(&mut worker).await.fail("no disk");
    next(&mut worker).await.hand_back();
    let job = next(&mut worker).await;
    assert_eq!((*job, job.attempt(), job.from()), (7, 4, a.id()));
    assert!(receipt.outcome().is_none());
    assert!(soon(job.done().into_future()).await);
    soon(receipt.taken()).await.unwrap();
    soon(sender.flush()).await.unwrap();
    drop(sender);
    worker.close();
    assert!(soon(worker.recv()).await.unwrap().is_none());
    drop(worker);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_job_that_is_given_up_is_a_dead_letter() {
    let [a, b] = two().await;
    let mut worker = b.worker::<u64>("jobs").await.unwrap();
    let mut letters = b.worker::<DeadLetter<u64>>("failed").await.unwrap();
    let sender = a.sender::<u64>("jobs").dead_letters("failed").await.unwrap();
    let mut receipt = soon(sender.send_tracked(7)).await.unwrap();
    next(&mut worker).await.refuse("no picture");
    let letter = soon(letters.recv()).await.unwrap().unwrap();
    let DeadLetter { reason, attempts, channel, from, message } = &*letter;
    assert_eq!((reason.as_str(), *attempts, channel.as_str()), ("no picture", 1, "jobs"));
    assert_eq!((*from, *message), (a.id(), 7));
    letter.done();
    assert_eq!(soon(receipt.taken()).await, Err(ReceiptError::Failed));
    assert_eq!(soon(sender.flush()).await, Err(FlushError { unknown: 0, dropped: 1 }));
    assert_eq!(sender.ledger().dropped.failed, 1);
    let other = a.sender::<u64>("jobs").attempts(3).await.map(drop);
    assert!(matches!(other, Err(OpenError::Conflict { channel }) if channel.as_str() == "jobs"));
    let metrics = a.metrics();
    assert_eq!(metrics.retained_jobs.limit, metrics.retained.limit);
    let text = metrics.to_prometheus();
    for name in ["bytes", "limit_bytes", "lanes_waiting"] {
        assert!(text.contains(&format!("# TYPE dchan_retained_jobs_{name} gauge")), "{name}");
    }
    for of in
        ["dchan_node_dropped_messages_total{", "dchan_dropped_messages_total{namespace=\"jobs\","]
    {
        assert!(text.contains(&format!("{of}reason=\"failed\"}} 1")), "{text}");
    }
}

#[tokio::test]
async fn a_receiver_ends_after_its_senders() {
    let [a, b] = two().await;
    let mut receiver = b.receiver::<u64>("numbers").await.unwrap();
    receiver.close_when_done();
    let sender = a.sender::<u64>("numbers").await.unwrap();
    soon(sender.send(1)).await.unwrap();
    assert_eq!(soon(receiver.recv()).await, Ok(Some(1)));
    drop(sender);
    assert_eq!(soon(receiver.recv()).await, Ok(None));
}

#[tokio::test]
async fn all_nodes_start_with_the_same_list() {
    let network = MemoryNetwork::new(1);
    let start = async |at: &str| {
        let node = Node::builder(at).transport(network.transport(&at.parse().unwrap()));
        node.peers(["one:1"]).join_unless_founder().start().await.unwrap()
    };
    let founder = soon(start("one:1")).await;
    let other = soon(start("two:1")).await;
    assert_eq!(other.view().borrow().leader, Some(founder.id()));
    other.shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}
