//! Messages that do not fit their receiver cost neither the receiver nor other messages anything.

use std::{fmt::Debug, time::Duration};

use futures::StreamExt;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::lending::{lender, outcomes, send, stored_job};
use crate::{
    Ledger, Node, ReceiptError, Receiver, RecvError, Sender, StoredMessage, TryRecvError,
    internal::JobOutcome,
    node::tests::{jobs::soon, two},
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u64,
    note: String,
}

/// How many bytes a large message has. It is sent in parts.
const LARGE: usize = 200_000;
/// How many messages of strangers come before, between and after the orders.
const STRANGERS: [usize; 4] = [3, 1, 40, 2];
/// How many orders come between those.
const ORDERS: [u64; 3] = [1, 30, 5];

/// Sends texts and orders on one channel. The first and the last of a row are large. Returns the ids of the orders, and
/// the number of texts.
async fn send_all(orders: &Sender<Order>, texts: &Sender<String>) -> (Vec<u64>, u64) {
    let note = |at, len| "x".repeat(if at == 0 || at + 1 == len { LARGE } else { at % 50 });
    let mut ids = Vec::new();
    for (row, len) in STRANGERS.into_iter().enumerate() {
        for at in 0..len {
            soon("send", texts.send(note(at, len))).await.unwrap();
        }
        for at in 0..ORDERS.get(row).copied().unwrap_or_default() {
            let id = ids.len() as u64;
            let note = note(at as usize, ORDERS[row] as usize);
            soon("send", orders.send(Order { id, note })).await.unwrap();
            ids.push(id);
        }
    }
    (ids, STRANGERS.iter().sum::<usize>() as u64)
}

/// Awaits `sending` while `receiving` runs, which has no end.
async fn during<R>(receiving: impl Future<Output: Debug>, sending: impl Future<Output = R>) -> R {
    tokio::select! {
        sent = sending => sent,
        ended = receiving => panic!("the receiver has ended: {ended:?}"),
    }
}

/// Opens senders of both types.
async fn senders(from: &Node, channel: &str) -> (Sender<Order>, Sender<String>) {
    (from.sender(channel).await.unwrap(), from.sender(channel).await.unwrap())
}

/// Checks that the sender knows the outcome of all messages, and the receiving node the number of those that it could
/// not decode.
async fn check_counts(sender: &Sender<Order>, to: &Node, taken: usize, dropped: u64) {
    let flushed = soon("flush", sender.flush()).await.unwrap_err();
    assert_eq!((flushed.unknown, flushed.dropped), (0, dropped));
    let Ledger { taken: counted, in_flight, .. } = sender.ledger();
    assert_eq!((counted, in_flight), (taken as u64, 0));
    assert_eq!(to.metrics().namespaces[sender.namespace()].undecodable, dropped);
}

#[tokio::test(start_paused = true)]
async fn a_worker_goes_on_after_jobs_of_strangers() {
    let (_network, a, b) = two().await;
    // One job after the other, and several at a time from the inbox.
    for at_once in [1, 1000] {
        // A sender in another process, and one in that of the worker.
        for from in [&a, &b] {
            let channel = format!("{at_once} from {}", from.id());
            let mut worker = b.worker::<Order>(&channel).at_once(at_once).await.unwrap();
            let (orders, texts) = senders(from, &channel).await;
            let mut done = Vec::new();
            let working = async {
                while let Some(order) = worker.recv().await? {
                    done.push(order.id);
                    order.done();
                }
                Ok::<_, RecvError>(())
            };
            let sending = async {
                let (ids, dropped) = send_all(&orders, &texts).await;
                check_counts(&orders, &b, ids.len(), dropped).await;
                ids
            };
            let ids = during(working, sending).await;
            assert_eq!(done, ids, "{channel}");
        }
    }
}

/// The ways in which a receiver returns messages.
const WAYS: [&str; 5] = ["recv", "recv_delivery", "recv_many", "try_recv", "stream"];

/// Adds all messages to `got` until the receiver ends.
async fn receive_all<T>(
    receiver: &mut Receiver<T>,
    way: &str,
    got: &mut Vec<T>,
) -> Result<(), RecvError>
where
    T: DeserializeOwned + Send + 'static,
{
    loop {
        let next = match way {
            "recv" => receiver.recv().await?,
            "recv_delivery" => receiver.recv_delivery().await?.map(|delivery| delivery.value),
            "stream" => receiver.next().await.transpose()?,
            "recv_many" => {
                assert!(receiver.recv_many(got, 7).await? > 0);
                continue;
            }
            _ => match receiver.try_recv() {
                Err(TryRecvError::Recv(error)) => return Err(error),
                Err(TryRecvError::Empty) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                }
                next => next.ok(),
            },
        };
        let Some(next) = next else {
            return Ok(());
        };
        got.push(next);
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_leaves_out_messages_of_strangers_if_it_is_told_to() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        for (way, settle_on_next) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
            let channel = format!("{way} {settle_on_next} from {}", from.id());
            let receiver = b.receiver::<Order>(&channel).skip_unreadable();
            let receiver = if settle_on_next {
                receiver.settle_on_next()
            } else {
                receiver
            };
            let (mut receiver, mut got) = (receiver.await.unwrap(), Vec::new());
            let (orders, texts) = senders(from, &channel).await;
            let sending = async {
                let (ids, dropped) = send_all(&orders, &texts).await;
                check_counts(&orders, &b, ids.len(), dropped).await;
                ids
            };
            let ids = during(receive_all(&mut receiver, way, &mut got), sending).await;
            assert!(got.iter().map(|order| order.id).eq(ids), "{channel}: {}", got.len());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_sender_of_a_message_that_was_left_out_is_told() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let mut receiver = a.receiver::<Order>("orders").skip_unreadable().await.unwrap();
        let (orders, texts) = senders(from, "orders").await;
        let mut receipt = texts.send_tracked("hello".into()).await.unwrap();
        let order = Order { id: 1, note: String::new() };
        orders.send(order.clone()).await.unwrap();
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(order)));
        assert_eq!(soon("receipt", receipt.taken()).await, Err(ReceiptError::Undecodable));
        receiver.hand_back().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_private_receiver_leaves_out_messages_of_strangers_too() {
    let (_network, a, b) = two().await;
    let (sender, mut received) = a.channel::<Order>();
    received.skip_unreadable();
    // The other process takes one of these for a sender of texts.
    let mut texts = b.receiver::<Sender<String>>("texts").await.unwrap();
    let mut orders = b.receiver::<Sender<Order>>("orders").await.unwrap();
    a.sender("texts").await.unwrap().send(sender.clone()).await.unwrap();
    a.sender("orders").await.unwrap().send(sender).await.unwrap();
    let texts = soon("a sender", texts.recv()).await.unwrap().unwrap();
    let orders = soon("a sender", orders.recv()).await.unwrap().unwrap();
    let (ids, _) = send_all(&orders, &texts).await;
    drop((orders, texts));
    for id in ids {
        assert_eq!(soon("recv", received.recv()).await.unwrap().unwrap().id, id);
    }
    assert_eq!(soon("the end", received.recv()).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn messages_that_are_left_out_do_not_extend_the_time_for_the_next_one() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<Order>("orders").skip_unreadable().await.unwrap();
    let within = Duration::from_secs(5);
    receiver.item_within(within);
    let texts = a.sender::<String>("orders").await.unwrap();
    let flood = tokio::spawn(async move {
        loop {
            texts.send("hello".into()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    assert_eq!(soon("recv", receiver.recv()).await, Err(RecvError::TimedOut { within }));
    flood.abort();
}

/// A text whose decoding panics unless it is a number.
#[derive(Debug)]
struct Touchy(u64);

impl<'de> Deserialize<'de> for Touchy {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(String::deserialize(deserializer)?.parse().expect("a number")))
    }
}

/// Sends texts of which four cannot be decoded. Returns the outcomes once all are settled.
async fn send_touchy(from: &Node) -> Ledger {
    let sender = from.sender::<&str>("texts").await.unwrap();
    for text in ["bad", "0", "1", "bad", "bad", "2", "bad"] {
        soon("send", sender.send(text)).await.unwrap();
    }
    assert_eq!(soon("flush", sender.flush()).await.unwrap_err().dropped, 4);
    sender.ledger()
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_a_message_is_decoded_ends_no_receiver_that_leaves_it_out() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        for (way, settle_on_next) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
            let receiver = b.receiver::<Touchy>("texts").skip_unreadable();
            let receiver = if settle_on_next {
                receiver.settle_on_next()
            } else {
                receiver
            };
            let (mut receiver, mut got) = (receiver.await.unwrap(), Vec::new());
            let receiving = receive_all(&mut receiver, way, &mut got);
            let ledger = during(receiving, send_touchy(from)).await;
            assert_eq!((ledger.taken, ledger.dropped.decode), (3, 4), "{way}: {ledger}");
            assert!(got.iter().map(|number| number.0).eq(0..3), "{way}: {got:?}");
            receiver.hand_back().await;
            // The next senders count from zero.
            while from.ledger("texts").accepted > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_a_job_is_decoded_is_a_failed_attempt() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let mut worker = b.worker::<Touchy>("texts").at_once(1000).await.unwrap();
        let mut got = Vec::new();
        let working = async {
            while let Some(job) = worker.recv().await? {
                got.push(job.0);
                job.done();
            }
            Ok::<_, RecvError>(())
        };
        let ledger = during(working, send_touchy(from)).await;
        assert_eq!((ledger.taken, ledger.dropped.failed), (3, 4), "{ledger}");
        assert_eq!(got, [0, 1, 2]);
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chain {
    next: Option<Box<Chain>>,
    empty: Vec<()>,
}

/// No `Serialize` can write such values, so they come from a queue, with the schema of the worker's own type.
#[tokio::test(start_paused = true)]
async fn values_that_are_too_deep_or_claim_a_huge_length_are_left_out() {
    let (_network, a, b) = two().await;
    let sample = Chain { next: Some(Box::default()), empty: vec![()] };
    let schema = StoredMessage::new(&sample).unwrap().schema;
    let endless = [&[0][..], &[0xff; 9], &[1]].concat();
    let good = vec![0, 0];
    let too_deep = vec![1; 60_000];

    let queue = lender(&a, "jobs");
    let mut worker = b.worker::<Chain>("jobs").await.unwrap();
    let mut done = Vec::new();
    let working = async {
        while let Some(job) = worker.recv().await? {
            let (chain, job) = job.take_message();
            done.push(chain);
            job.done();
        }
        Ok::<_, RecvError>(())
    };
    let lending = async {
        for value in [&endless, &good, &too_deep, &endless, &good, &too_deep] {
            let message = StoredMessage { schema: schema.clone(), value: value.clone().into() };
            assert!(soon("room", queue.has_room()).await);
            send(&queue, stored_job(1, &message));
            let expected = if *value == good {
                JobOutcome::Done
            } else {
                JobOutcome::Unreadable
            };
            assert_eq!(outcomes(&queue).await, [(1, expected)]);
        }
    };
    during(working, lending).await;
    assert_eq!(done, [Chain::default(), Chain::default()]);
}
