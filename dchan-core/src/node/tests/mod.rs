use std::{sync::Arc, time::Duration};

mod acknowledgements;
mod attempts;
mod batching;
mod blocked_threads;
mod broadcasts;
mod broadcasts_under_faults;
mod broken_connections;
mod calls;
mod calls_under_faults;
mod calls_without_answer;
mod changed_types;
mod choice_of_receivers;
mod choice_of_servers;
mod cluster;
mod connections;
mod ending_receivers;
mod failing_receivers;
mod fenced_jobs;
mod first_burst;
mod full_connections;
mod gaps;
mod handlers;
mod headers;
mod idle_nodes;
mod indirect_causes;
pub(crate) mod jobs;
mod kept_broadcasts;
mod keys;
mod lagging;
mod late_outcomes;
mod lending;
mod limits;
mod log_file;
mod lost_processes;
mod lost_streams;
mod lost_workers;
mod many_at_once;
mod many_senders;
mod message_types;
mod missed_broadcasts;
mod new_receivers;
mod one_process;
mod other_executors;
mod outages;
mod picks;
mod private_channels;
mod queued_jobs;
mod returned_messages;
mod sending_while_encoding;
mod serde_errors;
mod several_threads;
mod shared_resources;
mod stopping;
mod subjects;
mod tags;
mod taps;
mod trees;
mod undialable_nodes;
mod unreachable_receivers;
mod unreadable_log;
mod unreadable_messages;
mod without_waiting;
mod worker_slots;
mod workers_under_faults;

use futures::future::select_all;

use self::cluster::Cluster;
pub(crate) use self::cluster::{expect_violations, listed, node, node_with, two};
use super::*;
use crate::{MemoryNetwork, Receiver, RecvError, Sender, StaticMembership};

/// Headers that make a small message so large that a lane holds about 1,400 for a receiver that may miss them.
fn padding() -> crate::Headers {
    crate::Headers::from_iter([("padding", "x".repeat(3000))])
}

/// Runs a test on a thread of its own, as locking a mutex twice would block it for ever.
pub(crate) fn takes_no_lock_twice<F: Future<Output = ()>>(
    test: impl FnOnce() -> F + Send + 'static,
) {
    let (done, is_done) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test());
        done.send(()).unwrap();
    });
    is_done.recv_timeout(Duration::from_secs(20)).expect("no lock is taken twice");
}

#[tokio::test(start_paused = true)]
async fn messages_go_from_node_to_node_in_order() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let sending = tokio::spawn(async move {
        for n in 0..100_000u64 {
            sender.send(n).await.unwrap();
        }
        sender.flush().await.unwrap();
        sender
    });
    for n in 0..100_000u64 {
        assert_eq!(receiver.recv().await.unwrap(), Some(n));
    }
    // The last message is taken at once.
    let sender = sending.await.unwrap();
    let ledger = sender.ledger();
    assert_eq!((ledger.accepted, ledger.taken), (100_000, 100_000));
    assert!(ledger.balances());
    let receipt = sender.send_tracked(7).await.unwrap();
    assert_eq!(receipt.outcome(), None);
    assert_eq!(receiver.recv().await.unwrap(), Some(7));
    let mut receipt = receipt;
    receipt.taken_within(Duration::from_secs(1)).await.unwrap();
    drop((sender, receiver));
    a.clone().shutdown().await.unwrap();
    b.clone().shutdown().await.unwrap();
    assert_eq!((a.tasks(), b.tasks()), (0, 0));
}

/// Sends a hundred messages one by one. Returns how many each receiver got.
async fn shares(sender: &Sender<u64>, receivers: &mut [&mut Receiver<u64>]) -> Vec<u64> {
    let mut shares = vec![0; receivers.len()];
    for n in 0..100 {
        sender.send(n).await.unwrap();
        let all = receivers.iter_mut().map(|receiver| Box::pin(receiver.recv()));
        let (got, who, _) = select_all(all).await;
        assert_eq!(got.unwrap(), Some(n));
        shares[who] += 1;
    }
    shares
}

#[tokio::test(start_paused = true)]
async fn receivers_that_come_get_their_share_and_those_that_go_get_nothing() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let mut first = b.receiver::<u64>("n").await.unwrap();
    assert_eq!(shares(&sender, &mut [&mut first]).await, [100]);
    let mut second = b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    let shared = shares(&sender, &mut [&mut first, &mut second]).await;
    assert!(shared.iter().all(|share| *share > 40), "{shared:?}");
    first.hand_back().await;
    assert_eq!(shares(&sender, &mut [&mut second]).await, [100]);
    let mut third = b.receiver::<u64>("n").await.unwrap();
    second.hand_back().await;
    assert_eq!(shares(&sender, &mut [&mut third]).await, [100]);
    sender.flush().await.unwrap();
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.taken == 400, "{ledger}");
    drop((sender, third));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_taken_with_the_next_call_and_what_is_handed_back_goes_elsewhere() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    // A receiver in another process, then one in the sender's.
    for at in [&b, &a] {
        let mut first = at.receiver::<u64>("n").settle_on_next().await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        for n in 0..10 {
            sender.send(n).await.unwrap();
        }
        let mut got = Vec::new();
        while got.len() < 4 {
            let want = 4 - got.len();
            first.recv_many(&mut got, want).await.unwrap();
        }
        assert_eq!(got, [0, 1, 2, 3]);
        let mut rest = Vec::new();
        while rest.len() < 6 {
            first.recv_many(&mut rest, 6).await.unwrap();
        }
        let second = b.receiver::<u64>("n");
        let mut second = second.await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        // 4 to 6 were processed, 7 to 9 were not.
        first.hand_back_with(rest.split_off(3)).await;
        for n in 7..10 {
            let delivery = second.recv_delivery().await.unwrap().unwrap();
            assert_eq!((delivery.value, delivery.rerouted), (n, true));
        }
        sender.flush().await.unwrap();
        let ledger = sender.ledger();
        assert_eq!((ledger.taken, ledger.in_flight, ledger.rerouted), (10, 0, 3));
        second.hand_back().await;
        drop(sender);
        while a.ledger("n").accepted > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_cannot_be_decoded_is_told_after_those_before_it() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut receiver = b.receiver::<u8>("n").settle_on_next().await.unwrap();
    let sender = a.sender::<(u8, Option<u8>)>("n").await.unwrap();
    // One byte decodes as a `u8`, longer encodings do not.
    let bytes = a.sender::<u8>("n").await.unwrap();
    bytes.send(1).await.unwrap();
    sender.send((2, Some(2))).await.unwrap();
    bytes.send(3).await.unwrap();
    let (mut got, mut broken) = (Vec::new(), 0);
    while got.len() + broken < 3 {
        match receiver.recv_many(&mut got, 10).await {
            Ok(count) => assert!(count > 0),
            Err(error) => {
                assert_eq!(
                    (error, got.as_slice()),
                    (RecvError::Undecodable { from: a.id() }, &[1][..])
                );
                broken += 1;
            }
        }
    }
    assert_eq!((got, broken), (vec![1, 3], 1));
    receiver.hand_back().await;
    let _astray = sender.flush().await;
    let ledger = sender.ledger();
    assert_eq!((ledger.taken, ledger.dropped.decode, ledger.in_flight), (2, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn within_a_process_messages_count_by_their_encoded_size() {
    const MOST: usize = 10;
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let message = vec![0u8; 1000];
    let capacity = MOST * message.len();
    let mut receiver = a.receiver::<Vec<u8>>("n").capacity_bytes(capacity).await.unwrap();
    let sender = a.sender::<Vec<u8>>("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    for round in 1..=3 {
        let accepted = (0..10 * MOST).take_while(|_| sender.try_send(message.clone()).is_ok());
        assert_eq!(accepted.count(), MOST, "round {round}");
        for _ in 0..MOST {
            assert_eq!(receiver.recv().await.unwrap().as_ref(), Some(&message));
        }
        sender.flush().await.unwrap();
    }
    assert!(sender.ledger().balances());
    drop((sender, receiver));
    a.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn credit_that_rests_in_this_process_goes_to_a_sender_in_another() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let mut receiver = b.receiver::<u64>("n").capacity(5).await.unwrap();
    // This sender has all of the credit, and sends nothing. It keeps one message of it.
    let resting = b.sender::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let in_time = Duration::from_secs(5);
    for n in 0..4 {
        let sent = tokio::time::timeout(in_time, sender.send(n)).await;
        sent.expect("there is room").unwrap();
    }
    for n in 0..4 {
        assert_eq!(receiver.recv().await.unwrap(), Some(n));
    }
    // Credit that permits hold is released when they are dropped.
    let permits = [resting.reserve().await.unwrap(), resting.reserve().await.unwrap()];
    {
        let all = async {
            for n in 0..4 {
                sender.send(n).await.unwrap();
            }
        };
        tokio::pin!(all);
        assert!(tokio::time::timeout(in_time, &mut all).await.is_err(), "permits hold some room");
        drop(permits);
        tokio::time::timeout(in_time, all).await.expect("there is room");
    }
    for n in 0..4 {
        assert_eq!(receiver.recv().await.unwrap(), Some(n));
    }
    sender.close().await.unwrap();
    drop((resting, receiver));
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
#[should_panic = "has violated the protocol"]
async fn a_violation_of_the_protocol_fails_a_test() {
    let (_network, a, b) = two().await;
    let _receiver = b.receiver::<u8>("n").await.unwrap();
    let _sender = a.sender::<u8>("n").await.unwrap();
    let (peer, unknown) = (a.inner().peers.peer(b.id(), None), crate::LaneId(9999));
    peer.outbox().unwrap().control(crate::wire::Control::Stop(unknown));
    peer.watch_up().changed().await.unwrap();
}
