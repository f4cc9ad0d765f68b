//! Messages whose receiver is gone before it has taken them.

use std::{cell::Cell, time::Duration};

use serde::{Deserialize, Serialize, Serializer, ser::Error};
use tokio::time::timeout;

use super::{node as start, node_with, takes_no_lock_twice, two};
use crate::{MemoryNetwork, ReceiptError, Sender, StaticMembership};

const IN_TIME: Duration = Duration::from_secs(5);

/// A number that cannot always be encoded.
#[derive(Debug, PartialEq, Deserialize)]
struct Moody(u64);

const FAILS: u64 = 1000;
/// Panics when it is encoded, but not when it is measured.
const PANICS: u64 = 2000;

thread_local! {
    static MEASURED: Cell<bool> = const { Cell::new(false) };
}

impl Serialize for Moody {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            FAILS => Err(S::Error::custom("not today")),
            PANICS if MEASURED.replace(true) => panic!("not at all"),
            number => serializer.serialize_newtype_struct("Moody", &number),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_room_of_a_permit_that_is_not_used_goes_to_them_first() {
    let (_network, a, b) = two().await;
    // Both receivers in another process, then both in the sender's.
    for at in [&b, &a] {
        for is_used in [false, true] {
            let sender = a.sender::<Moody>("n").await.unwrap();
            let first = at.receiver::<Moody>("n").capacity(1).await.unwrap();
            sender.send(Moody(1)).await.unwrap();
            let mut second = at.receiver::<Moody>("n").capacity(1).await.unwrap();
            sender.wait_for_receivers(2).await.unwrap();
            let permit = sender.reserve().await.unwrap();
            first.hand_back().await;
            while sender.ledger().rerouted == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if is_used && at.id() != a.id() {
                permit.send(Moody(FAILS)).unwrap_err();
            } else {
                drop(permit);
            }
            let placed = timeout(IN_TIME, second.recv()).await.expect("there is room for it");
            assert_eq!(placed.unwrap(), Some(Moody(1)));
            second.hand_back().await;
            sender.flush().await.unwrap();
            let ledger = sender.ledger();
            assert!(ledger.balances() && ledger.in_flight == 0, "{ledger}");
            drop(sender);
            while a.ledger("n").accepted > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_whose_encoding_panics_is_dropped_alone() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<Moody>("n").await.unwrap();
    let here = a.receiver::<Moody>("n").await.unwrap();
    let receipts = [
        sender.send_tracked(Moody(1)).await.unwrap(),
        sender.send_tracked(Moody(PANICS)).await.unwrap(),
        sender.send_tracked(Moody(2)).await.unwrap(),
    ];
    let mut there = b.receiver::<Moody>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    drop(here);
    for number in [1, 2] {
        assert_eq!(there.recv().await.unwrap(), Some(Moody(number)));
    }
    timeout(IN_TIME, sender.flush()).await.expect("all is settled").unwrap_err();
    let outcomes = receipts.map(|receipt| receipt.outcome());
    assert_eq!(outcomes, [Some(Ok(())), Some(Err(ReceiptError::Undecodable)), Some(Ok(()))]);
    let ledger = sender.ledger();
    assert!(ledger.balances(), "{ledger}");
    assert_eq!((ledger.taken, ledger.dropped.decode, ledger.in_flight), (2, 1, 0));
    assert_eq!(b.view().borrow().receivers.len(), 1, "the other one is off the list");
    drop((sender, there));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// Sends a message when it is dropped.
#[derive(Deserialize, Serialize)]
struct Chatty(u64, #[serde(skip)] Option<Sender<Chatty>>);

impl Drop for Chatty {
    fn drop(&mut self) {
        if let Some(sender) = self.1.take() {
            assert!(sender.try_send(Chatty(self.0 + 1, None)).is_ok());
        }
    }
}

async fn one_sends_another_when_it_is_dropped() {
    let (_network, a, b) = two().await;
    let sender = a.sender::<Chatty>("n").await.unwrap();
    let here = a.receiver::<Chatty>("n").await.unwrap();
    sender.send(Chatty(1, Some(sender.clone()))).await.unwrap();
    let mut there = b.receiver::<Chatty>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    // Until the other receiver has announced its credit.
    drop(sender.reserve().await.unwrap());
    here.hand_back().await;
    for number in [1, 2] {
        assert_eq!(there.recv().await.unwrap().unwrap().0, number);
    }
    sender.close().await.unwrap();
    drop(there);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_what_had_no_lane_when_it_began() {
    let (_network, a, b) = two().await;
    let first = b.receiver::<u64>("n").capacity(1).await.unwrap();
    let mut second = b.receiver::<u64>("n").capacity(1).await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    for number in 0..2 {
        sender.send(number).await.unwrap();
    }
    first.hand_back().await;
    while sender.ledger().rerouted == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut flushing = std::pin::pin!(sender.flush());
    for _ in 0..2 {
        timeout(IN_TIME, &mut flushing).await.unwrap_err();
        second.recv().await.unwrap();
    }
    timeout(IN_TIME, flushing).await.unwrap().unwrap();
    drop(second);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flush_does_not_wait_for_a_lane_that_has_lost_its_messages() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let names = ["a:1", "b:1", "c:1"];
    let [a, b, c] = names.map(|name| start(&network, &list, name));
    let (a, b, c) = (a.await, b.await, c.await);
    let first = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let permit = sender.reserve().await.unwrap();
    network.partition(a.addr(), b.addr());
    tokio::time::sleep(IN_TIME).await;
    permit.send(1).unwrap();
    let mut flushing = Box::pin(sender.flush());
    assert!(futures::poll!(&mut flushing).is_pending());
    let mut second = c.receiver::<u64>("n").await.unwrap();
    first.hand_back().await;
    assert_eq!(timeout(IN_TIME, second.recv()).await.unwrap(), Ok(Some(1)));
    timeout(IN_TIME, flushing).await.expect("it is taken").unwrap();
    drop((sender, second));
    network.heal(a.addr(), b.addr());
    for node in [a, b, c] {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn a_message_may_send_others_when_it_is_dropped() {
    takes_no_lock_twice(one_sends_another_when_it_is_dropped);
}

#[tokio::test(start_paused = true)]
async fn one_that_is_too_large_for_a_receiver_goes_to_another() {
    const SIZE: usize = 200 * 1024;
    // Which of the other two is asked first is random.
    for _ in 0..10 {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let (a, b) = (start(&network, &list, "a:1").await, start(&network, &list, "b:1").await);
        let sender = a.sender::<Vec<u8>>("n").await.unwrap();
        let first = b.receiver::<Vec<u8>>("n").await.unwrap();
        sender.send(vec![7; SIZE]).await.unwrap();
        let with_limit = |name, limit: usize| {
            node_with(&network, &list, name, move |config| config.limits.message = limit as u64)
        };
        let (c, d) = (with_limit("c:1", SIZE / 2).await, with_limit("d:1", 2 * SIZE).await);
        let small = c.receiver::<Vec<u8>>("n").await.unwrap();
        let mut large = d.receiver::<Vec<u8>>("n").await.unwrap();
        sender.wait_for_receivers(3).await.unwrap();
        tokio::time::sleep(IN_TIME).await;
        first.hand_back().await;
        let placed = timeout(IN_TIME, large.recv()).await.expect("it takes such messages");
        assert_eq!(placed.unwrap().map(|message| message.len()), Some(SIZE));
        sender.close().await.unwrap();
        drop((small, large));
        for node in [a, b, c, d] {
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_not_dealt_with_goes_back_though_nobody_waits_for_that() {
    let (_network, a, b) = two().await;
    let mut first = b.receiver::<u64>("n").settle_on_next().await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    sender.send(1).await.unwrap();
    let untaken = first.recv().await.unwrap().unwrap();
    let mut second = b.receiver::<u64>("n").await.unwrap();
    // As in a `select!` with another branch that was ready.
    drop(first.hand_back_with(vec![untaken]));
    let placed = timeout(IN_TIME, second.recv()).await.expect("it was given back");
    assert_eq!(placed.unwrap(), Some(1));
    sender.close().await.unwrap();
    drop(second);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_comes_back_after_the_node_has_stopped_counts_as_taken() {
    // The sender is on another node, then on the receiver's.
    for at in [0, 1] {
        let (_network, a, b) = two().await;
        let mut receiver = b.receiver::<u64>("n").settle_on_next().await.unwrap();
        let sender = [&a, &b][at].sender::<u64>("n").await.unwrap();
        let mut receipts = Vec::new();
        for number in 0..3 {
            receipts.push(sender.send_tracked(number).await.unwrap());
        }
        let untaken = receiver.recv().await.unwrap().unwrap();
        let stopping = tokio::spawn(b.clone().shutdown());
        while !sender.is_closed() && b.health().reasons.is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(receiver.hand_back_with(vec![untaken]).await, [0]);
        let stopped = stopping.await.unwrap();
        assert_eq!(timeout(IN_TIME, receipts[0].taken()).await.unwrap(), Ok(()));
        let ledger = sender.ledger();
        assert!(ledger.balances() && ledger.taken == 1, "{ledger}");
        if at == 0 {
            stopped.unwrap();
            assert_eq!(ledger.in_flight, 2, "they wait for another receiver");
        }
        drop(sender);
        let _some_without_a_receiver = a.shutdown().await;
    }
}
