//! When messages are acknowledged: at once, or together.

use std::{pin::pin, time::Duration};

use futures::poll;
use tokio::time::timeout;

use crate::node::{tests::batching::Two, tests::two, *};
use crate::{FlushError, MemoryNetwork, Sender, StaticMembership, TryRecvError, lane::ACK_BATCH};

/// Less than the time between heartbeats.
const AT_ONCE: Duration = Duration::from_millis(10);
/// Enough for a heartbeat to be sent and to arrive.
const HEARTBEAT: Duration = Duration::from_millis(300);

pub(super) async fn settled<T: Send + 'static>(sender: &Sender<T>) {
    while sender.ledger().in_flight > 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

impl Two {
    /// Sends and takes so many messages.
    async fn pass(&mut self, count: u64) {
        for _ in 0..count {
            self.sender.send(vec![1]).await.unwrap();
        }
        self.take(count as usize).await;
    }

    /// The application calls `recv` again, and finds nothing.
    fn comes_back(&mut self) {
        assert!(self.receiver.try_recv().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn what_little_is_taken_is_told_with_the_next_heartbeat() {
    let mut two = Two::start().await;
    let before = two.back().frames;
    for _ in 1..ACK_BATCH.messages {
        two.pass(1).await;
        two.comes_back();
    }
    timeout(AT_ONCE, settled(&two.sender)).await.unwrap_err();
    assert_eq!(two.back().frames, before);
    timeout(HEARTBEAT, settled(&two.sender)).await.unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn much_is_told_when_the_application_comes_back() {
    let mut two = Two::start().await;
    for large in [false, true] {
        if large {
            two.sender.send(vec![0; ACK_BATCH.bytes as usize]).await.unwrap();
            two.take(1).await;
        } else {
            two.pass(ACK_BATCH.messages).await;
        }
        let before = two.back().frames;
        timeout(AT_ONCE, settled(&two.sender)).await.unwrap_err();
        assert_eq!(two.back().frames, before, "it may be about to answer");
        two.comes_back();
        timeout(AT_ONCE, settled(&two.sender)).await.unwrap();
    }
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_may_be_sent_again_is_told_when_the_application_comes_back() {
    let mut two = Two::start().await;
    let sender = two.a.sender::<Vec<u8>>("n").at_least_once().await.unwrap();
    sender.send(vec![1]).await.unwrap();
    two.take(1).await;
    timeout(AT_ONCE, settled(&sender)).await.unwrap_err();
    two.comes_back();
    timeout(AT_ONCE, settled(&sender)).await.unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_came_behind_it_changes_nothing_of_that() {
    let mut two = Two::start().await;
    let sender = two.a.sender::<Vec<u8>>("n").at_least_once().await.unwrap();
    // The first message is sent at once, and the others together.
    two.sender.send(vec![1]).await.unwrap();
    sender.send(vec![1]).await.unwrap();
    two.sender.send(vec![1]).await.unwrap();
    two.take(3).await;
    two.comes_back();
    timeout(AT_ONCE, settled(&sender)).await.unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn each_handle_is_told_once_what_went_astray_and_how() {
    let two = Two::start().await;
    let mut receiver = two.b.receiver::<String>("other").await.unwrap();
    let sender = two.a.sender::<u8>("other").await.unwrap();
    let first = sender.clone();
    // Decoded as a string, it is incomplete.
    sender.send(5).await.unwrap();
    receiver.recv().await.unwrap_err();
    let clone = sender.clone();
    let dropped = |flushed: Result<(), FlushError>| flushed.map_err(|e| (e.unknown, e.dropped));
    assert_eq!(dropped(first.flush().await), Err((0, 1)));
    assert_eq!(dropped(first.flush().await), Ok(()));
    while clone.ledger().in_flight > 0 {
        tokio::time::sleep(AT_ONCE).await;
    }
    assert_eq!(dropped(sender.clone().flush().await), Ok(()), "it was not there");
    assert_eq!(dropped(sender.flush().await), Err((0, 1)));
    drop((first, clone, sender, receiver));
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_receipt_is_told_at_once() {
    let mut two = Two::start().await;
    let mut receipt = two.sender.send_tracked(vec![2]).await.unwrap();
    two.take(1).await;
    timeout(AT_ONCE, receipt.taken()).await.unwrap().unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_no_heartbeat() {
    let mut two = Two::start().await;
    // The message is taken, although the application does not call `recv` again.
    two.pass(1).await;
    timeout(AT_ONCE, two.sender.flush()).await.unwrap().unwrap();
    // The same within a batch.
    for _ in 0..3 {
        two.sender.send(vec![1]).await.unwrap();
    }
    two.take(2).await;
    let sender = two.sender.clone();
    let mut flush = tokio::spawn(async move { sender.flush().await });
    timeout(AT_ONCE, &mut flush).await.unwrap_err();
    assert_eq!(two.sender.ledger().in_flight, 1);
    // Messages that are taken meanwhile.
    two.take(1).await;
    timeout(AT_ONCE, flush).await.unwrap().unwrap().unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_is_taken_when_the_next_connection_stands_is_told_there() {
    let mut two = Two::start().await;
    for _ in 0..3 {
        two.sender.send(vec![1]).await.unwrap();
    }
    two.take(1).await;
    // Within a batch, and without a connection for the acknowledgement.
    two.network.cut_all();
    let resumed = async {
        while two.sender.ledger().in_flight > 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(5), resumed).await.unwrap();
    two.take(2).await;
    timeout(HEARTBEAT, settled(&two.sender)).await.unwrap();
    two.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_no_heartbeat_of_a_receiver() {
    let mut two = Two::start().await;
    two.pass(1).await;
    let Two { a, b, sender, receiver, .. } = two;
    timeout(AT_ONCE, a.shutdown()).await.unwrap().unwrap();
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
    drop(receiver);
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_goes_keeps_nobody_from_hearing() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let addr = |name: &str| name.parse::<Addr>().unwrap();
    let start = |name| super::node(&network, &list, name);
    let (a, b, c) = (start("a:1").await, start("b:1").await, start("c:1").await);
    let mut receiver = b.receiver::<u32>("n").await.unwrap();
    let (goes, stays) = (a.sender::<u32>("n").await.unwrap(), c.sender::<u32>("n").await.unwrap());
    let namespace = receiver.namespace().clone();
    let queued = || b.metrics().namespaces[&namespace].queued;
    for before in [true, false] {
        goes.send(1).await.unwrap();
        while queued() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // While the receiver processes the messages of that peer, or before it does.
        for begins in [true, false] {
            if begins == before {
                assert_eq!(receiver.recv().await.unwrap(), Some(1));
            } else {
                network.partition(&addr("a:1"), &addr("b:1"));
                network.cut(&addr("a:1"), &addr("b:1"));
                while b.metrics().peers[&a.id()].up {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        }
        // The first one may be acknowledged together with new credit.
        for number in [2, 3] {
            stays.send(number).await.unwrap();
            assert_eq!(receiver.recv().await.unwrap(), Some(number));
            timeout(HEARTBEAT, settled(&stays)).await.unwrap();
        }
        network.heal_all();
        goes.flush().await.unwrap();
    }
    for ledger in [goes.ledger(), stays.ledger()] {
        assert!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
    }
    drop((receiver, goes, stays));
    for node in [a, c, b] {
        node.shutdown().await.unwrap();
    }
}

// In real time: a connection that fails repeatedly would keep a paused clock from advancing.
#[tokio::test]
async fn however_many_messages_cannot_be_decoded_the_link_stands() {
    let mut two = Two::start().await;
    let count = 60_000;
    // Some bytes are valid strings, and some are not.
    for (name, good) in [("none", 0xff), ("half", b'a')] {
        let mut receiver = two.b.receiver::<String>(name).await.unwrap();
        let sender = two.a.sender::<Vec<u8>>(name).await.unwrap();
        for n in 0..count {
            sender.send(vec![if n % 2 == 0 { 0xff } else { good }]).await.unwrap();
        }
        while two.b.metrics().namespaces[receiver.namespace()].queued < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        while !matches!(receiver.try_recv(), Err(TryRecvError::Empty)) {}

        let bad = if good == b'a' { count / 2 } else { count };
        let mut other = two.b.receiver::<Vec<u8>>(name).await.unwrap();
        let taking = async {
            for _ in 0..bad {
                assert_eq!(other.recv().await, Ok(Some(vec![0xff])));
            }
            settled(&sender).await;
        };
        timeout(Duration::from_secs(60), taking).await.expect(name);
        let ledger = sender.ledger();
        assert_eq!((ledger.rerouted, ledger.taken), (bad, count), "{name}");
        two.pass(1).await;
    }
    assert_eq!(two.a.metrics().peers[&two.b.id()].cuts.values().sum::<u64>(), 0);
    two.stop().await;
}

/// Also after a break of the connection.
#[tokio::test(start_paused = true)]
async fn a_closed_receiver_goes_on_telling_what_it_takes() {
    for breaks in [false, true] {
        let mut two = Two::start().await;
        two.sender.send(vec![1]).await.unwrap();
        let mut receipt = two.sender.send_tracked(vec![1]).await.unwrap();
        for _ in 0..2 {
            two.sender.send(vec![1]).await.unwrap();
        }
        tokio::time::sleep(HEARTBEAT).await;
        two.receiver.close();
        tokio::time::sleep(HEARTBEAT).await;
        if breaks {
            two.network.cut_all();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        two.take(2).await;
        receipt.taken_within(AT_ONCE).await.unwrap();
        two.take(1).await;
        tokio::time::sleep(HEARTBEAT).await;
        assert_eq!(two.sender.ledger().in_flight, 1);
        two.take(1).await;
        two.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_no_heartbeat_after_a_message_has_got_another_receiver() {
    let (_network, a, b) = two().await;
    let first = b.receiver::<u32>("n").await.unwrap();
    let sender = a.sender::<u32>("n").await.unwrap();
    sender.send(1).await.unwrap();
    let mut second = b.receiver::<u32>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    let mut flush = pin!(sender.flush());
    assert!(poll!(&mut flush).is_pending());
    first.hand_back().await;
    assert_eq!(second.recv().await, Ok(Some(1)));
    timeout(AT_ONCE, flush).await.expect("it is told at once").unwrap();
}
