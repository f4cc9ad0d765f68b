//! The snapshot and the metrics of a cluster that has more channels than they list.

use std::time::Duration;

use dchan::{Node, Receiver, Sender, overview::Snapshot, testing::Cluster};
use dchan_test_support::soon;

use super::{channel, until};

const LISTED: usize = 1000;

/// Opens receivers whose names sort before those of the busy and the troubled channels.
async fn open_rooms(node: &Node, names: impl Iterator<Item = usize>) -> Vec<Receiver<u32>> {
    let mut rooms = Vec::new();
    for number in names {
        rooms.push(node.receiver(&format!("room {number}")).await.unwrap());
    }
    rooms
}

/// Sends messages to a receiver, which takes them. The channel counts them as long as the sender is open.
async fn pass(from: &Node, name: &str, receiver: &mut Receiver<u32>, count: u32) -> Sender<u32> {
    let sender = from.sender(name).await.unwrap();
    for number in 0..count {
        sender.send(number).await.unwrap();
        soon("a message", receiver.recv()).await.unwrap();
    }
    sender
}

/// Leaves a send waiting in a channel without a receiver.
async fn send_to_nobody(node: &Node, name: &str) {
    let sender = node.sender::<u32>(name).await.unwrap();
    tokio::spawn(async move { sender.send(0).await });
    tokio::task::yield_now().await;
}

fn samples<'a>(text: &'a str, name: &str) -> Vec<(&'a str, u64)> {
    let lines = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
    let pairs = lines.map(|line| line.rsplit_once("} ").unwrap());
    pairs.map(|(labels, value)| (labels, value.parse().unwrap())).collect()
}

#[tokio::test(start_paused = true)]
async fn the_metrics_list_the_busy_and_the_troubled_channels_and_sum_the_others() {
    let cluster = Cluster::start(2).await;
    let node = cluster.node(0);
    let _rooms = open_rooms(&node, 0..LISTED).await;
    let text = node.metrics().to_prometheus();
    assert_eq!(samples(&text, "dchan_receivers_here").len(), LISTED);
    assert!(!text.contains(r#"namespace="*""#));

    let _more = open_rooms(&node, LISTED..LISTED + 500).await;
    let mut busy = node.receiver("the busy one").await.unwrap();
    let _sender = pass(&cluster.node(1), "the busy one", &mut busy, 10).await;
    send_to_nobody(&node, "without a receiver").await;

    let text = node.metrics().to_prometheus();
    let receivers = samples(&text, "dchan_receivers_here");
    assert_eq!(receivers.len(), LISTED + 1);
    assert!(receivers.contains(&(r#"namespace="the busy one""#, 1)));
    assert!(receivers.contains(&(r#"namespace="*""#, 502)));
    assert_eq!(receivers.iter().map(|(_, count)| count).sum::<u64>(), 1501);
    assert!(
        samples(&text, "dchan_sends_waiting").contains(&(r#"namespace="without a receiver""#, 1))
    );
    assert!(samples(&text, "dchan_left_out").contains(&(r#"kind="channels""#, 502)));

    // A sum over channels that come and go would fall, which Prometheus takes for a restart.
    assert_eq!(samples(&text, "dchan_accepted_messages_total").len(), LISTED);
}

#[tokio::test(start_paused = true)]
async fn the_metrics_list_the_busy_workers_and_servers() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut workers = Vec::new();
    let mut servers = Vec::new();
    for number in 0..LISTED + 7 {
        let name = format!("room {number}");
        workers.push(node.worker::<u32>(&name).await.unwrap());
        servers.push(node.serve(&name, async |number: u32| number).await.unwrap());
    }

    let last = format!("room {}", LISTED + 6);
    node.client::<u32, u32>(&last).await.unwrap().call(0).await.unwrap();
    let sender = node.sender::<u32>(&last).await.unwrap();
    sender.send(0).await.unwrap();
    let _running = soon("a job", workers[LISTED + 6].recv()).await.unwrap();

    let text = node.metrics().to_prometheus();
    for family in ["dchan_worker_slots", "dchan_server_slots"] {
        let listed = samples(&text, family);
        assert_eq!(listed.len(), LISTED);
        assert!(listed.iter().any(|(labels, _)| labels.contains(&last)), "{family}");
    }
    let left_out = samples(&text, "dchan_left_out");
    assert!(left_out.contains(&(r#"kind="workers""#, 7)), "{left_out:?}");
    assert!(left_out.contains(&(r#"kind="servers""#, 7)), "{left_out:?}");
}

fn received_per_minute(snapshot: &Snapshot) -> f64 {
    snapshot
        .channels
        .iter()
        .flat_map(|row| &row.workers)
        .map(|receiver| receiver.done)
        .sum()
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_lists_the_busy_and_the_troubled_channels_and_sums_the_others() {
    let cluster = Cluster::start(3).founders(1).await;
    let (home, other) = (cluster.node(1), cluster.node(2));
    let _queue = home.jobs::<u32>("zero jobs").await.unwrap();
    let mut rooms = open_rooms(&home, 0..LISTED + 200).await;
    let _elsewhere = open_rooms(&other, 5000..5100).await;
    let mut busy = home.receiver("the busy one").await.unwrap();
    let mut overview = cluster.node(0).overview();
    overview.next().await;

    let mut senders = Vec::new();
    for (number, room) in rooms.iter_mut().enumerate() {
        senders.push(pass(&other, &format!("room {number}"), room, 1).await);
    }
    senders.push(pass(&other, "the busy one", &mut busy, 100).await);
    send_to_nobody(&other, "without a receiver").await;
    // This receiver takes nothing, so its own node has no reason to report it.
    let _slow = home.receiver::<u32>("unread").await.unwrap();
    let unread = other.sender::<u32>("unread").await.unwrap();
    unread.send(0).await.unwrap();

    let has_trouble = |seen: &Snapshot| (!seen.troubles.is_empty()).then(|| seen.clone());
    let snapshot = until(&mut overview, has_trouble).await;
    assert_eq!(snapshot.channels.len(), LISTED + 2, "with the queue and the sum");
    assert_eq!(snapshot.channels.last().unwrap().name, "*");
    assert!(channel(&snapshot, "zero jobs").unwrap().queue);
    assert_eq!(channel(&snapshot, "unread").unwrap().workers.len(), 1);

    let troubles: Vec<_> = snapshot.troubles.iter().map(|trouble| &trouble.what).collect();
    assert_eq!(troubles, ["1 message of without a receiver is waiting, but there is no receiver"]);
    let hint = snapshot.hints.iter().find(|hint| hint.kind == "many-channels").unwrap();
    assert_eq!(hint.what, "the row * is the sum of at least 303 channels");

    // The rooms together have had twelve times the messages of the busy channel.
    let busy = channel(&snapshot, "the busy one").unwrap();
    let sent: f64 = snapshot.channels.iter().map(|row| row.arrived).sum();
    assert!((sent / busy.arrived - 13.0).abs() < 0.1, "{sent} and {}", busy.arrived);
    let received = received_per_minute(&snapshot);
    assert!((received / busy.workers[0].done - 13.0).abs() < 0.1, "{received} and {busy:?}");
    assert_eq!(snapshot.channels.last().unwrap().workers.len(), 2, "one for each node");
}

#[tokio::test(start_paused = true)]
async fn a_report_does_not_grow_with_the_number_of_channels() {
    let cluster = Cluster::start(2).await;
    let (observer, home) = (cluster.node(0), cluster.node(1));
    let mut overview = observer.overview();
    let received = || observer.metrics().peers[&home.id()].received.bytes;

    let mut rooms = Vec::new();
    let mut sizes = Vec::new();
    for first in [10_000, 20_000] {
        rooms.extend(open_rooms(&home, first..first + LISTED + 1).await);
        tokio::time::sleep(Duration::from_secs(2)).await;
        overview.next().await;

        let before = received();
        overview.next().await;
        sizes.push(received() - before);
    }
    assert!(sizes[1] < sizes[0] * 11 / 10, "{sizes:?}");
}
