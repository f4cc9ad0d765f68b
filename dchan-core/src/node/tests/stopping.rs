//! Messages whose node stops before they are settled.

use std::time::Duration;

use async_trait::async_trait;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use crate::node::{
    tests::{listed, two},
    *,
};
use crate::{
    Change, MemoryNetwork, Receipt, ReceiptError, Receiver, SendError, Sender, TrySendError,
    Version,
};

const IN_TIME: Duration = Duration::from_secs(60);

/// Waits until `count` messages have arrived and are not taken.
async fn queued(node: &Node, count: u64) {
    let name = Namespace::new("n").unwrap();
    while node.metrics().namespaces[&name].queued != count {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_a_node_that_stopped_abruptly() {
    let (_network, a, b) = two().await;
    let _receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let mut receipt = sender.send_tracked(1).await.unwrap();
    let permit = sender.reserve().await.unwrap();
    timeout(Duration::from_millis(10), a.clone().shutdown()).await.unwrap_err();
    let refused = permit.send(2);
    assert!(matches!(refused, Err(TrySendError::Never(SendError::Closed(2)))), "{refused:?}");
    assert_eq!(receipt.taken_within(IN_TIME).await, Err(ReceiptError::Unknown));
    let flushed = timeout(IN_TIME, sender.flush()).await.expect("all is settled");
    assert_eq!(flushed.unwrap_err().unknown, 1);
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.accepted == 1 && ledger.unknown == 1, "{ledger}");
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_last_handle_of_a_node_can_be_dropped_anywhere() {
    let (_network, a, b) = two().await;
    let _receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let mut receipt = sender.send_tracked(1).await.unwrap();
    std::thread::spawn(move || drop((a, sender)))
        .join()
        .expect("it needs no runtime");
    assert_eq!(receipt.taken_within(IN_TIME).await, Err(ReceiptError::Unknown));
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_a_receiver_out_of_reach_may_have_taken_is_unknown() {
    let (network, a, b) = two().await;
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").at_least_once().await.unwrap();
    let receipt = sender.send_tracked(1).await.unwrap();
    queued(&b, 1).await;
    network.partition(a.addr(), b.addr());
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    while sender.ledger().rerouted == 0 {
        sleep(Duration::from_millis(10)).await;
    }
    let stopped = a.shutdown().await;
    assert!(
        matches!(stopped, Err(ShutdownError::Astray { unknown: 1, dropped: 0 })),
        "{stopped:?}"
    );
    assert_eq!(receipt.outcome(), Some(Err(ReceiptError::Unknown)));
}

#[tokio::test(start_paused = true)]
async fn senders_are_closed_when_a_shutdown_begins() {
    let (_network, a, b) = two().await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    for number in [1, 2] {
        sender.send(number).await.unwrap();
    }
    assert_eq!(receiver.recv().await.unwrap(), Some(1));
    // The receiver has the second message, too, and does nothing until it is told to stop.
    let working = tokio::spawn(async move {
        sender.closed().await;
        assert!(sender.is_closed());
        drop(receiver);
    });
    let begin = tokio::time::Instant::now();
    let stopped = a.shutdown_within(Duration::MAX).await;
    assert!(
        matches!(stopped, Err(ShutdownError::Astray { unknown: 0, dropped: 1 })),
        "{stopped:?}"
    );
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    working.await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_that_stop_together_do_not_wait_for_each_other() {
    let (_network, a, b) = two().await;
    let mut ends = Vec::new();
    for node in [&a, &b] {
        let receiver = node.receiver::<u64>("n").await.unwrap();
        ends.push((node.sender::<u64>("n").await.unwrap(), receiver));
    }
    for (sender, _) in &ends {
        sender.wait_for_receivers(2).await.unwrap();
        for number in 0..10 {
            sender.send(number).await.unwrap();
        }
    }
    sleep(Duration::from_secs(1)).await;
    let begin = tokio::time::Instant::now();
    let (first, second) = tokio::join!(a.shutdown(), b.shutdown());
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    let mut astray = 0;
    for stopped in [first, second] {
        if let Err(ShutdownError::Astray { unknown: 0, dropped }) = stopped {
            astray += dropped;
        }
    }
    assert_eq!(astray, 20);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_comes_when_all_lanes_have_ended_gets_none() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let router = a.inner().routers_of(sender.namespace())[0].clone();
    router.end_lanes();
    let receiver = b.receiver::<u64>("n").await.unwrap();
    listed(&a, sender.namespace(), 1).await;
    let lanes: usize = a.metrics().peers.values().map(|peer| peer.lanes_out).sum();
    assert_eq!(lanes, 0, "nobody would end it, and a shutdown would wait for it");
    drop((sender, receiver));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// Returns a receiver and a sender on one node, and the receipt of a message that waits there and that a receiver on
/// another node may have taken.
async fn second_hand(
    network: &MemoryNetwork,
    a: &Node,
    b: &Node,
) -> (Receiver<u64>, Sender<u64>, Receipt) {
    let mut here = a.receiver::<u64>("n").capacity(2).await.unwrap();
    let sender = a.sender::<u64>("n").at_least_once().await.unwrap();
    for number in [5, 6] {
        sender.send(number).await.unwrap();
    }
    let mut there = b.receiver::<u64>("n").await.unwrap();
    let receipt = sender.send_tracked(1).await.unwrap();
    queued(b, 1).await;
    network.partition(a.addr(), b.addr());
    assert_eq!(there.recv().await.unwrap(), Some(1));
    assert_eq!(here.recv().await.unwrap(), Some(5));
    while sender.ledger().rerouted == 0 {
        sleep(Duration::from_millis(10)).await;
    }
    queued(a, 2).await;
    // The receiver has started the batch with the next message.
    assert_eq!(here.recv().await.unwrap(), Some(6));
    (here, sender, receipt)
}

#[tokio::test(start_paused = true)]
async fn it_is_unknown_wherever_it_waits() {
    let (network, a, b) = two().await;
    // The receiver has the message, and is not used any more.
    let (_here, _sender, receipt) = second_hand(&network, &a, &b).await;
    let stopped = a.shutdown().await;
    assert!(
        matches!(stopped, Err(ShutdownError::Astray { unknown: 1, dropped: 0 })),
        "{stopped:?}"
    );
    assert_eq!(receipt.outcome(), Some(Err(ReceiptError::Unknown)));
}

#[tokio::test(start_paused = true)]
async fn nothing_else_is_unknown_once_it_is_taken() {
    let (network, a, b) = two().await;
    let (mut here, sender, receipt) = second_hand(&network, &a, &b).await;
    sender.send(7).await.unwrap();
    // The receiver has started the batch with the next message, and keeps it.
    assert_eq!(here.recv().await.unwrap(), Some(1));
    assert_eq!(receipt.outcome(), Some(Ok(())));
    let stopped = a.shutdown().await;
    assert!(
        matches!(stopped, Err(ShutdownError::Astray { unknown: 0, dropped: 1 })),
        "{stopped:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_its_workers_is_not_ready() {
    let (_network, a, b) = two().await;
    let mut worker = a.worker::<u64>("n").await.unwrap();
    b.sender::<u64>("n").await.unwrap().send(1).await.unwrap();
    let job = timeout(IN_TIME, worker.recv()).await.unwrap().unwrap().unwrap();
    assert!(a.health().ready);
    let stopping = tokio::spawn(a.clone().shutdown());
    sleep(Duration::from_secs(1)).await;
    assert_eq!(a.health().reasons, [NotReady::Stopping]);
    drop(job.done());
    drop(worker);
    stopping.await.unwrap().unwrap();
    b.shutdown().await.unwrap();
}

/// A membership that never gets into its cluster.
#[derive(Debug)]
struct Outside(watch::Sender<Arc<View>>, Arc<Notify>);

#[async_trait]
impl Membership for Outside {
    async fn start(&self, _context: Context) -> Result<(), MembershipError> {
        std::future::pending().await
    }

    async fn apply(&self, _changes: Vec<Change>) -> Result<Version, MembershipError> {
        Err(MembershipError::Stopped)
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.0.subscribe()
    }

    async fn leave(&self, _within: Duration) -> Result<(), MembershipError> {
        self.1.notify_one();
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_that_is_dropped_stops_the_membership() {
    let (network, has_left) = (MemoryNetwork::new(1), Arc::new(Notify::new()));
    let membership = Arc::new(Outside(watch::Sender::default(), has_left.clone()));
    let listen: Addr = "a:1".parse().unwrap();
    let starting =
        Node::start(NodeOptions::new(listen.clone()), network.transport(&listen), membership);
    timeout(Duration::from_secs(1), starting).await.unwrap_err();
    timeout(IN_TIME, has_left.notified()).await.expect("it is told to leave");
}

/// The handler waits for the shutdown, which does not wait for the handler.
#[tokio::test(start_paused = true)]
async fn a_handler_can_shut_its_own_node_down_at_once() {
    let (_network, a, b) = two().await;
    let (node, begun) = (a.clone(), Arc::new(Notify::new()));
    let stop = move |()| {
        let node = node.clone();
        async move { node.shutdown().await.is_ok() }
    };
    let has_begun = begun.clone();
    let finish = move |()| {
        has_begun.notify_one();
        sleep(Duration::from_millis(300))
    };
    let mut stopping = a.serve("stop", stop).await.unwrap();
    let _finishing = a.serve("finish", finish).await.unwrap();
    let stops = b.client::<(), bool>("stop").await.unwrap();
    let finishes = b.client::<(), ()>("finish").await.unwrap();
    stops.wait_for_servers(1).await.unwrap();
    let finished = tokio::spawn(async move { finishes.call(()).await });
    begun.notified().await;
    let began = tokio::time::Instant::now();
    let (stopped, ()) = tokio::join!(stops.call(()), stopping.closed());
    assert!(stopped.is_err(), "{stopped:?}");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(1), "it took {took:?}");
    assert_eq!(finished.await.unwrap(), Ok(()), "other handlers are waited for");
    b.shutdown().await.unwrap();
}
