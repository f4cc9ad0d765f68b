//! Broadcasts, and receivers that were opened a moment ago.

use tokio::time::{Instant, sleep, timeout};

use super::{jobs::soon, lagging::lagging_node, *};
use crate::{Client, Faults, Version};

const LAG: Duration = Duration::from_millis(300);

/// A publisher whose view lags, and a subscriber.
async fn publisher_and_subscriber() -> (Node, Node) {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let publisher = lagging_node(&network, &list, "a:1", LAG).await;
    (publisher, node(&network, &list, "b:1").await)
}

/// Opens a receiver, and has the publisher broadcast by a call. Returns how many receivers each broadcast had.
async fn subscribe_and_call(publisher: &Node, subscriber: &Node) -> Vec<usize> {
    let sender = publisher.sender::<u64>("events").await.unwrap();
    let publish = move |n: u64| {
        let sender = sender.clone();
        async move { sender.broadcast(n).await.unwrap() }
    };
    let _server = publisher.serve("publish", publish).await.unwrap();
    let client: Client<u64, usize> = subscriber.client("publish").await.unwrap();
    let (mut receivers, mut copies) = (Vec::new(), Vec::new());
    for n in 0..5 {
        receivers.push(subscriber.receiver::<u64>("events").await.unwrap());
        copies.push(soon("an answer", client.call(n)).await.unwrap());
    }
    copies
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_broadcast_that_its_own_call_causes() {
    let (publisher, subscriber) = publisher_and_subscriber().await;
    assert_eq!(subscribe_and_call(&publisher, &subscriber).await, [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_next_broadcast_of_its_own_node() {
    let (_network, a, _b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let _receiver = a.receiver::<u64>("n").await.unwrap();
    assert_eq!(sender.broadcast(1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_names_views_which_never_come_delays_one_broadcast() {
    let (_network, a, _b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let began = Instant::now();
    for n in 0..10 {
        a.inner().shared.view_sync.on_required(Version(1000 + n));
        soon("a broadcast", sender.broadcast(n)).await.unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn broadcasts_go_out_while_new_receivers_keep_coming() {
    const ONE_WAY: Duration = Duration::from_millis(20);
    for may_miss in [false, true] {
        let (network, a, b) = two().await;
        network.set_faults(Faults {
            delay: ONE_WAY..ONE_WAY + Duration::from_millis(1),
            ..Faults::default()
        });
        let mut steady = b.receiver::<u64>("n").await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        let opening = tokio::spawn(async move {
            loop {
                let opening = b.receiver::<u64>("n");
                let mut receiver =
                    if may_miss { opening.may_miss() } else { opening }.await.unwrap();
                let taking = async move { while let Ok(Some(_)) = receiver.recv().await {} };
                tokio::spawn(timeout(Duration::from_millis(200), taking));
                sleep(Duration::from_millis(10)).await;
            }
        });
        sleep(Duration::from_millis(300)).await;
        for n in 0..10 {
            let sent = timeout(4 * ONE_WAY, sender.broadcast(n)).await;
            assert!(sent.expect("it waits for more than two round trips").unwrap() > 1);
            assert_eq!(soon("a message", steady.recv()).await, Ok(Some(n)));
        }
        opening.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_fetches_the_view_that_it_waits_for() {
    // The broadcast would give up long before the view came by itself.
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let publisher = lagging_node(&network, &list, "a:1", Duration::from_secs(60)).await;
    let subscriber = node(&network, &list, "b:1").await;
    assert_eq!(subscribe_and_call(&publisher, &subscriber).await, [1, 2, 3, 4, 5]);
}
