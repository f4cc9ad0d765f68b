//! A publisher sends only what may be wanted, and no subscription can tell.

use serde::Serialize;
use serde_bytes::ByteBuf;

use super::{
    super::cluster::{kill, remove},
    *,
};
use crate::{
    Breach, LaneId,
    wire::{Control, Entry, UpdatePart},
};

/// Longer than any timeout after which a gap is reported.
const LONG: Duration = Duration::from_secs(60);
const MILLISECOND: Duration = Duration::from_millis(1);
const DELAY: Duration = Duration::from_millis(10);

/// A subscriber on the node `a`, and on `b` a publisher that has its summary.
struct Pair {
    cluster: Cluster,
    events: Subjects<u64>,
    publisher: Subjects<u64>,
}

async fn delayed_cluster() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.network.set_faults(Faults { delay: DELAY..DELAY, cut_every: 0 });
    cluster
}

async fn filtered_pair() -> Pair {
    let cluster = delayed_cluster().await;
    let events = open(&cluster.a).await;
    let publisher = open_publisher(&cluster.b).await;
    await_filters(&cluster.b, &publisher, 0).await;
    Pair { cluster, events, publisher }
}

/// How many copies a node has put into its lanes.
fn copies(node: &Node) -> u64 {
    node.ledger("events").accepted
}

/// Waits until a node sends nothing for a subject that nobody wants, and has forgotten those messages.
async fn await_filters<T: Serialize + Clone + Send + 'static>(
    node: &Node,
    publisher: &Subjects<T>,
    value: T,
) {
    soon("the summaries", async {
        loop {
            let before = copies(node);
            publisher.publish("unwanted", value.clone()).await.unwrap();
            publisher.flush().await.unwrap();
            if copies(node) == before {
                return;
            }
            sleep(DELAY).await;
        }
    })
    .await;
}

async fn expect(subscription: &mut Subscription<u64>, numbers: Range<u64>) {
    for number in numbers {
        let received = soon("the message", subscription.recv()).await;
        assert_eq!(received.map(|message| *message), Ok(number), "{subscription:?}");
    }
}

/// Subscribes in each of several ways, and has the publisher publish at once.
async fn race(Pair { cluster, events, publisher }: &Pair, rounds: u64) {
    let mut older = events.subscribe("old.*").unwrap();

    for round in 0..rounds {
        let (mut subscription, subject) = match round % 8 {
            0 => (events.subscribe(&format!("room.{round}")), format!("room.{round}")),
            1 => (events.subscribe(&format!("room.{round}.*")), format!("room.{round}.text")),
            2 => (events.subscribe(&format!("old.{round}")), format!("old.{round}")),
            3 => (events.subscribe("old.*"), format!("old.{round}")),
            4 => (events.subscribe("old.>"), format!("old.{round}")),
            5 | 6 => (events.subscribe("again"), "again".to_owned()),
            _ => {
                let inbox = events.inbox().unwrap();
                let subject = inbox.subject().to_owned();
                (Ok(inbox), subject)
            }
        };
        let subscription = subscription.as_mut().unwrap();

        // The last message is published when the publisher knows of the subscription.
        let first = 3 * round;
        publish(publisher, &subject, first..first + 2).await;
        expect(subscription, first..first + 1).await;
        publish(publisher, &subject, first + 2..first + 3).await;
        expect(subscription, first + 1..first + 3).await;
        if subject.starts_with("old.") {
            expect(&mut older, first..first + 3).await;
        }
        // The filter would end if it saved nothing.
        let before = copies(&cluster.b);
        publish(publisher, "unwanted", 0..1).await;
        assert_eq!(copies(&cluster.b), before);
    }
    assert_eq!(drain(&mut older, LONG).await, []);
}

// ---- new subscriptions ----

#[tokio::test(start_paused = true)]
async fn what_is_published_right_after_a_subscription_arrives_once_and_in_order() {
    for delay in [Duration::ZERO..Duration::ZERO, MILLISECOND..5 * DELAY] {
        let pair = filtered_pair().await;
        pair.cluster.network.set_faults(Faults { delay, cut_every: 0 });
        race(&pair, 1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn connections_that_break_during_updates_lose_and_repeat_nothing() {
    let pair = filtered_pair().await;
    let Cluster { network, b, .. } = &pair.cluster;
    network.set_faults(Faults { delay: MILLISECOND..DELAY, cut_every: 100 });

    race(&pair, 1000).await;
    let cuts: u64 = b.metrics().peers[&pair.cluster.a.id()].cuts.values().sum();
    assert!(cuts > 20, "{cuts}");
}

#[tokio::test(start_paused = true)]
async fn large_and_undecodable_messages_are_replayed_and_disturb_no_later_subscription() {
    let pair = filtered_pair().await;
    let Cluster { a, b, .. } = &pair.cluster;
    let blobs = a.subjects::<ByteBuf>("events").await.unwrap();
    let publisher = b.subjects::<ByteBuf>("events").publish_only().await.unwrap();
    await_filters(b, &publisher, ByteBuf::new()).await;

    for size in [100, 70_000, 2_000_000] {
        let subject = format!("blob.{size}");
        let mut fitting = blobs.subscribe(&subject).unwrap();
        let mut other = pair.events.subscribe(&subject).unwrap();

        // Only the first one is a replay.
        for _ in 0..2 {
            publisher.publish(&subject, ByteBuf::from(vec![0; size])).await.unwrap();
            assert_eq!(soon("the message", fitting.recv()).await.unwrap().len(), size);
            assert_eq!(drain(&mut other, SECOND).await, [Got::Undecodable]);
        }
    }

    drop(blobs);
    pair.cluster.network.set_faults(Faults::default());
    race(&pair, 100).await;
}

#[tokio::test(start_paused = true)]
async fn new_subscriptions_miss_nothing_after_a_lane_was_full_or_lost() {
    for outage in [SECOND, LONG] {
        let pair = filtered_pair().await;
        let Pair { cluster, events, publisher } = &pair;
        let mut busy = events.subscribe("busy").unwrap();
        publish(publisher, "busy", 0..1).await;
        expect(&mut busy, 0..1).await;

        cluster.network.partition(cluster.a.addr(), cluster.b.addr());
        let mut newer = events.subscribe("busy.>").unwrap();
        for number in 0..2000 {
            publisher.publish_with("busy", padding(), number).await.unwrap();
        }
        publish(publisher, "busy.more", 0..1).await;
        sleep(outage).await;
        cluster.network.heal_all();

        assert_eq!(drain(&mut busy, LONG).await.last(), Some(&Got::Gap));
        assert_ne!(drain(&mut newer, LONG).await, []);
        assert_eq!(publisher.flush().await.is_err(), outage == LONG);
        await_filters(&cluster.b, publisher, 0).await;
        cluster.network.set_faults(Faults::default());
        race(&pair, 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_does_not_get_the_replay_that_an_earlier_one_has_got() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    cluster.network.set_faults(Faults::default());
    for number in 0..100 {
        // The first message is sent only as a replay. The next replay reaches back to it.
        let subject = format!("room.{number}");
        for number in 0..2 {
            let mut room = events.subscribe(&subject).unwrap();
            publish(publisher, &subject, number..number + 1).await;
            expect(&mut room, number..number + 1).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_subscription_has_its_first_message_after_one_round_trip() {
    let Pair { events, publisher, .. } = &filtered_pair().await;
    for number in 0..100 {
        let began = Instant::now();
        let mut room = events.subscribe(&format!("room.{number}")).unwrap();
        publish(publisher, room.subject(), number..number + 1).await;
        expect(&mut room, number..number + 1).await;
        assert!(began.elapsed() <= 2 * DELAY + 5 * MILLISECOND, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_published_a_second_before_a_subscription_does_not_arrive() {
    for is_cut in [false, true] {
        let Pair { cluster, events, publisher } = &filtered_pair().await;
        for number in 0..10 {
            let subject = format!("room.{number}");
            publish(publisher, &subject, 100..101).await;
            sleep(SECOND).await;

            let mut room = events.subscribe(&subject).unwrap();
            if is_cut {
                cluster.network.cut_all();
            }
            publish(publisher, &subject, number..number + 1).await;
            assert_eq!(drain(&mut room, 5 * SECOND).await, [Got::Message(number)], "{is_cut}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_outage_that_loses_hundreds_of_updates_is_no_gap() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let Cluster { network, a, b, .. } = cluster;

    let mut rooms = Vec::new();
    for number in 0..1000 {
        if number == 800 {
            // The earlier messages expire, but no subscription lacks them.
            sleep(5 * SECOND).await;
            network.partition(a.addr(), b.addr());
        }
        let room = events.subscribe(&format!("room.{number}")).unwrap();
        publish(publisher, room.subject(), number..number + 1).await;
        publish(publisher, "unwanted", 0..1).await;
        rooms.push(room);
        sleep(2 * MILLISECOND).await;
    }
    network.heal_all();

    for (number, room) in (0..).zip(&mut rooms) {
        expect(room, number..number + 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_no_longer_kept_is_a_gap_only_for_the_subscription_that_lacks_it() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut older = events.subscribe("room.*").unwrap();
    publish(publisher, "room.1", 0..1).await;
    expect(&mut older, 0..1).await;

    cluster.network.partition(cluster.a.addr(), cluster.b.addr());
    let mut newer = events.subscribe("room.1").unwrap();
    publish(publisher, "room.1", 1..2).await;
    sleep(5 * SECOND).await;
    cluster.network.heal_all();
    publish(publisher, "room.1", 2..3).await;

    expect(&mut older, 1..3).await;
    assert_eq!(drain(&mut newer, LONG).await, [Got::Gap, Got::Message(2)]);
    assert_eq!(drain(&mut older, LONG).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_replay_of_a_nearly_full_lane_takes_no_room_from_other_subscriptions() {
    const COUNT: u64 = 1200;
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut older = events.subscribe("busy").unwrap().capacity_bytes(usize::MAX);
    publish(publisher, "busy", 0..1).await;
    expect(&mut older, 0..1).await;

    cluster.network.partition(cluster.a.addr(), cluster.b.addr());
    let mut newer = events.subscribe("*").unwrap().capacity_bytes(usize::MAX);
    for number in 1..COUNT {
        publisher.publish_with("busy", padding(), number).await.unwrap();
    }
    cluster.network.heal_all();

    assert_eq!(drain(&mut older, LONG).await, messages(1..COUNT));
    assert_eq!(drain(&mut newer, LONG).await, messages(1..COUNT));
}

// ---- the end of a publisher ----

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_distant_subscriber() {
    const COUNT: u64 = 100;
    // The update and the credit for its replay take a round trip each, which is more than `times.suspect` together.
    for delay in [200, 250, 300, 350].map(Duration::from_millis) {
        let Pair { cluster, events, publisher } = &filtered_pair().await;
        let mut room = events.subscribe("room").unwrap();

        cluster.network.set_faults(Faults { delay: delay..delay, cut_every: 0 });
        for number in 0..COUNT {
            publisher.publish_with("room", padding(), number).await.unwrap();
        }
        cluster.b.clone().shutdown().await.unwrap();
        assert_eq!(drain(&mut room, LONG).await, messages(0..COUNT), "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_can_flush_and_exit_at_once() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut room = events.subscribe("room").unwrap();
    publish(publisher, "room", 0..10).await;

    let began = Instant::now();
    publisher.flush().await.unwrap();
    assert!(began.elapsed() < 5 * DELAY, "{:?}", began.elapsed());
    kill(&cluster.b).await;
    expect(&mut room, 0..10).await;
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_is_frozen_during_the_flush_gets_a_gap() {
    for shuts_down in [false, true] {
        let Pair { cluster, events, publisher } = &filtered_pair().await;
        let Cluster { network, list, a, b, .. } = cluster;
        network.partition(a.addr(), b.addr());
        let mut room = events.subscribe("room").unwrap();
        publish(publisher, "room", 0..10).await;

        let began = Instant::now();
        publisher.flush().await.unwrap();
        assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
        if shuts_down {
            b.clone().shutdown().await.unwrap();
        } else {
            kill(b).await;
            remove(list, b);
        }

        network.heal_all();
        assert_eq!(drain(&mut room, LONG).await, [Got::Gap], "{shuts_down}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_ends_while_subscriptions_begin_causes_no_gap() {
    for shuts_down in [false, true] {
        let Pair { cluster, events, publisher } = filtered_pair().await;
        let mut room = events.subscribe("room").unwrap();
        let churn = tokio::spawn(async move {
            for number in 0..1000 {
                let _other = events.subscribe(&format!("other.{number}")).unwrap();
                sleep(MILLISECOND).await;
            }
        });

        publish(&publisher, "room", 0..10).await;
        if shuts_down {
            cluster.b.clone().shutdown().await.unwrap();
        }
        drop(publisher);

        churn.await.unwrap();
        assert_eq!(drain(&mut room, LONG).await, messages(0..10), "{shuts_down}");
    }
}

// ---- who gets what ----

#[tokio::test(start_paused = true)]
async fn a_frozen_process_that_wants_nothing_has_no_gap() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut quiet = events.subscribe("quiet").unwrap();
    publish(publisher, "quiet", 0..1).await;
    expect(&mut quiet, 0..1).await;

    // That is several times what a lane holds.
    cluster.network.partition(cluster.a.addr(), cluster.b.addr());
    for number in 0..5000 {
        publisher.publish_with("busy", padding(), number).await.unwrap();
        sleep(MILLISECOND).await;
    }
    cluster.network.heal_all();

    publish(publisher, "quiet", 1..2).await;
    assert_eq!(drain(&mut quiet, LONG).await, messages(1..2));
}

/// Returns the bytes that so many nodes send for a thousand messages of 1 kB to one room.
async fn bytes_for_one_room(count: usize) -> u64 {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    let mut handles = Vec::new();
    let mut rooms = Vec::new();
    for number in 0..count {
        let node = node(&network, &list, &format!("node:{}", number + 1)).await;
        let events = node.subjects::<ByteBuf>("events").await.unwrap();
        rooms.push(events.subscribe(&format!("room.{number}")).unwrap());
        handles.push(events);
        nodes.push(node);
    }
    await_filters(&nodes[0], &handles[0], ByteBuf::new()).await;

    let before = sent_bytes(&nodes);
    for _ in 0..1000 {
        assert_eq!(handles[0].publish("room.1", ByteBuf::from([0; 1000])).await.unwrap(), count);
        soon("the message", rooms[1].recv()).await.unwrap();
        sleep(MILLISECOND).await;
    }
    sent_bytes(&nodes) - before
}

fn sent_bytes(nodes: &[Node]) -> u64 {
    let peers = nodes.iter().flat_map(|node| node.metrics().peers.into_values());
    peers.map(|peer| peer.sent.bytes).sum()
}

#[tokio::test(start_paused = true)]
async fn a_message_for_one_room_costs_as_many_bytes_with_thirty_nodes_as_with_two() {
    let with_two = bytes_for_one_room(2).await;
    let with_thirty = bytes_for_one_room(30).await;
    println!("{with_two} bytes with 2 nodes, {with_thirty} with 30");
    assert!(with_two > 1_000_000 && with_thirty <= with_two * 3 / 2);
}

#[tokio::test(start_paused = true)]
async fn plain_receivers_and_taps_get_everything_and_no_replay() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut receiver = cluster.a.receiver::<u64>("events").await.unwrap();
    let mut tap = cluster.c.tap::<u64>("events").await.unwrap();
    listed(&cluster.b, publisher.name(), 2).await;
    let mut room = events.subscribe("room.1").unwrap();

    for number in 0..10 {
        let count = publisher.publish(&format!("room.{number}"), number).await.unwrap();
        assert_eq!(count, 2, "the process and the plain receiver count, and a tap does not");
    }
    assert_eq!(drain(&mut room, SECOND).await, messages(1..2));

    for plain in [&mut receiver, &mut tap] {
        for number in 0..10 {
            assert_eq!(soon("the copy", plain.recv()).await, Ok(Some(number)));
        }
        timeout(LONG, plain.recv()).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_private_sender_reaches_a_new_subscription_and_is_not_kept_for_long() {
    let Cluster { a, b, .. } = &delayed_cluster().await;
    let events = a.subjects::<Option<Sender<u64>>>("events").await.unwrap();
    let publisher = b.subjects::<Option<Sender<u64>>>("events").publish_only().await.unwrap();
    await_filters(b, &publisher, None).await;

    let mut requests = events.subscribe("request").unwrap();
    let (sender, mut replies) = b.channel();
    publisher.publish("request", Some(sender)).await.unwrap();
    let sender = soon("the request", requests.recv()).await.unwrap().into_value().unwrap();
    sender.send(7).await.unwrap();
    drop(sender);
    assert_eq!(soon("the reply", replies.recv()).await, Ok(Some(7)));
    assert_eq!(timeout(SECOND, replies.recv()).await, Ok(Ok(None)));

    let (sender, mut replies) = b.channel();
    publisher.publish("unwanted", Some(sender)).await.unwrap();
    assert_eq!(timeout(3 * DELAY, replies.recv()).await, Ok(Ok(None)));
}

// ---- the size of summaries ----

/// Subscribes to so many rooms that their summary has 80 kB, and three parts.
fn many_rooms(events: &Subjects<u64>) -> Vec<Subscription<u64>> {
    let subscribe = |number| events.subscribe(&format!("room.{number}")).unwrap();
    (0..20_000).map(subscribe).collect()
}

async fn reach_some(publisher: &Subjects<u64>, rooms: &mut [Subscription<u64>]) {
    for room in rooms.iter().step_by(100) {
        publish(publisher, room.subject(), 0..1).await;
    }
    for room in rooms.iter_mut().step_by(100) {
        expect(room, 0..1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_in_several_parts_survives_a_broken_connection() {
    for is_cut in [false, true] {
        let Pair { cluster, events, publisher } = &filtered_pair().await;
        // A part takes a third of a second.
        cluster.network.set_uplink(cluster.a.addr(), 100_000);
        let mut rooms = many_rooms(events);

        let cutting = async {
            sleep(SECOND / 2).await;
            if is_cut {
                cluster.network.cut_all();
            }
        };
        tokio::join!(reach_some(publisher, &mut rooms), cutting);

        let before = copies(&cluster.b);
        publish(publisher, "unwanted", 0..1).await;
        assert_eq!(copies(&cluster.b), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_summary_is_sent_only_after_as_many_unwanted_bytes() {
    let Cluster { a, b, .. } = &delayed_cluster().await;
    let events = open(a).await;
    let mut rooms = many_rooms(&events);
    let publisher = open_publisher(b).await;
    let sent_to_publisher = || a.metrics().peers[&b.id()].sent.bytes;

    for number in 0..100 {
        publisher.publish_with("unwanted", padding(), number).await.unwrap();
        publisher.flush().await.unwrap();
        if number == 20 {
            assert!(sent_to_publisher() < 10_000, "{}", sent_to_publisher());
        }
    }
    assert!((26..30).contains(&copies(b)), "{} copies of 3 kB", copies(b));
    assert!((80_000..100_000).contains(&sent_to_publisher()), "{}", sent_to_publisher());
    reach_some(&publisher, &mut rooms).await;
}

#[tokio::test(start_paused = true)]
async fn a_summary_that_saves_nothing_ends_and_comes_back_when_it_would() {
    let Pair { cluster, events, publisher } = &filtered_pair().await;
    let mut room = events.subscribe("room").unwrap();
    for first in (0..2000).step_by(100) {
        publish(publisher, "room", first..first + 100).await;
        expect(&mut room, first..first + 100).await;
    }

    let before = copies(&cluster.b);
    publish(publisher, "unwanted", 0..1).await;
    assert_eq!(copies(&cluster.b), before + 1);

    await_filters(&cluster.b, publisher, 0).await;
    publish(publisher, "room", 2000..2001).await;
    assert_eq!(drain(&mut room, LONG).await, messages(2000..2001));
}

// ---- memory ----

#[tokio::test(start_paused = true)]
async fn kept_messages_have_a_bound_and_are_dropped_after_four_seconds() {
    const SIZE: usize = 10_000;
    const KEPT_BYTES: usize = 2 << 20;

    #[derive(Clone)]
    struct Shared(Arc<[u8]>);
    impl Serialize for Shared {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(&self.0)
        }
    }

    let low_limit = |config: &mut Config| config.limits.retained = 8 * KEPT_BYTES as u64;
    let Cluster { a, b, .. } = &Cluster::start_with([low_limit; 3]).await;
    let _events = a.subjects::<ByteBuf>("events").await.unwrap();
    let publisher = b.subjects::<Shared>("events").publish_only().await.unwrap();
    let value = Shared(Arc::new([0; SIZE]));
    let kept = || Arc::strong_count(&value.0) - 1;
    await_filters(b, &publisher, value.clone()).await;
    assert_eq!(kept(), 0);

    for _ in 0..1000 {
        publisher.publish("unwanted", value.clone()).await.unwrap();
        assert!(kept() * SIZE <= KEPT_BYTES, "{}", kept());
    }
    sleep(2 * SECOND).await;
    assert!(kept() * SIZE > KEPT_BYTES / 2, "{}", kept());
    sleep(2 * SECOND + MILLISECOND).await;
    assert_eq!(kept(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_update_without_end_is_refused_and_the_lane_goes_on() {
    expect_violations();
    let (_network, a, b) = two().await;
    let mut room = open(&a).await.subscribe("room").unwrap();
    let first_lane = b.inner().shared.peek_lane();
    let publisher = &open_publisher(&b).await;
    await_filters(&b, publisher, 0).await;
    let lanes = first_lane.0..b.inner().shared.peek_lane().0;
    let outbox = a.inner().peers.peer(b.id(), None).outbox().unwrap();

    // A lane takes 256 of these, which are 8 MiB.
    let part = UpdatePart { added: vec![Entry(7); 8192], removed: Vec::new(), update: None };
    for _ in 0..=256 {
        assert!(b.violations()().is_empty());
        for lane in lanes.clone() {
            outbox.control(Control::Summary(LaneId(lane), Box::new(part.clone())));
        }
        sleep(DELAY).await;
    }
    until("the violation", || b.violations()().contains_key(Breach::TooLarge.name())).await;

    publish(publisher, "room", 0..10).await;
    assert_eq!(drain(&mut room, LONG).await, messages(0..10));
}
