//! Broadcasts that a new receiver causes through other nodes, or by finishing a job (rule `broadcast-view-version`).

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{jobs::soon, lagging::lagging_node, *};
use crate::{Client, Version};

/// A node with this lag gets a view in time only by fetching it.
const ENDLESS_LAG: Duration = Duration::from_hours(1);
const SHORT_LAG: Duration = Duration::from_millis(300);
/// A version that no view reaches.
const UNREACHABLE: Version = Version(1_000_000);

/// A subscriber, whose calls pass through two relays to a publisher.
struct Chain {
    subscriber: Node,
    relays: Vec<Node>,
    client: Client<u64, usize>,
    receivers: Vec<Receiver<u64>>,
    _servers: Vec<crate::Server>,
}

impl Chain {
    async fn start(lag_of_relays: Duration) -> Self {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let publisher = lagging_node(&network, &list, "publisher:1", ENDLESS_LAG).await;
        let sender = publisher.sender::<u64>("events").await.unwrap();
        let publish = move |event: u64| {
            let sender = sender.clone();
            async move { sender.broadcast(event).await.unwrap() }
        };
        let mut servers = vec![publisher.serve("publisher", publish).await.unwrap()];

        let mut relays = Vec::new();
        for (name, next) in [("second", "publisher"), ("first", "second")] {
            let relay = lagging_node(&network, &list, &format!("{name}:1"), lag_of_relays).await;
            let client: Client<u64, usize> = relay.client(next).await.unwrap();
            let pass_on = move |event: u64| {
                let client = client.clone();
                async move { client.call(event).await.unwrap() }
            };
            servers.push(relay.serve(name, pass_on).await.unwrap());
            relays.insert(0, relay);
        }

        let subscriber = node(&network, &list, "subscriber:1").await;
        let client = subscriber.client("first").await.unwrap();
        Self { subscriber, relays, client, receivers: Vec::new(), _servers: servers }
    }

    /// Opens five receivers, and causes a broadcast `pause` after each. Returns how many receivers each broadcast had.
    async fn subscribe_and_call(&mut self, pause: Duration) -> Vec<usize> {
        let mut copies = Vec::new();
        for event in 0..5 {
            self.receivers.push(self.subscriber.receiver("events").await.unwrap());
            sleep(pause).await;
            copies.push(soon("an answer", self.client.call(event)).await.unwrap());
        }
        copies
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_broadcast_that_it_causes_through_other_nodes() {
    // After the long pause, the heartbeats of the relays show that they have the receiver.
    for pause in [Duration::ZERO, Duration::from_secs(5)] {
        for lag in [Duration::ZERO, SHORT_LAG] {
            let copies = Chain::start(lag).await.subscribe_and_call(pause).await;
            assert_eq!(copies, [1, 2, 3, 4, 5], "with a pause of {pause:?} and a lag of {lag:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_that_never_comes_is_passed_on_only_briefly() {
    let mut chain = Chain::start(SHORT_LAG).await;
    chain.relays[0].inner().shared.view_sync.on_required(UNREACHABLE);
    sleep(Duration::from_secs(2)).await;

    let began = Instant::now();
    assert_eq!(chain.subscribe_and_call(Duration::ZERO).await, [1, 2, 3, 4, 5]);
    assert!(began.elapsed() < SHORT_LAG, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_passed_on_a_version_that_never_comes_are_still_believed() {
    let mut chain = Chain::start(SHORT_LAG).await;
    chain.relays[0].inner().shared.view_sync.on_required(UNREACHABLE);
    let began = Instant::now();
    assert_eq!(chain.client.call(0).await.unwrap(), 0);
    assert_eq!(began.elapsed().as_secs(), 2, "the publisher has waited for that version");

    assert_eq!(chain.subscribe_and_call(Duration::ZERO).await, [1, 2, 3, 4, 5]);
}

/// Receives and broadcasts for a minute, with `pause` between broadcasts. Returns how long these have taken in all.
async fn time_in_broadcasts(node: &Node, pause: Duration) -> Duration {
    let mut receiver = node.receiver::<u64>("events").await.unwrap();
    tokio::spawn(async move { while let Ok(Some(_)) = receiver.recv().await {} });
    let sender = node.sender::<u64>("events").await.unwrap();

    let end = Instant::now() + Duration::from_secs(60);
    let mut total = Duration::ZERO;
    while Instant::now() < end {
        sleep(pause).await;
        let began = Instant::now();
        sender.broadcast(0).await.unwrap();
        total += began.elapsed();
    }
    total
}

#[tokio::test(start_paused = true)]
async fn a_version_that_never_comes_does_not_circulate() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for number in 0..8 {
        nodes.push(node(&network, &list, &format!("node-{number}:1")).await);
    }

    // Single messages carry the version round a ring, in more than 2 s for each round.
    for (number, node) in nodes.iter().enumerate() {
        let mut receiver = node.receiver::<u64>(&format!("ring {number}")).await.unwrap();
        let next = format!("ring {}", (number + 1) % nodes.len());
        let sender = node.sender::<u64>(&next).await.unwrap();
        tokio::spawn(async move {
            while let Ok(Some(token)) = receiver.recv().await {
                sleep(Duration::from_millis(500)).await;
                sender.send(token).await.unwrap();
            }
        });
    }
    nodes[0].inner().shared.view_sync.on_required(UNREACHABLE);
    let starter = nodes[0].sender::<u64>("ring 0").await.unwrap();
    starter.send(0).await.unwrap();

    let pause = Duration::from_millis(100);
    let waited = join_all(nodes.iter().map(|node| time_in_broadcasts(node, pause))).await;
    assert!(waited.iter().all(|time| *time <= Duration::from_millis(2100)), "{waited:?}");
    assert!(waited[2] >= Duration::from_secs(1), "the version was passed on: {waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_names_ever_lower_versions_delays_two_broadcasts() {
    let (_network, a, _b) = two().await;
    let sender = a.sender::<u64>("n").await.unwrap();
    let began = Instant::now();
    for n in 0..10 {
        a.inner().shared.view_sync.on_required(Version(UNREACHABLE.0 - n));
        soon("a broadcast", sender.broadcast(n)).await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

/// A worker opens a receiver in each of five jobs, and their sender broadcasts when each is done.
#[tokio::test(start_paused = true)]
async fn a_receiver_gets_the_broadcast_that_follows_the_job_which_has_opened_it() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let subscriber = node(&network, &list, "subscriber:1").await;
    let mut worker = subscriber.worker::<u64>("jobs").await.unwrap();
    let publisher = lagging_node(&network, &list, "publisher:1", ENDLESS_LAG).await;
    let jobs = publisher.sender::<u64>("jobs").await.unwrap();
    let events = publisher.sender::<u64>("events").await.unwrap();

    let mut receivers = Vec::new();
    let mut copies = Vec::new();
    for event in 0..5 {
        let mut receipt = jobs.send_tracked(event).await.unwrap();
        let job = soon("a job", worker.recv()).await.unwrap().unwrap();
        receivers.push(subscriber.receiver::<u64>("events").await.unwrap());
        job.done();

        receipt.taken_within(Duration::from_secs(1)).await.unwrap();
        copies.push(events.broadcast(event).await.unwrap());
    }
    assert_eq!(copies, [1, 2, 3, 4, 5]);
}
