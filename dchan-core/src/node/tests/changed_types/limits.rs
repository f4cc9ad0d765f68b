//! Each message is read by its schema, also beyond the types that a lane has numbers for, and before its receiver has
//! answered.

use std::time::Duration;

use super::*;
use crate::{Faults, Namespace, node::tests::listed};

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename = "Transfer")]
struct Sent<const N: usize> {
    from: String,
    to: String,
}

/// postcard alone would swap the fields.
#[derive(Debug, PartialEq, Deserialize)]
struct Transfer {
    to: String,
    from: String,
}

fn sent<const N: usize>() -> Sent<N> {
    Sent { from: "alice".into(), to: "bob".into() }
}

fn transfer() -> Transfer {
    Transfer { from: "alice".into(), to: "bob".into() }
}

/// Calls a function for more types than a lane has numbers for.
macro_rules! for_ten_types {
    ($function:ident $arguments:tt) => { for_ten_types!($function $arguments: 0 1 2 3 4 5 6 7 8 9) };
    ($function:ident $arguments:tt: $($n:literal)*) => { $($function::<$n> $arguments.await;)* };
}

#[tokio::test(start_paused = true)]
async fn a_node_answers_with_any_number_of_types() {
    async fn ask<const N: usize>(a: &Node, b: &Node) {
        let name = format!("transfer {N}");
        let _server = b.serve(&name, |(): ()| async { sent::<N>() }).await.unwrap();
        let client: Client<(), Transfer> = a.client(&name).await.unwrap();
        for _ in 0..3 {
            assert_eq!(soon("a call", client.call(())).await, Ok(transfer()), "type {N}");
        }
    }
    let (_network, a, b) = two().await;
    for_ten_types!(ask(&a, &b));
    // Types with options, with names, and with senders.
    let _server = b.serve("pay", |order: Order| async move { order }).await.unwrap();
    let client: Client<v1::Order, v1::Order> = a.client("pay").await.unwrap();
    for (order, _) in orders(10) {
        assert_eq!(soon("a call", client.call(order.clone())).await, Ok(order));
    }
    let _server = b.serve("either", |either: Either| async move { either }).await.unwrap();
    let client: Client<Either, Either> = a.client("either").await.unwrap();
    for either in [Either::Number(1), Either::Text("x".into()), Either::Number(2)] {
        assert_eq!(soon("a call", client.call(either.clone())).await, Ok(either));
    }
    let _server = b.serve("back", |sender: Sender<u8>| async move { sender }).await.unwrap();
    let client: Client<Sender<u8>, Sender<u8>> = a.client("back").await.unwrap();
    let (sender, mut receiver) = a.channel::<u8>();
    soon("a call", client.call(sender)).await.unwrap().send(7).await.unwrap();
    assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(7)));
}

#[tokio::test(start_paused = true)]
async fn a_channel_carries_any_number_of_types_also_to_a_second_receiver() {
    async fn send<const N: usize>(a: &Node, name: &str) {
        let sender = a.sender::<Sent<N>>(name).await.unwrap();
        for _ in 0..2 {
            soon("send", sender.send(sent())).await.unwrap();
        }
    }
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let c = node(&network, &list, "c:1").await;
    for (at, [from, to]) in [[&b, &c], [&a, &c], [&b, &a]].into_iter().enumerate() {
        let name = format!("transfers {at}");
        let mut first = from.receiver::<Transfer>(&name).await.unwrap();
        let sender = a.sender::<()>(&name).await.unwrap();
        for_ten_types!(send(&a, &name));
        for _ in 0..20 {
            assert_eq!(soon("recv", first.recv()).await, Ok(Some(transfer())), "{name}");
        }
        // The second receiver gets the types in another order, so that others are beyond its numbers.
        send::<9>(&a, &name).await;
        for_ten_types!(send(&a, &name));
        let mut second = to.receiver::<Transfer>(&name).await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        soon("hand back", first.hand_back()).await;
        for _ in 0..22 {
            assert_eq!(soon("recv", second.recv()).await, Ok(Some(transfer())), "{name}");
        }
    }
}

/// The calls are made before the second server's node has answered.
#[tokio::test(start_paused = true)]
async fn the_first_request_to_one_server_has_its_schema() {
    let (network, a, b) = two().await;
    let from = |sent: Transfer| async move { sent.from };
    let _here = a.serve("from", from).await.unwrap();
    let client: Client<Sent<0>, String> = a.client("from").await.unwrap();
    let delay = Duration::from_millis(50);
    network.set_faults(Faults { delay: delay..delay, ..Faults::default() });
    let _there = b.serve("from", from).await.unwrap();
    listed(&a, &Namespace::new(&format!("{}from", Namespace::SERVICE)).unwrap(), 2).await;
    for _ in 0..3 {
        let answers = soon("the calls", client.call_all(sent()).all()).await.unwrap();
        assert_eq!(answers, [(a.id(), "alice".into()), (b.id(), "alice".into())]);
    }
}
