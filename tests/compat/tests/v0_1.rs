//! A program for the first release (commit d53dd5f) does today what it did then. Like the library beside it, it is never
//! edited.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{sync::Arc, time::Duration};

use dchan::{
    FlushError, MemoryNetwork, Node, ReceiptError, RecvError, SendError, StaticMembership,
    TryRecvError, TrySendError,
    raft::{DataDir, RaftConfig, RaftMembership},
    tls::{Authority, Tls},
};
use dchan_compat::v0_1_own::{Over, Through};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u64,
    item: String,
}

fn order(id: u64) -> Order {
    Order { id, item: format!("number {id}") }
}

/// A cluster of two, over a transport and with a membership of one's own.
async fn two() -> [Node; 2] {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let start = async |at: &str| {
        let transport = Arc::new(Over(network.transport(&at.parse().unwrap())));
        let membership = Arc::new(Through(list.member()));
        Node::builder(at).transport(transport).membership(membership).start().await.unwrap()
    };
    [start("a:1").await, start("b:1").await]
}

#[tokio::test]
async fn every_way_to_send_and_to_receive() {
    let [a, b] = two().await;
    let mut orders =
        b.receiver::<Order>("orders").capacity(8).capacity_bytes(1 << 20).await.unwrap();
    let tx = a.sender::<Order>("orders").await.unwrap();
    timeout(SOON, tx.wait_for_receivers(1)).await.unwrap().unwrap();
    tx.send(order(1)).await.unwrap();
    assert_eq!(orders.recv().await, Ok(Some(order(1))));
    let mut receipt = tx.send_tracked(order(2)).await.unwrap();
    let delivery = orders.recv_delivery().await.unwrap().unwrap();
    assert_eq!((delivery.value, delivery.from), (order(2), a.id()));
    assert!(!delivery.rerouted && !delivery.redelivered);
    receipt.taken_within(SOON).await.unwrap();
    assert_eq!(receipt.outcome(), Some(Ok(())));
    tx.send_timeout(order(3), SOON).await.unwrap();
    tx.reserve().await.unwrap().send(order(4)).unwrap();
    let tx = tx.reserve_owned().await.unwrap().send(order(5)).unwrap();
    let tx = tx.reserve_owned().await.unwrap().release();
    let tx = tokio::task::spawn_blocking(move || tx.blocking_send(order(6)).map(|()| tx));
    let tx = tx.await.unwrap().unwrap();
    let mut several = Vec::new();
    while several.len() < 4 {
        assert!(orders.recv_many(&mut several, 4).await.unwrap() > 0);
    }
    assert_eq!(several, (3..7).map(order).collect::<Vec<_>>());
    assert_eq!(orders.try_recv(), Err(TryRecvError::Empty));
    let mut full = (7..100).map(|id| tx.try_send(order(id)));
    assert!(matches!(full.find(Result::is_err), Some(Err(TrySendError::Full(_)))));
    assert_eq!(orders.next().await, Some(Ok(order(7))));
    orders.close();
    while let Some(order) = orders.recv().await.unwrap() {
        assert!(order.id > 7);
    }
    assert_eq!(tx.flush().await, Ok(()));
    let ledger = tx.ledger();
    assert!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
    assert_eq!((a.ledger("orders"), ledger.dropped.total()), (ledger, 0));
    drop(orders);
    a.shutdown_within(SOON).await.unwrap();
    assert!(tx.is_closed());
    assert_eq!(tx.send(order(9)).await, Err(SendError::Closed(order(9))));
    b.shutdown().await.unwrap();
}

#[tokio::test]
async fn what_is_not_taken_comes_back_and_what_cannot_be_read_is_told() {
    let [a, b] = two().await;
    let tx = a.sender::<u64>("n").at_least_once().await.unwrap();
    let mut first = b.receiver::<u64>("n").settle_on_next().report_lost_senders().await.unwrap();
    tx.send(1).await.unwrap();
    let one = first.recv().await.unwrap().unwrap();
    assert!(first.hand_back_with(vec![one]).await.is_empty());
    let mut second = b.receiver::<u64>("n").await.unwrap();
    let again = second.recv_delivery().await.unwrap().unwrap();
    assert!(again.value == 1 && again.rerouted);
    second.hand_back().await;
    let mut strings = b.receiver::<String>("n").await.unwrap();
    let mut receipt = tx.send_tracked(5).await.unwrap();
    assert_eq!(strings.recv().await, Err(RecvError::Undecodable { from: a.id() }));
    assert_eq!(timeout(SOON, receipt.taken()).await.unwrap(), Err(ReceiptError::Undecodable));
    assert_eq!(tx.flush().await, Err(FlushError { unknown: 0, dropped: 1 }));
    drop(strings);
    tx.close().await.unwrap();
    b.shutdown().await.unwrap();
    a.shutdown().await.unwrap();
}

#[tokio::test]
async fn nodes_with_certificates_and_raft_over_both_transports() {
    let authority = Authority::new().unwrap();
    let issued = authority.issue(["127.0.0.1"]).unwrap();
    let tls = || {
        let ca = authority.certificate_pem();
        Tls::from_pem(ca, issued.certificate_pem(), issued.key_pem()).unwrap()
    };
    for over in [dchan::Builder::grpc, dchan::Builder::quic] {
        let start = |builder: dchan::Builder| {
            let builder = over(builder).cluster("shop").tls(tls()).tag("zone", "a");
            builder
                .config(|c| c.limits.message = 1 << 20)
                .raft(|r| r.limits.log_entries = 1000)
                .start()
        };
        let first = start(Node::builder("127.0.0.1:0")).await.unwrap();
        let second = Node::builder("127.0.0.1:0").peers([first.addr()]).join();
        let second = start(second).await.unwrap();
        assert_eq!(second.view().borrow().nodes[&first.id()].tags["zone"], "a");
        let mut receiver = second.receiver::<Order>("orders").await.unwrap();
        let sender = first.sender::<Order>("orders").await.unwrap();
        sender.send(order(1)).await.unwrap();
        assert_eq!(receiver.recv().await, Ok(Some(order(1))));
        assert!(first.health().live && first.health().ready, "{}", first.health());
        assert!(first.links().borrow()[&second.id()].alive);
        metrics_have_their_names(&first.metrics().to_prometheus());
        drop(receiver);
        second.shutdown().await.unwrap();
        first.shutdown().await.unwrap();
    }
}

/// `metrics-0.1.0.txt` has the names of that release, each with its labels.
fn metrics_have_their_names(metrics: &str) {
    for line in include_str!("../metrics-0.1.0.txt").lines() {
        let (name, labels) = line.split_once(' ').unwrap_or((line, ""));
        assert!(metrics.contains(&format!("# TYPE {name} ")), "{name} is gone");
        let sample = |line: &&str| line.starts_with(&format!("{name}{{"));
        for sample in metrics.lines().filter(sample) {
            let has = |label: &str| sample.contains(&format!("{label}=\""));
            assert!(labels.split(' ').all(has), "{sample}: expected the labels {labels}");
        }
    }
}

#[tokio::test]
async fn the_parts_of_a_node_by_themselves() {
    let network = MemoryNetwork::new(1);
    let at = "a:1".parse::<dchan::Addr>().unwrap();
    let dir = DataDir::temporary().unwrap();
    let mut options = dchan::core::NodeOptions::new(at.clone());
    (options.id, options.incarnation) = (dir.node_id(), dir.incarnation());
    let membership = RaftMembership::new(dir, RaftConfig::new("dchan", [at.clone()])).unwrap();
    let node = dchan::core::Node::start(options, network.transport(&at), Arc::new(membership));
    let node = node.await.unwrap();
    assert_eq!(node.view().borrow().leader, Some(node.id()));
    node.shutdown().await.unwrap();
}
