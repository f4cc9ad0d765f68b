//! `close_when_done` with senders whose nodes learn late of the receiver.

use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use super::{lagging::lagging_node, log_file::LogFile, *};
use crate::Faults;

const LAG: Duration = Duration::from_secs(1);
const FOR_EVER: Duration = Duration::from_secs(20);

/// Three nodes, of which `c` has a view that lags.
async fn start() -> Cluster {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let c = lagging_node(&network, &list, "c:1", LAG).await;
    Cluster { network, list, a, b, c }
}

async fn ending_receiver(node: &Node) -> Receiver<u64> {
    let mut receiver = node.receiver("n").await.unwrap();
    receiver.close_when_done();
    receiver
}

async fn all_of(receiver: Receiver<u64>) -> Vec<u64> {
    timeout(FOR_EVER, receiver.try_collect()).await.expect("the end").unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_waits_for_a_receiver_is_not_left_out() {
    let Cluster { a, b, c, .. } = &start().await;
    for (number, node) in [(1, b), (2, c)] {
        let sender = node.sender::<u64>("n").only("role", "sink").await.unwrap();
        tokio::spawn(async move { sender.send(number).await.unwrap() });
    }
    let _for_others = c.sender::<u64>("n").only("role", "other").await.unwrap();

    a.set_tags([("role", "sink")]).await.unwrap();
    assert_eq!(all_of(ending_receiver(a).await).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_sender_counts_that_finishes_before_it_knows_the_receiver() {
    for way in ["close", "drop", "drop and shutdown", "shutdown"] {
        let Cluster { a, c, .. } = &start().await;
        let receiver = ending_receiver(a).await;
        let sender = c.sender::<u64>("n").await.unwrap();

        match way {
            "close" => sender.close().await.unwrap(),
            "shutdown" => {}
            _ => drop(sender),
        }
        if way.ends_with("shutdown") {
            c.clone().shutdown().await.unwrap();
        }
        assert!(all_of(receiver).await.is_empty(), "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_counts_whose_messages_all_went_elsewhere() {
    let Cluster { a, c, .. } = &start().await;
    let near = ending_receiver(c).await;
    let far = ending_receiver(a).await;

    c.sender::<u64>("n").await.unwrap().send(1).await.unwrap();
    assert_eq!(all_of(near).await, [1]);
    assert!(all_of(far).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_sender_counts_that_comes_and_goes_while_earlier_messages_are_in_flight() {
    let Cluster { a, c, .. } = &start().await;
    let near = ending_receiver(c).await;
    let first = c.sender::<u64>("n").await.unwrap();
    let channel = first.name().clone();
    first.send(1).await.unwrap();
    drop(first);
    c.inner().termination.announced(&channel).await;

    let far = ending_receiver(a).await;
    drop(c.sender::<u64>("n").await.unwrap());
    assert_eq!(all_of(near).await, [1]);
    assert!(all_of(far).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_has_finished_before_the_receiver_opens_does_not_count() {
    let Cluster { a, b, c, .. } = &start().await;
    for (from, to) in [(c, a), (b, a), (c, c)] {
        from.sender::<u64>("n").await.unwrap().close().await.unwrap();
        timeout(FOR_EVER, ending_receiver(to).await.recv()).await.unwrap_err();
    }

    // Where the view cannot lack the receiver, dropping the sender is enough.
    for (from, to) in [(b, a), (c, c)] {
        drop(from.sender::<u64>("n").await.unwrap());
        timeout(FOR_EVER, ending_receiver(to).await.recv()).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_out_of_reach_does_not_prevent_the_end() {
    let Cluster { network, a, b, c, .. } = &start().await;
    network.partition(a.addr(), c.addr());
    network.partition(b.addr(), c.addr());

    let receiver = ending_receiver(a).await;
    b.sender::<u64>("n").await.unwrap().send(1).await.unwrap();
    assert_eq!(all_of(receiver).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn senders_count_that_finish_during_a_long_partition() {
    let Cluster { network, a, c, .. } = &start().await;
    network.partition(a.addr(), c.addr());
    let receiver = ending_receiver(a).await;

    let tasks_before = c.tasks();
    for _ in 0..20 {
        c.sender::<u64>("n").await.unwrap().close().await.unwrap();
    }
    sleep(5 * FOR_EVER).await;
    assert!(c.tasks() < tasks_before + 10, "{} tasks", c.tasks());

    network.heal_all();
    assert!(all_of(receiver).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_receiver_that_waits_for_its_first_sender_warns() {
    let log = LogFile::start();
    let Cluster { a, b, .. } = &start().await;
    let mut served = a.receiver::<u64>("served").await.unwrap();
    served.close_when_done();
    let _sender = b.sender::<u64>("served").await.unwrap();

    b.sender::<u64>("n").await.unwrap().close().await.unwrap();
    timeout(5 * FOR_EVER, ending_receiver(a).await.recv()).await.unwrap_err();

    let warning = log.only_line_with("still waits for the first");
    assert!(warning.contains("namespace=n "), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn the_end_is_neither_early_nor_missing_under_faults() {
    for seed in 0..40 {
        println!("seed {seed}");
        overlapping_senders(seed).await;
    }
}

/// Each sender is opened before its predecessor finishes, while views lag and connections are slow and break.
async fn overlapping_senders(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let (network, list) = (MemoryNetwork::new(seed), StaticMembership::new());
    let longest_delay = Duration::from_millis(random.u64(1..30));
    network.set_faults(Faults { delay: Duration::ZERO..longest_delay, cut_every: 0 });

    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1", "d:1"] {
        let lag = Duration::from_millis(random.u64(..2000));
        nodes.push(lagging_node(&network, &list, name, lag).await);
    }

    let mut sender = nodes[random.usize(..4)].sender::<u64>("n").await.unwrap();
    let receiving = tokio::spawn(all_of(ending_receiver(&nodes[0]).await));
    let mut sent = Vec::new();
    for number in 0..random.u64(..6) {
        if random.bool() {
            timeout(FOR_EVER, sender.send(number)).await.expect("a receiver").unwrap();
            sent.push(number);
        }

        sender = nodes[random.usize(..4)].sender("n").await.unwrap();
        sleep(Duration::from_millis(random.u64(..100))).await;
        network.cut(nodes[0].addr(), nodes[random.usize(1..4)].addr());
    }
    drop(sender);

    let mut received = receiving.await.unwrap();
    received.sort_unstable();
    assert_eq!(received, sent);
}
