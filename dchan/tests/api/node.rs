//! The builder: who founds, who joins, and parts of one's own.

use std::time::Duration;

use dchan::{Builder, MemoryNetwork, Node, StaticMembership};
use dchan_test_support::{Wait, until};
use tokio::time::timeout;

#[tokio::test]
async fn a_node_without_peers_founds_alone_and_others_join_it() {
    let data = tempfile::tempdir().unwrap();
    let first = Node::builder("127.0.0.1:0").data_dir(data.path()).tag("zone", "a").start();
    let first = first.await.unwrap();
    let join = Node::builder("127.0.0.1:0").peers([first.addr()]).join();
    let second = join.start().await.unwrap();
    assert_eq!(second.view().borrow().nodes[&first.id()].tags["zone"], "a");
    let mut receiver = second.receiver::<String>("n").await.unwrap();
    let sender = first.sender::<String>("n").await.unwrap();
    let mut receipt = sender.send_tracked("hello".into()).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap().as_deref(), Some("hello"));
    receipt.taken_within(Duration::from_secs(30)).await.unwrap();
    second.shutdown().await.unwrap();
    let id = first.id();
    drop((sender, receiver));
    first.shutdown_within(Duration::from_secs(5)).await.unwrap();
    // It comes back as the same node.
    let again = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await.unwrap();
    assert_eq!(again.id(), id);
    again.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_is_known_by_the_name_that_it_listens_at() {
    for over in [Builder::grpc, Builder::quic] {
        let first = over(Node::builder("localhost:0")).start().await.unwrap();
        assert_eq!(first.addr().host(), "localhost");
        let join = over(Node::builder("localhost:0")).peers([first.addr()]).join();
        let second = join.start().await.unwrap();
        second.shutdown().await.unwrap();
        first.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_data_directory_is_for_one_node() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await.unwrap();
    let second = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await;
    assert!(matches!(second, Err(dchan::StartError::DataDir(_))), "{second:?}");
    // It is for the next one as soon as this one has stopped, though somebody still has a channel.
    let old = node.sender::<u8>("n").await.unwrap();
    node.shutdown().await.unwrap();
    let next = Node::builder("127.0.0.1:0").data_dir(data.path()).start().await.unwrap();
    assert!(old.is_closed());
    next.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_of_another_cluster_is_told_so() {
    let shop = Node::builder("127.0.0.1:0").cluster("shop").start().await.unwrap();
    let other = Node::builder("127.0.0.1:0").cluster("bank").peers([shop.addr()]).join().start();
    let started = timeout(Duration::from_secs(60), other).await.unwrap();
    let Err(dchan::StartError::Node(dchan::core::StartError::Membership(refused))) = started else {
        panic!("{started:?}");
    };
    let said = refused.to_string();
    assert!(said.contains("cluster name: \"shop\" there, \"bank\" here"), "{said}");
    until("the refusal is counted", || shop.metrics().breaches.contains_key("cluster")).await;
    shop.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_transport_and_a_membership_of_ones_own() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let start = |at: &str| {
        let transport = network.transport(&at.parse().unwrap());
        Node::builder(at).transport(transport).membership(list.member()).start()
    };
    let (a, b) = (start("a:1").await.unwrap(), start("b:1").await.unwrap());
    let mut receiver = b.receiver::<u8>("n").await.unwrap();
    a.sender::<u8>("n").await.unwrap().send(7).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), Some(7));
    drop(receiver);
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[test]
fn a_runtime_that_lacks_something_is_named() {
    for quic in [false, true] {
        let runtime = |build: fn(&mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder| {
            build(&mut tokio::runtime::Builder::new_current_thread()).build().unwrap()
        };
        let start = || {
            let builder = Node::builder("127.0.0.1:0");
            if quic { builder.quic().start() } else { builder.start() }
        };
        let said = runtime(|builder| builder.enable_time()).block_on(start()).unwrap_err();
        assert!(said.to_string().contains("no I/O"), "{said}");
        let said = runtime(|builder| builder.enable_io()).block_on(start()).unwrap_err();
        assert!(said.to_string().contains("no timer"), "{said}");
    }
}

/// Whatever else of the node the application still has.
#[tokio::test]
async fn a_shutdown_that_is_dropped_frees_the_data_directory() {
    let data = tempfile::tempdir().unwrap();
    let start = || Node::builder("127.0.0.1:0").data_dir(data.path()).start();
    let node = start().await.unwrap();
    let (id, kept) = (node.id(), node.clone());
    tokio::select! {
        biased;
        _ = node.shutdown() => panic!("it takes longer than one poll"),
        () = std::future::ready(()) => {}
    }
    let wait = Wait::at_most(Duration::from_secs(60)).every(Duration::from_millis(50));
    let again = wait.until_async("the directory is free", async || start().await).await;
    assert_eq!(again.id(), id);
    again.shutdown().await.unwrap();
    drop(kept);
}

/// The processor time of all threads of this process, in clock ticks.
#[cfg(target_os = "linux")]
fn processor_ticks() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    // `utime` and `stime` are the fields 14 and 15. The name, in parentheses, is the second.
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

/// Each channel has a receiver on one of three nodes, and a sender on the next.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures processor time: run it alone. DCHAN_CHANNELS sets another number than 100,000"]
async fn the_last_of_many_channels_cost_no_more_to_open_than_the_first() {
    use futures::StreamExt;

    let total = std::env::var("DCHAN_CHANNELS").map_or(100_000, |count| count.parse().unwrap());
    let first = Node::builder("127.0.0.1:0").start().await.unwrap();
    let join =
        async || Node::builder("127.0.0.1:0").peers([first.addr()]).join().start().await.unwrap();
    let nodes = [join().await, join().await, first];
    let open = async |user: usize| {
        let name = format!("user {user}");
        let receiver = nodes[user % 3].receiver::<u64>(&name).await.unwrap();
        let sender = nodes[(user + 1) % 3].sender::<u64>(&name).await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        (sender, receiver)
    };
    let (mut channels, mut ticks) = (Vec::with_capacity(total), Vec::new());
    for tenth in 0..10 {
        let (users, before) = (tenth * total / 10..(tenth + 1) * total / 10, processor_ticks());
        let opening = futures::stream::iter(users).map(&open).buffer_unordered(16);
        channels.extend(opening.collect::<Vec<_>>().await);
        ticks.push(processor_ticks() - before);
    }
    eprintln!("clock ticks for each tenth of {total} channels: {ticks:?}");
    assert!(2 * ticks[9] <= 3 * ticks[0], "{ticks:?}");
}

/// Each new receiver closes at once, so that the view often adds one that is closed already.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures processor time: run it alone. DCHAN_CHANNELS sets another number than 100,000"]
async fn receivers_that_come_and_go_cost_no_more_beside_many_others() {
    use futures::StreamExt;

    let total = std::env::var("DCHAN_CHANNELS").map_or(100_000, |count| count.parse().unwrap());
    let node = Node::builder("127.0.0.1:0").start().await.unwrap();
    let open = async |user: usize| node.receiver::<u64>(&format!("user {user}")).await.unwrap();
    let ticks_of_visits = async || {
        let before = processor_ticks();
        let visits = futures::stream::iter(total..total + 3000);
        visits.for_each_concurrent(16, async |user| drop(open(user).await)).await;
        processor_ticks() - before
    };

    let alone = ticks_of_visits().await;
    let opening = futures::stream::iter(0..total).map(&open).buffer_unordered(256);
    let _others: Vec<_> = opening.collect().await;
    let beside_others = ticks_of_visits().await;

    eprintln!("clock ticks alone: {alone}, and beside {total} receivers: {beside_others}");
    assert!(beside_others <= 3 * alone);
}

/// The publisher is no founder, so its view follows some milliseconds after that of the subscriber.
#[tokio::test]
async fn a_receiver_gets_the_broadcast_that_its_own_call_causes() {
    let founder = Node::builder("127.0.0.1:0").start().await.unwrap();
    let join = async || {
        Node::builder("127.0.0.1:0")
            .peers([founder.addr()])
            .join()
            .start()
            .await
            .unwrap()
    };
    let (publisher, subscriber) = (join().await, join().await);
    let sender = publisher.sender::<usize>("events").await.unwrap();
    let publish = move |n: usize| {
        let sender = sender.clone();
        async move { sender.broadcast(n).await.unwrap() }
    };
    let _server = publisher.serve("publish", publish).await.unwrap();
    let client: dchan::Client<usize, usize> = subscriber.client("publish").await.unwrap();
    let mut receivers = Vec::new();
    for n in 1..=50 {
        receivers.push(subscriber.receiver::<usize>("events").await.unwrap());
        assert_eq!(client.call(n).await.unwrap(), n);
    }
}
