//! Senders and receivers whose types have changed, and still fit.

mod dynamic;
mod generated;
mod generator;
mod limits;
mod long_lanes;
mod replaced_fields;

use std::{collections::BTreeMap, fmt::Debug};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::node::{
    tests::jobs::soon,
    tests::{node, two},
};
use crate::{CallError, Client, DeadLetter, MemoryNetwork, Node, Sender, StaticMembership};

mod v1 {
    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    pub(super) struct Order {
        pub(super) id: u64,
        pub(super) note: Option<String>,
        pub(super) state: State,
    }

    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    pub(super) enum State {
        Open,
        Paid { by: String },
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    #[serde(default)]
    price: u32,
    state: State,
    id: u64,
    note: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Draft,
    Open,
    Paid {
        #[serde(default)]
        at: u64,
        by: String,
    },
}

/// The orders of the first version, and what the second one makes of them. Parts of them occur later than others.
fn orders(count: u64) -> Vec<(v1::Order, Order)> {
    let order = |id: u64| {
        let note = (id % 3 == 2).then(|| format!("note {id}"));
        let by = || "me".to_owned();
        let (old, new) = match id % 5 {
            4 => (v1::State::Paid { by: by() }, State::Paid { at: 0, by: by() }),
            _ => (v1::State::Open, State::Open),
        };
        let new = Order { price: 0, state: new, id, note: note.clone() };
        (v1::Order { id, note, state: old }, new)
    };
    (0..count).map(order).collect()
}

/// Sends messages from `a` to a receiver at `b`, one by one and many together.
async fn arrive<A, B>(a: &Node, b: &Node, name: &str, all: Vec<(A, B)>)
where
    A: Clone + Serialize + Send + 'static,
    B: PartialEq + Debug + DeserializeOwned + Send + 'static,
{
    let mut receiver = b.receiver::<B>(name).await.unwrap();
    let sender = a.sender::<A>(name).await.unwrap();
    for (sent, expected) in &all {
        soon("send", sender.send(sent.clone())).await.unwrap();
        assert_eq!(soon("recv", receiver.recv()).await.unwrap().as_ref(), Some(expected));
    }
    for (sent, _) in &all {
        soon("send", sender.send(sent.clone())).await.unwrap();
    }
    for (_, expected) in &all {
        assert_eq!(soon("recv", receiver.recv()).await.unwrap().as_ref(), Some(expected));
    }
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn changed_types_arrive_from_another_process_and_from_the_same() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let name = format!("from {}", from.id());
        arrive(from, &b, &name, orders(20)).await;
        let back: Vec<_> = orders(20).into_iter().map(|(old, new)| (new, old)).collect();
        arrive(from, &b, &format!("back {name}"), back).await;
        let same: Vec<_> = orders(20).into_iter().map(|(old, _)| (old.clone(), old)).collect();
        arrive(from, &b, &format!("same {name}"), same).await;
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Sparse {
    id: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(flatten)]
    more: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Either {
    Number(u64),
    Text(String),
    Sparse(Sparse),
}

#[tokio::test(start_paused = true)]
async fn types_that_need_names_arrive_and_others_beside_them() {
    let (_network, a, b) = two().await;
    let sparse = |id: u64| Sparse {
        id,
        note: id.is_multiple_of(2).then(|| "x".repeat(if id == 4 { 200_000 } else { 1 })),
        more: BTreeMap::from([("more".into(), 7)]),
    };
    let either = |id: u64| match id % 3 {
        0 => Either::Number(id),
        1 => Either::Text("text".into()),
        _ => Either::Sparse(sparse(id)),
    };
    for from in [&a, &b] {
        let all = (0..10).map(|id| (sparse(id), sparse(id))).collect();
        arrive(from, &b, &format!("sparse from {}", from.id()), all).await;
        let all = (0..10).map(|id| (either(id), either(id))).collect();
        arrive(from, &b, &format!("either from {}", from.id()), all).await;
    }
    // Two types in one lane.
    let mut receiver = b.receiver::<Sparse>("both").await.unwrap();
    let (plain, named) = (a.sender("both").await.unwrap(), a.sender("both").await.unwrap());
    for id in 0..20 {
        let more = BTreeMap::new();
        named.send(sparse(id)).await.unwrap();
        plain.send(v1::Order { id, note: None, state: v1::State::Open }).await.unwrap();
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(sparse(id))));
        // `state` is no number, and `more` takes all that is left.
        soon("recv", receiver.recv()).await.unwrap_err();
        named.send(Sparse { id, note: None, more }).await.unwrap();
        assert_eq!(soon("recv", receiver.recv()).await.unwrap().unwrap().id, id);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_and_dead_letters_keep_their_type() {
    let (_network, a, b) = two().await;
    for from in [&a, &b] {
        let name = format!("jobs from {}", from.id());
        let failed = format!("{name}.failed");
        let mut letters = a.receiver::<DeadLetter<Order>>(&failed).await.unwrap();
        let mut worker = b.worker::<Order>(&name).at_once(3).await.unwrap();
        let sender = from.sender::<v1::Order>(&name).at_least_once().attempts(1);
        let sender = sender.dead_letters(&failed).await.unwrap();
        for (old, new) in orders(10) {
            soon("send", sender.send(old)).await.unwrap();
            let job = soon("a job", worker.recv()).await.unwrap().unwrap();
            assert_eq!(*job, new);
            job.refuse("no such item");
            let letter = soon("a letter", letters.recv()).await.unwrap().unwrap();
            assert_eq!((letter.message, &*letter.reason), (new, "no such item"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn returned_messages_keep_their_type() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let c = node(&network, &list, "c:1").await;
    // From another process, or the own one, to another or the own.
    for (at, [from, to]) in [[&b, &c], [&a, &c], [&b, &a]].into_iter().enumerate() {
        let name = format!("returned {at}");
        let first = from.receiver::<v1::Order>(&name).await.unwrap();
        let sender = a.sender::<v1::Order>(&name).await.unwrap();
        for (old, _) in orders(20) {
            soon("send", sender.send(old)).await.unwrap();
        }
        let mut second = to.receiver::<Order>(&name).await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        soon("hand back", first.hand_back()).await;
        for (_, new) in orders(20) {
            assert_eq!(soon("recv", second.recv()).await, Ok(Some(new)), "{name}");
        }
        soon("flush", sender.flush()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn requests_and_answers_may_change() {
    let (_network, a, b) = two().await;
    let _server = b.serve("pay", |order: Order| async move { order }).await.unwrap();
    for from in [&a, &b] {
        let old: Client<v1::Order, v1::Order> = from.client("pay").await.unwrap();
        let new: Client<v1::Order, Order> = from.client("pay").await.unwrap();
        let other: Client<v1::Order, u64> = from.client("pay").await.unwrap();
        for (sent, expected) in orders(10) {
            assert_eq!(soon("a call", old.call(sent.clone())).await, Ok(sent.clone()));
            assert_eq!(soon("a call", new.call(sent.clone())).await, Ok(expected));
            let wrong = soon("a call", other.call(sent)).await;
            assert!(matches!(wrong, Err(CallError::WrongAnswer { .. })), "{wrong:?}");
        }
    }
    let sparse = |id| Sparse { id, note: None, more: BTreeMap::new() };
    let _server = b.serve("sparse", |sparse: Sparse| async move { sparse }).await.unwrap();
    let client: Client<Sparse, Sparse> = a.client("sparse").await.unwrap();
    for id in 0..3 {
        assert_eq!(soon("a call", client.call(sparse(id))).await, Ok(sparse(id)));
    }
}

#[tokio::test(start_paused = true)]
async fn senders_travel_in_changed_types() {
    #[derive(Serialize, Deserialize)]
    struct Question {
        id: u64,
        answer: Sender<u64>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(rename = "Question")]
    struct Longer {
        #[serde(default)]
        urgent: bool,
        answer: Sender<u64>,
        id: u64,
    }
    let (_network, a, b) = two().await;
    let mut questions = b.receiver::<Longer>("questions").await.unwrap();
    let sender = a.sender::<Question>("questions").await.unwrap();
    for id in 0..20 {
        let (answer, mut answers) = a.channel::<u64>();
        sender.send(Question { id, answer }).await.unwrap();
        let Longer { answer, id, urgent } = soon("recv", questions.recv()).await.unwrap().unwrap();
        assert!(!urgent);
        answer.send(id).await.unwrap();
        assert_eq!(soon("an answer", answers.recv()).await, Ok(Some(id)));
    }
}

#[tokio::test(start_paused = true)]
async fn announcements_come_again_after_a_broken_connection() {
    let (network, a, b) = two().await;
    let mut receiver = b.receiver::<Order>("orders").await.unwrap();
    let sender = a.sender::<v1::Order>("orders").await.unwrap();
    for round in 0..20 {
        for (old, _) in orders(round) {
            soon("send", sender.send(old)).await.unwrap();
        }
        network.cut(&"a:1".parse().unwrap(), &"b:1".parse().unwrap());
        for (_, new) in orders(round) {
            assert_eq!(soon("recv", receiver.recv()).await, Ok(Some(new)));
        }
    }
    soon("flush", sender.flush()).await.unwrap();
}
