//! Receivers that are on the list, have never answered, and cannot be reached: nothing waits for them.

use std::collections::BTreeMap;

use super::{jobs::soon, *};

/// How many keys there are. Some of them belong to each receiver.
const KEYS: u64 = 50;

/// Three nodes, of which the first cannot reach the last.
async fn nodes() -> (MemoryNetwork, [Node; 3]) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let (b, c) = (node(&network, &list, "b:1").await, node(&network, &list, "c:1").await);
    network.partition(a.addr(), c.addr());
    (network, [a, b, c])
}

/// Checks that each message comes after those before it with its key.
fn check_order(last: &mut BTreeMap<u64, u64>, number: u64) {
    let before = last.insert(number % KEYS, number);
    assert!(before < Some(number), "{number} came after {before:?}");
}

#[tokio::test(start_paused = true)]
async fn messages_with_keys_go_to_another_receiver() {
    let (_network, [a, b, c]) = nodes().await;
    let _unreachable = c.receiver::<u64>("n").await.unwrap();
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").keyed(|number| number % KEYS).await.unwrap();
    let mut last = BTreeMap::new();
    for number in 0..3 * KEYS {
        soon("send", sender.send(number)).await.unwrap();
        check_order(&mut last, soon("a message", receiver.recv()).await.unwrap().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_with_keys_go_to_another_worker() {
    let (_network, [a, b, c]) = nodes().await;
    let _unreachable = c.worker::<u64>("n").await.unwrap();
    let mut worker = b.worker::<u64>("n").at_once(7).await.unwrap();
    let sender = a
        .sender::<u64>("n")
        .keyed(|number| number % KEYS)
        .at_least_once()
        .await
        .unwrap();
    // Some are sent before the node of the other worker counts as unreachable.
    for number in 0..KEYS {
        soon("send", sender.send(number)).await.unwrap();
    }
    let mut last = BTreeMap::new();
    for number in KEYS..4 * KEYS {
        soon("send", sender.send(number)).await.unwrap();
        let job = super::jobs::next(&mut worker).await;
        check_order(&mut last, *job);
        job.done();
    }
    for _ in 0..KEYS {
        let job = super::jobs::next(&mut worker).await;
        check_order(&mut last, *job);
        job.done();
    }
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn broadcasts_leave_them_out() {
    let (_network, [a, b, c]) = nodes().await;
    let _unreachable = c.receiver::<u64>("n").await.unwrap();
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    assert_eq!(soon("a broadcast", sender.broadcast(7)).await.unwrap(), 1);
    assert_eq!(soon("a message", receiver.recv()).await.unwrap(), Some(7));
}
