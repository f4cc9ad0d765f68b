//! Broadcasts that reach each node once, and that pass through a tree of relays.

mod fleet;
mod tampering;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use dchan_test_support::Wait;
use serde::{Serialize, Serializer};
use serde_bytes::ByteBuf;
use tokio::time::sleep;

use self::{
    fleet::{Fleet, Numbered, UPLINK, message, relayed},
    tampering::Tampering,
};
use super::{cluster::kill, *};
use crate::{Faults, Headers};

const PAUSE: Duration = Duration::from_secs(2);
/// With messages of 4 KiB, about 270 kB/s. Direct copies to 16 nodes would reach 78 kB/s.
const INTERVAL: Duration = Duration::from_millis(15);

fn direct(config: &mut Config) {
    config.broadcasts.tree = false;
}

/// Sixteen receivers in a tree that has run for a second, and the index of a relay at its top.
async fn running_tree() -> (Fleet, usize) {
    let mut fleet = Fleet::start(16, |_| {}).await;
    fleet.flood(64, 4096).await;
    fleet.pace(64, 4096, INTERVAL).await;
    let relay = fleet.top_relay();
    (fleet, relay)
}

// ---- one copy for each node ----

#[tokio::test(start_paused = true)]
async fn two_thousand_receivers_in_one_process_cost_one_encoding_and_one_copy() {
    static ENCODINGS: AtomicUsize = AtomicUsize::new(0);
    #[derive(Clone)]
    struct Counted(ByteBuf);
    impl Serialize for Counted {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            ENCODINGS.fetch_add(1, Relaxed);
            self.0.serialize(serializer)
        }
    }
    let (_network, a, b) = two().await;
    let mut receivers = Vec::new();
    for _ in 0..2000 {
        receivers.push(b.receiver::<ByteBuf>("c").await.unwrap());
    }
    let sender = a.sender::<Counted>("c").await.unwrap();
    sender.wait_for_receivers(2000).await.unwrap();
    let sent = || a.metrics().peers[&b.id()].sent.bytes;
    for size in [10, 10_000, 200_000] {
        let (body, before) = (message(1, size).1, (ENCODINGS.load(Relaxed), sent()));
        assert_eq!(sender.broadcast(Counted(body.clone())).await.unwrap(), 2000);
        for receiver in &mut receivers {
            assert!(receiver.recv().await.unwrap().unwrap() == body);
        }
        if size > 10 {
            assert_eq!(ENCODINGS.load(Relaxed) - before.0, 2, "it is measured, and encoded");
            let references = 2000 * 100 * size.div_ceil(65_000);
            assert!(sent() - before.1 < (size + references) as u64, "{} bytes", sent() - before.1);
        }
    }
    sender.flush().await.unwrap();
    assert_eq!(sender.ledger().taken, 6000);
}

#[tokio::test(start_paused = true)]
async fn a_lone_small_broadcast_goes_directly() {
    let mut fleet = Fleet::start(16, |_| {}).await;
    fleet.pace(40, 200, Duration::from_millis(200)).await;
    fleet.arrived(&[]).await;
    assert_eq!(fleet.origin.metrics().broadcasts, Default::default());
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_takes_late_gets_a_large_message_from_the_copy_on_its_node() {
    let mut fleet = Fleet::start(1, |_| {}).await;
    let mut late = fleet.nodes[0].receiver::<Numbered>("c").capacity(1).await.unwrap();
    fleet.sender.wait_for_receivers(2).await.unwrap();
    let before = fleet.sent_bytes();
    fleet.flood(2, 2_000_000).await;
    fleet.arrived(&[]).await;
    sleep(Duration::from_secs(10)).await;
    for number in 0..2 {
        assert!(late.recv().await.unwrap() == Some(message(number, 2_000_000)));
    }
    assert!(fleet.sent_bytes() - before < 4_100_000);
}

// ---- the tree ----

#[tokio::test(start_paused = true)]
async fn sixteen_nodes_get_six_times_the_rate_of_direct_copies() {
    let (slow, copies) = Fleet::start(16, direct).await.measure(16, 65_536).await;
    assert!(copies > 16.0, "the setting turns the tree off: {copies} copies");
    for (count, size) in [(20_000, 100), (4096, 1024), (64, 65_536), (1, 4_000_000)] {
        let mut fleet = Fleet::start(16, |_| {}).await;
        let (time, copies) = fleet.measure(count, size).await;
        let gain =
            (count * size as u64) as f64 / time.as_secs_f64() * slow.as_secs_f64() / 1_048_576.0;
        assert!(gain > 6.0 && copies < 2.5, "{size} bytes: {gain} times, {copies} copies");
        let metrics = fleet.origin.metrics().broadcasts;
        assert_eq!((metrics.moves, metrics.evictions.len()), (0, 0), "{size} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_nodes_get_fifty_times_the_rate_and_nobody_moves() {
    let mut fleet = Fleet::start(200, |_| {}).await;
    let (time, _) = fleet.measure(1, 1_000_000).await;
    // Direct copies cannot be faster than this.
    let direct = Duration::from_secs(200 * 1_000_000 / UPLINK);
    assert!(time * 50 < direct, "{time:?} instead of {direct:?}");
    let metrics = fleet.origin.metrics().broadcasts;
    assert_eq!((metrics.moves, metrics.evictions.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn from_four_nodes_on_each_gets_nearly_half_of_the_uplink_and_relays_two_copies() {
    const SIZE: u64 = 2_000_000;
    for nodes in [3, 4, 12] {
        let mut fleet = Fleet::start(nodes, |_| {}).await;
        let (time, _) = fleet.measure(1, SIZE as usize).await;
        let most_relayed = fleet.nodes.iter().map(relayed).max().unwrap();
        if nodes < 4 {
            assert_eq!(most_relayed, 0);
            continue;
        }

        let share = SIZE as f64 / time.as_secs_f64() / UPLINK as f64;
        assert!(share > 0.4, "{nodes} nodes get {share} of the uplink");
        assert!((1..SIZE * 21 / 10).contains(&most_relayed), "{nodes} nodes: {most_relayed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_receiver_in_a_tree_holds_up_the_sender_and_misses_nothing() {
    let mut fleet = Fleet::start(7, |_| {}).await;
    let node = fleet.idle_node(|_| {}).await;
    let mut full = node.receiver::<Numbered>("c").capacity(100).await.unwrap();
    fleet.sender.wait_for_receivers(8).await.unwrap();

    tokio::time::timeout(5 * PAUSE, fleet.flood(200, 4096)).await.unwrap_err();
    assert!(fleet.nodes.iter().any(|node| relayed(node) > 0));
    let sent = fleet.logs[0].lock().next;
    assert!((50..=101).contains(&sent), "{sent}");

    let taking = async {
        for number in 0..sent + 100 {
            assert!(full.recv().await.unwrap() == Some(message(number, 4096)));
        }
    };
    jobs::soon("the rest", futures::future::join(fleet.measure(100, 4096), taking)).await;
}

#[tokio::test(start_paused = true)]
async fn relays_hold_a_window_of_a_large_message_and_nothing_afterwards() {
    let mut fleet = Fleet::start(6, |_| {}).await;
    let tasks: Vec<_> = fleet.nodes.iter().map(Node::tasks).collect();
    fleet.flood(1, 12_000_000).await;
    let held =
        |fleet: &Fleet| fleet.nodes.iter().map(|it| it.metrics().broadcasts.held_bytes).max();
    let mut most = None;
    while fleet.logs.iter().any(|log| log.lock().next == 0) {
        most = most.max(held(&fleet));
        sleep(Duration::from_millis(50)).await;
    }
    assert!((1..3_000_000).contains(&most.unwrap()), "{most:?} bytes");
    sleep(Duration::from_secs(4)).await;
    assert_eq!((held(&fleet), fleet.origin.metrics().broadcasts.trees), (Some(0), 0));
    for (node, before) in fleet.nodes.iter().zip(tasks) {
        let connections = node.metrics().peers.values().filter(|peer| peer.up).count();
        assert_eq!(node.tasks(), before + 4 * (connections - 1), "only connections are left");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_must_not_relay_is_a_leaf() {
    let mut fleet = Fleet::start(0, |_| {}).await;
    for at in 0..12 {
        fleet.add(|config| config.broadcasts.relay = at % 2 == 0).await;
    }
    let (_, copies) = fleet.measure(1, 2_000_000).await;
    assert!(copies < 2.5, "{copies} copies");
    assert!(fleet.nodes.iter().skip(1).step_by(2).all(|node| relayed(node) == 0));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_memory_for_the_stream_gets_direct_copies() {
    let mut fleet = Fleet::start(5, |_| {}).await;
    fleet.add(|config| config.limits.retained = 64 << 10).await;
    fleet.measure(100, 16_384).await;
    assert!(fleet.origin.metrics().broadcasts.evictions["full"] > 0);
}

/// Sends, headers, a second type and private senders keep their order with broadcasts that pass through relays.
#[tokio::test(start_paused = true)]
async fn a_tree_keeps_the_order_with_all_else_in_the_lanes() {
    #[derive(Clone, Serialize, serde::Deserialize)]
    struct Wide {
        number: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reply: Option<Sender<u64>>,
    }
    #[derive(Clone, Serialize)]
    struct Narrow {
        number: u32,
    }
    let mut fleet = Fleet::start(0, |config| config.broadcasts.eager = true).await;
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let mut receiver = fleet.idle_node(|_| {}).await.receiver::<Wide>("w").await.unwrap();
        tasks.push(tokio::spawn(async move {
            let mut numbers = Vec::new();
            while numbers.last() != Some(&99) {
                let delivery = receiver.recv_delivery().await.unwrap().unwrap();
                assert_eq!(delivery.headers().get("k").is_some(), delivery.value.number % 5 == 1);
                let Wide { number, reply } = delivery.value;
                if let Some(reply) = reply {
                    reply.send(number).await.unwrap();
                }
                numbers.push(number);
            }
            numbers
        }));
    }
    let wide = fleet.origin.sender::<Wide>("w").await.unwrap();
    let narrow = fleet.origin.sender::<Narrow>("w").await.unwrap();
    let (reply, mut replies) = fleet.origin.channel::<u64>();
    wide.wait_for_receivers(4).await.unwrap();
    for number in 0..100 {
        let plain = Wide { number, reply: None };
        let header = Headers::from_iter([("k", "v")]);
        let _copies = match number % 5 {
            0 => wide.send(plain).await.ok().map(|()| 1),
            1 => wide.broadcast_with(header, plain).await.ok(),
            2 => narrow.broadcast(Narrow { number: number as u32 }).await.ok(),
            3 => wide.broadcast(Wide { number, reply: Some(reply.clone()) }).await.ok(),
            _ => wide.broadcast(plain).await.ok(),
        }
        .unwrap();
    }
    drop(reply);
    let mut total = 0;
    for task in tasks {
        let numbers = task.await.unwrap();
        assert!(numbers.is_sorted() && numbers.iter().filter(|n| *n % 5 > 0).count() == 80);
        total += numbers.len();
    }
    assert_eq!(total, 4 * 80 + 20);
    for _ in 0..4 * 20 {
        assert_eq!(replies.recv().await.unwrap().unwrap() % 5, 3);
    }
    assert_eq!(replies.recv().await.unwrap(), None, "no private sender is kept");
    assert!(fleet.nodes.iter().any(|node| relayed(node) > 0));
}

// ---- faults ----

#[tokio::test(start_paused = true)]
async fn a_relay_that_is_killed_is_replaced() {
    let (mut fleet, relay) = running_tree().await;
    kill(&fleet.nodes[relay]).await;
    fleet.pace(300, 4096, INTERVAL).await;
    assert!(fleet.arrived(&[relay]).await < PAUSE);
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_shuts_down_holds_up_nobody() {
    let (mut fleet, relay) = running_tree().await;
    let leaving = tokio::spawn(fleet.nodes[relay].clone().shutdown());
    fleet.pace(300, 4096, INTERVAL).await;
    assert!(fleet.arrived(&[relay]).await < PAUSE / 4);
    leaving.await.unwrap().unwrap();
}

/// The longer silence outlasts the relay's connections.
#[tokio::test(start_paused = true)]
async fn a_relay_that_is_silent_for_a_while_is_bypassed_and_catches_up() {
    for (silence, count) in [(PAUSE, 300), (PAUSE * 4, 900)] {
        let (mut fleet, relay) = running_tree().await;
        fleet.isolate(relay);
        let healing = fleet.network.clone();
        tokio::spawn(async move {
            sleep(silence).await;
            healing.heal_all();
        });
        fleet.pace(count, 4096, INTERVAL).await;
        let pause = fleet.arrived(&[relay]).await;
        assert!(pause < PAUSE, "a pause of {pause:?} in a silence of {silence:?}");
        fleet.arrived(&[]).await;
        assert_eq!(fleet.logs[relay].lock().missed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn broadcasts_wait_for_a_disconnected_receiver_at_its_capacity_or_at_the_memory_limit() {
    for (capacity, retained, expected) in [(20, 1 << 30, 10..=21), (1000, 400_000, 50..=125)] {
        let mut fleet = Fleet::start(0, |config| config.limits.retained = retained).await;
        let node = fleet.idle_node(|_| {}).await;
        fleet.check(node.receiver("c").capacity(capacity).await.unwrap()).await;
        fleet.measure(1, 4096).await;
        fleet.isolate(0);
        let is_down = || !fleet.origin.metrics().peers[&node.id()].up;
        Wait::at_most(PAUSE * 4).until("the connection ends", is_down).await;
        assert!(tokio::time::timeout(PAUSE, fleet.flood(2000, 4096)).await.is_err());
        let held = fleet.sender.ledger().in_flight;
        assert!(expected.contains(&held), "{held} copies for a capacity of {capacity}");
        fleet.network.heal_all();
        fleet.measure(100, 4096).await;
        assert_eq!(fleet.logs[0].lock().missed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_whose_receivers_may_miss_can_be_silent_for_long() {
    let mut fleet = Fleet::start(0, |_| {}).await;
    for _ in 0..16 {
        let node = fleet.idle_node(|_| {}).await;
        fleet.check(node.receiver("c").may_miss().await.unwrap()).await;
    }
    fleet.pace(100, 4096, INTERVAL).await;
    let relay = fleet.top_relay();
    fleet.isolate(relay);
    fleet.pace(1300, 4096, INTERVAL).await;
    fleet.network.heal_all();
    fleet.pace(500, 4096, INTERVAL).await;
    assert!(fleet.arrived(&[relay]).await < PAUSE);
    fleet.arrived(&[]).await;
    let missed = fleet.logs.iter().map(|log| log.lock().missed);
    assert!(missed.enumerate().all(|(at, missed)| (missed > 0) == (at == relay)));
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_is_cut_off_from_its_children_is_bypassed() {
    let (mut fleet, relay) = running_tree().await;
    for other in &fleet.nodes {
        fleet.network.partition(fleet.nodes[relay].addr(), other.addr());
    }
    fleet.pace(1000, 4096, INTERVAL).await;
    assert!(fleet.arrived(&[relay]).await < PAUSE);
    fleet.arrived(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_relay_on_a_tenth_of_its_link_becomes_a_leaf_and_is_named() {
    let (mut fleet, relay) = running_tree().await;
    fleet.network.set_uplink(fleet.nodes[relay].addr(), UPLINK / 10);
    fleet.pace(400, 4096, INTERVAL).await;
    let named = vec![(Namespace::new("c").unwrap(), fleet.nodes[relay].id())];
    assert_eq!(slow_relays(&fleet.origin), named);
    assert!(fleet.arrived(&[]).await < PAUSE);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_cannot_reach_each_other_get_everything_from_the_sender() {
    let mut fleet = Fleet::start(8, |_| {}).await;
    for (a, b) in fleet.nodes.iter().flat_map(|a| fleet.nodes.iter().map(move |b| (a, b))) {
        fleet.network.partition(a.addr(), b.addr());
    }
    let (time, _) = fleet.measure(250, 16_384).await;
    let direct = Duration::from_secs(8 * 250 * 16_384 / UPLINK);
    assert!(time < direct * 3 / 2, "{time:?} instead of {direct:?}");
    let pause = fleet.arrived(&[]).await;
    // The sender steps in after 3 s, and its copies then share the uplink.
    assert!(pause <= Duration::from_secs(4), "a pause of {pause:?}");
}

#[tokio::test(start_paused = true)]
async fn receivers_that_may_miss_and_take_nothing_hold_up_nobody_and_count_their_misses() {
    let mut fleet = Fleet::start(0, |_| {}).await;
    let mut stuck = Vec::new();
    for _ in 0..6 {
        let node = fleet.idle_node(|_| {}).await;
        stuck.push(node.receiver::<Numbered>("c").may_miss().capacity(8).await.unwrap());
    }
    for _ in 0..2 {
        fleet.add(|_| {}).await;
    }
    fleet.sender.wait_for_receivers(8).await.unwrap();
    // The lanes to the stuck ones hold about a thousand of these.
    fleet.measure(1500, 4096).await;
    let mut counts = Vec::new();
    for receiver in &mut stuck {
        let mut taken = 0;
        while let Ok(got) = tokio::time::timeout(PAUSE, receiver.recv()).await {
            assert!(got.unwrap() == Some(message(taken, 4096)));
            taken += 1;
        }
        assert!(taken < 1100);
        counts.push(taken);
    }
    fleet.measure(1, 4096).await;
    for (mut receiver, taken) in stuck.into_iter().zip(counts) {
        let next = receiver.recv_delivery().await.unwrap().unwrap();
        assert_eq!((next.value.0, taken + next.missed), (1500, 1500));
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_that_a_relay_alters_reach_no_receiver() {
    let (mut fleet, is_on) = (Fleet::start(0, |_| {}).await, Arc::new(AtomicBool::new(false)));
    for at in 0..8 {
        let options = NodeOptions::new(format!("evil{at}:1").parse().unwrap());
        let transport =
            Arc::new(Tampering(fleet.network.transport(&options.listen), is_on.clone()));
        let node = Node::start(options, transport, fleet.list.member()).await.unwrap();
        fleet.check(node.receiver("c").await.unwrap()).await;
        fleet.nodes.push(node);
    }
    fleet.flood(100, 4096).await;
    fleet.pace(50, 4096, INTERVAL).await;
    is_on.store(true, Relaxed);
    fleet.pace(200, 4096, INTERVAL).await;
    fleet.arrived(&[]).await;
    assert!(fleet.origin.metrics().broadcasts.evictions["altered"] >= 4);
}

#[tokio::test(start_paused = true)]
async fn broken_connections_and_reordered_lanes_lose_and_repeat_nothing() {
    for seed in 0..6 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut fleet = Fleet::start(5, |config| config.broadcasts.eager = seed % 2 == 0).await;
        for at in 0..3 {
            let receiver = fleet.nodes[at].receiver("c").capacity(1 + 7 * at).await.unwrap();
            fleet.check(receiver).await;
        }
        fleet.nodes.iter().for_each(|node| fleet.network.set_uplink(node.addr(), 0));
        let delay = Duration::ZERO..Duration::from_millis(40);
        fleet.network.set_faults(Faults { delay, cut_every: 400 });
        for _ in 0..40 {
            let (count, size) =
                random.choice([(40, 30), (10, 3000), (3, 40_000), (1, 200_000)]).unwrap();
            fleet.pace(count, size, Duration::from_millis(random.u64(..4))).await;
        }
        fleet.arrived(&[]).await;
        fleet.sender.flush().await.unwrap();
        assert!(fleet.origin.metrics().broadcasts.referred_bytes > 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_shuts_down_delivers_what_is_in_its_tree() {
    let mut fleet = Fleet::start(8, |_| {}).await;
    fleet.flood(1, 2_000_000).await;
    fleet.origin.clone().shutdown().await.unwrap();
    fleet.arrived(&[]).await;
    assert!(fleet.nodes.iter().all(|node| node.metrics().broadcasts.held_bytes == 0));
}
