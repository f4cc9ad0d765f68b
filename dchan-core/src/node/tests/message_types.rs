//! Senders and receivers with different message types.

use futures::FutureExt;
use serde::{Deserialize, Serialize};

use crate::node::{tests::jobs::soon, tests::two};
use crate::{CallError, Client, ReceiptError, RecvError};

/// The type of the senders.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Order {
    id: u64,
    count: u64,
    note: Vec<u32>,
}

/// A type that does not fit, as an `Order` has no `shop`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Order")]
struct OfShop {
    count: u64,
    id: u64,
    note: Vec<u32>,
    shop: u64,
}

/// Another type, which fits.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename = "Order")]
struct Renamed {
    #[serde(alias = "id")]
    number: u32,
    count: u64,
    note: Vec<u16>,
}

fn order(count: u64) -> Order {
    Order { id: 7, count, note: vec![1] }
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_type_that_does_not_fit_are_dropped_from_the_first_one_on() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<OfShop>("orders").await.unwrap();
    let sender = a.sender::<Order>("orders").await.unwrap();
    for count in 0..100 {
        let mut receipt = soon("send", sender.send_tracked(order(count))).await.unwrap();
        let from = a.id();
        assert_eq!(soon("recv", receiver.recv()).await, Err(RecvError::Undecodable { from }));
        assert_eq!(soon("receipt", receipt.taken()).await, Err(ReceiptError::Undecodable));
    }
    // Several messages in one frame.
    for count in 0..100 {
        sender.send(order(count)).await.unwrap();
    }
    let mut none = Vec::new();
    for _ in 0..100 {
        soon("recv", receiver.recv_many(&mut none, 10)).await.unwrap_err();
    }
    assert_eq!(none, []);
    soon("flush", sender.flush()).await.unwrap_err();
    let ledger = sender.ledger();
    assert_eq!((ledger.taken, ledger.dropped.decode, ledger.in_flight), (0, 200, 0));
}

#[tokio::test(start_paused = true)]
async fn an_alias_or_another_size_changes_nothing() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<Renamed>("orders").await.unwrap();
    let sender = a.sender::<Order>("orders").await.unwrap();
    for count in 0..100 {
        sender.send(order(count)).await.unwrap();
        let expected = Renamed { number: 7, count, note: vec![1] };
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(expected)));
    }
    assert_eq!(sender.ledger().dropped.decode, 0);
}

#[tokio::test(start_paused = true)]
async fn a_large_message_is_compared_as_others_are() {
    let (_network, a, b) = two().await;
    let large = || Order { note: vec![300; 200_000], ..order(5) };
    let mut receiver = b.receiver::<Renamed>("fits").await.unwrap();
    let sender = a.sender::<Order>("fits").await.unwrap();
    for _ in 0..2 {
        soon("send", sender.send(large())).await.unwrap();
        let got = soon("recv", receiver.recv()).await.unwrap().unwrap();
        assert_eq!((got.number, got.note.len()), (7, 200_000));
    }
    let mut receiver = b.receiver::<OfShop>("differs").await.unwrap();
    let sender = a.sender::<Order>("differs").await.unwrap();
    for order in [large(), order(1), large()] {
        soon("send", sender.send(order)).await.unwrap();
        soon("recv", receiver.recv()).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_gets_no_job_of_another_type() {
    let (_network, a, b) = two().await;
    // A sender in another process, and one in that of the worker.
    for from in [&a, &b] {
        let mut worker = b.worker::<OfShop>("jobs").at_once(3).await.unwrap();
        let sender = from.sender::<Order>("jobs").at_least_once().await.unwrap();
        for count in 0..10 {
            let mut receipt = soon("send", sender.send_tracked(order(count))).await.unwrap();
            let outcome = tokio::select! {
                outcome = soon("receipt", receipt.taken()) => outcome,
                job = worker.recv() => panic!("it waits for the next job: {job:?}"),
            };
            assert_eq!(outcome, Err(ReceiptError::Undecodable));
        }
        let mut worker = b.worker::<Renamed>("others").await.unwrap();
        let sender = from.sender::<Order>("others").at_least_once().await.unwrap();
        for count in 0..10 {
            soon("send", sender.send(order(count))).await.unwrap();
            let job = soon("recv", worker.recv()).await.unwrap().unwrap();
            assert_eq!(job.count, count);
            job.done();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_types_on_a_channel_one_may_fit() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<OfShop>("orders").await.unwrap();
    let bad = a.sender::<Order>("orders").await.unwrap();
    let good = a.sender::<OfShop>("orders").await.unwrap();
    for count in 0..20 {
        bad.send(order(count)).await.unwrap();
        good.send(OfShop { count, id: 1, note: vec![], shop: 9 }).await.unwrap();
    }
    for count in 0..20 {
        soon("recv", receiver.recv()).await.unwrap_err();
        let expected = OfShop { count, id: 1, note: vec![], shop: 9 };
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(expected)));
    }
}

#[tokio::test(start_paused = true)]
async fn answers_of_a_type_that_does_not_fit_are_errors() {
    let (_network, a, b) = two().await;
    let _server = b.serve("order", |count: u64| async move { order(count) }).await.unwrap();
    let of_shop: Client<u64, OfShop> = a.client("order").await.unwrap();
    for count in 0..3 {
        let answer = soon("an answer", of_shop.call(count)).await;
        assert!(matches!(answer, Err(CallError::WrongAnswer { .. })), "{answer:?}");
    }
    let _other = b.serve("other", |count: u64| async move { Some(order(count)) }).await.unwrap();
    let renamed: Client<u64, Option<Renamed>> = a.client("other").await.unwrap();
    for count in 0..3 {
        let expected = Renamed { number: 7, count, note: vec![1] };
        assert_eq!(soon("an answer", renamed.call(count)).await, Ok(Some(expected)));
    }
}

#[tokio::test(start_paused = true)]
async fn calls_within_a_process_compare_types_too() {
    let (_network, a, _b) = two().await;
    let _server = a.serve("order", |count: u64| async move { order(count) }).await.unwrap();
    let of_shop: Client<u64, OfShop> = a.client("order").await.unwrap();
    let renamed: Client<u64, Renamed> = a.client("order").await.unwrap();
    let _taker = a.serve("take", |order: OfShop| async move { order.count }).await.unwrap();
    let asker: Client<Order, u64> = a.client("take").await.unwrap();
    for count in 0..3 {
        let answer = soon("an answer", of_shop.call(count)).await;
        assert!(matches!(answer, Err(CallError::WrongAnswer { .. })), "{answer:?}");
        let expected = Renamed { number: 7, count, note: vec![1] };
        assert_eq!(soon("an answer", renamed.call(count)).await, Ok(expected));
        let answer = soon("an answer", asker.call(order(count))).await;
        assert!(matches!(answer, Err(CallError::WrongRequest)), "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_in_the_process_of_its_sender_may_have_its_own_type() {
    let (_network, a, _b) = two().await;
    let mut renamed = a.receiver::<Renamed>("fits").await.unwrap();
    let sender = a.sender::<Order>("fits").await.unwrap();
    for count in 0..10 {
        let mut receipt = sender.send_tracked(order(count)).await.unwrap();
        let expected = Renamed { number: 7, count, note: vec![1] };
        assert_eq!(soon("recv", renamed.recv()).await, Ok(Some(expected)));
        assert_eq!(soon("receipt", receipt.taken()).await, Ok(()));
    }
    let mut texts = a.receiver::<String>("texts").await.unwrap();
    let sender = a.sender::<&str>("texts").await.unwrap();
    for text in ["one", "two", "three"] {
        sender.send(text).await.unwrap();
    }
    let mut got = Vec::new();
    while got.len() < 3 {
        soon("recv_many", texts.recv_many(&mut got, 3)).await.unwrap();
    }
    assert_eq!(got, ["one", "two", "three"]);
    let mut of_shop = a.receiver::<OfShop>("differs").await.unwrap();
    let sender = a.sender::<Order>("differs").await.unwrap();
    for count in 0..10 {
        let mut receipt = sender.send_tracked(order(count)).await.unwrap();
        let error = RecvError::Undecodable { from: a.id() };
        assert_eq!(soon("recv", of_shop.recv()).await, Err(error));
        assert_eq!(soon("receipt", receipt.taken()).await, Err(ReceiptError::Undecodable));
    }
    soon("flush", sender.flush()).await.unwrap_err();
    assert_eq!((sender.ledger().dropped.decode, sender.ledger().in_flight), (10, 0));
}

#[tokio::test(start_paused = true)]
async fn a_message_of_another_type_goes_back_to_a_sender_in_the_process() {
    let (_network, a, b) = two().await;
    let mut first = a.receiver::<String>("texts").settle_on_next().await.unwrap();
    let sender = a.sender::<&str>("texts").await.unwrap();
    for text in ["one", "two", "three"] {
        sender.send(text).await.unwrap();
    }
    assert_eq!(soon("recv", first.recv()).await, Ok(Some("one".into())));
    let two = soon("recv", first.recv()).await.unwrap().unwrap();
    let mut second = b.receiver::<String>("texts").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    assert_eq!(soon("hand back", first.hand_back_with(vec![two])).await, Vec::<String>::new());
    for text in ["two", "three"] {
        assert_eq!(soon("recv", second.recv()).await, Ok(Some(text.into())));
    }
    soon("flush", sender.flush()).await.unwrap();
    assert_eq!((sender.ledger().taken, sender.ledger().in_flight), (3, 0));
}

/// Panics when it is decoded as anything but `good`.
#[derive(Debug, PartialEq)]
struct Touchy;

impl<'de> Deserialize<'de> for Touchy {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        assert_eq!(String::deserialize(deserializer)?, "good");
        Ok(Self)
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_a_message_is_decoded_costs_that_message_alone() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let mut receiver = a.receiver::<Touchy>("texts").await.unwrap();
        let sender = from.sender::<&str>("texts").await.unwrap();
        let mut receipts = Vec::new();
        for text in ["good", "bad", "good"] {
            receipts.push(sender.send_tracked(text).await.unwrap());
        }
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(Touchy)));
        let panicked = std::panic::AssertUnwindSafe(receiver.recv()).catch_unwind().await;
        panicked.expect_err("it is decoded");
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(Touchy)));
        let mut outcomes = Vec::new();
        for mut receipt in receipts {
            outcomes.push(soon("receipt", receipt.taken()).await);
        }
        assert_eq!(outcomes, [Ok(()), Err(ReceiptError::Undecodable), Ok(())]);
        assert_eq!((sender.ledger().taken, sender.ledger().dropped.decode), (2, 1));
        receiver.hand_back().await;
    }
}
