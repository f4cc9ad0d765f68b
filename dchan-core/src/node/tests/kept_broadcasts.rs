//! Receivers that come later begin with the last broadcast, if the sender keeps it.

use tokio::time::{sleep, timeout};

use super::{
    jobs::{kill, soon},
    *,
};

async fn publisher(node: &Node) -> Sender<u64> {
    node.sender::<u64>("settings").keep_last().await.unwrap()
}

/// What a new receiver gets within some seconds.
async fn seen_by(receiver: &mut Receiver<u64>) -> Vec<u64> {
    let mut seen = Vec::new();
    while let Ok(next) = timeout(Duration::from_secs(5), receiver.recv()).await {
        seen.push(next.unwrap().unwrap());
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn a_new_receiver_begins_with_the_last_broadcast() {
    let (_network, a, b) = two().await;
    let settings = publisher(&a).await;
    let mut first = b.receiver::<u64>("settings").await.unwrap();
    settings.wait_for_receivers(1).await.unwrap();
    for n in 1..=3 {
        soon("a broadcast", settings.broadcast(n)).await.unwrap();
    }
    // In this process, in another one, and without room for more.
    for node in [&a, &b] {
        for capacity in [1, 100] {
            let receiver = node.receiver::<u64>("settings").capacity(capacity);
            let mut receiver = receiver.await.unwrap();
            assert_eq!(seen_by(&mut receiver).await, [3]);
            soon("a broadcast", settings.broadcast(3)).await.unwrap();
            assert_eq!(seen_by(&mut receiver).await, [3]);
        }
    }
    assert_eq!(seen_by(&mut first).await, [1, 2, 3, 3, 3, 3, 3]);
    // No job for a worker.
    let mut worker = b.worker::<u64>("settings").await.unwrap();
    assert!(timeout(Duration::from_secs(5), worker.recv()).await.is_err());
    // The value ends with its sender.
    let ledger = settings.ledger();
    assert!(ledger.balances() && ledger.in_flight == 0, "{ledger}");
    drop(settings);
    while a.ledger("settings").accepted > 0 {
        sleep(Duration::from_millis(1)).await;
    }
    let again = publisher(&a).await;
    let mut late = b.receiver::<u64>("settings").await.unwrap();
    assert!(seen_by(&mut late).await.is_empty());
    drop(again);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_ends_up_with_the_newest_value_of_several_publishers() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let (mut nodes, mut publishers) = (Vec::new(), Vec::new());
    for name in ["a:1", "b:1", "c:1", "d:1"] {
        nodes.push(node(&network, &list, name).await);
        publishers.push(publisher(nodes.last().unwrap()).await);
    }
    for (n, settings) in [(1, 2), (2, 0), (3, 3), (4, 1)] {
        soon("a broadcast", publishers[settings].broadcast(n)).await.unwrap();
        // Two may have the same microsecond. This is the clock on the wall, which no test can move.
        std::thread::sleep(Duration::from_micros(10));
    }
    for at in &nodes {
        let mut receiver = at.receiver::<u64>("settings").await.unwrap();
        let seen = seen_by(&mut receiver).await;
        assert!(seen.is_sorted() && seen.last() == Some(&4), "{seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_have_the_settings_of_the_next_publisher_after_the_first_was_killed() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let killed = node(&network, &list, "k:1").await;
    let mut before = a.receiver::<u64>("settings").await.unwrap();
    let first = publisher(&killed).await;
    first.wait_for_receivers(1).await.unwrap();
    soon("a broadcast", first.broadcast(1)).await.unwrap();
    assert_eq!(soon("the settings", before.recv()).await.unwrap(), Some(1));
    kill(&killed).await;
    let next = node(&network, &list, "n:1").await;
    let begin = tokio::time::Instant::now();
    let settings = publisher(&next).await;
    soon("a broadcast", settings.broadcast(2)).await.unwrap();
    let mut after = a.receiver::<u64>("settings").await.unwrap();
    for receiver in [&mut before, &mut after] {
        assert_eq!(soon("the settings", receiver.recv()).await.unwrap(), Some(2));
    }
    assert!(begin.elapsed() < Duration::from_secs(2), "{:?}", begin.elapsed());
}

/// The lane was given up while the receiver was cut off, and it gets a new one.
#[tokio::test(start_paused = true)]
async fn a_receiver_gets_a_value_again_only_if_it_is_newer() {
    let (network, a, b) = two().await;
    let mut receiver = b.receiver::<u64>("settings").await.unwrap();
    let settings = publisher(&a).await;
    settings.wait_for_receivers(1).await.unwrap();
    soon("a broadcast", settings.broadcast(1)).await.unwrap();
    assert_eq!(soon("the settings", receiver.recv()).await.unwrap(), Some(1));
    for newer in [false, true] {
        network.partition(a.addr(), b.addr());
        sleep(Duration::from_secs(120)).await;
        if newer {
            let _left_out = timeout(Duration::from_secs(60), settings.broadcast(2)).await;
        }
        network.heal_all();
        sleep(Duration::from_secs(60)).await;
        let seen = seen_by(&mut receiver).await;
        assert_eq!(seen, if newer { vec![2] } else { Vec::new() });
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_may_miss_some_ends_with_the_last_value() {
    const LAST: u64 = 3000;
    for is_local in [false, true] {
        let (_network, a, b) = two().await;
        let at = if is_local { &a } else { &b };
        let mut receiver = at.receiver::<u64>("settings").capacity(4).may_miss().await.unwrap();
        let settings = publisher(&a).await;
        for n in 1..=LAST {
            soon("a broadcast", settings.broadcast_with(padding(), n)).await.unwrap();
        }
        soon("flush", settings.flush()).await.unwrap();
        let (mut last, mut missed) = (0, 0);
        while let Ok(next) = timeout(Duration::from_secs(5), receiver.recv_delivery()).await {
            let next = next.unwrap().unwrap();
            assert_eq!(next.value, last + next.missed + 1);
            (last, missed) = (next.value, missed + next.missed);
        }
        assert!(last == LAST && missed > 1000, "{last}, {missed} missed");
        assert_eq!(receiver.take_missed(), 0);
        let ledger = settings.ledger();
        assert!(ledger.balances() && ledger.in_flight == 0, "{ledger}");
    }
}
