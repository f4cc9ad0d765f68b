//! Subscriptions get the messages that match them, and nothing else disturbs them.

mod filter;
mod gaps;
mod idle_links;

use std::{
    ops::Range,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use dchan_test_support::{soon, until};
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Deserializer};
use tokio::time::{Instant, sleep, timeout};

use super::{lagging::lagging_node, *};
use crate::{
    Faults, Headers, OpenError, SendError, Subjects, TryRecvError, Version,
    subjects::{HEADER, PublishError, SubscribeError, Subscription},
};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Got {
    Message(u64),
    Gap,
    Undecodable,
}

async fn open(node: &Node) -> Subjects<u64> {
    node.subjects("events").await.unwrap()
}

async fn open_publisher(node: &Node) -> Subjects<u64> {
    node.subjects("events").publish_only().await.unwrap()
}

async fn publish(events: &Subjects<u64>, subject: &str, numbers: Range<u64>) {
    for number in numbers {
        events.publish(subject, number).await.unwrap();
    }
}

/// Takes all that comes until nothing has come for `quiet`.
async fn drain(subscription: &mut Subscription<u64>, quiet: Duration) -> Vec<Got> {
    let mut got = Vec::new();
    while let Ok(next) = timeout(quiet, subscription.recv()).await {
        got.push(match next {
            Ok(message) => Got::Message(*message),
            Err(RecvError::Gap) => Got::Gap,
            Err(RecvError::Undecodable { .. }) => Got::Undecodable,
            Err(error) => panic!("{error}"),
        });
    }
    got
}

fn messages(numbers: Range<u64>) -> Vec<Got> {
    numbers.map(Got::Message).collect()
}

fn receivers_in_view(node: &Node) -> usize {
    node.view().borrow().receivers.len()
}

#[tokio::test(start_paused = true)]
async fn each_subscription_gets_the_subjects_that_match_on_all_nodes() {
    let cluster = Cluster::start().await;
    let here = open(&cluster.a).await;
    let there = open(&cluster.b).await;

    let mut subscriptions = Vec::new();
    for (pattern, expected) in
        [("room.1", 0..1), ("room.*", 0..2), ("room.>", 0..3), (">", 0..4), ("*.1.x", 2..3)]
    {
        subscriptions.push((here.subscribe(pattern).unwrap(), expected.clone()));
        subscriptions.push((there.subscribe(pattern).unwrap(), expected));
    }
    for (number, subject) in (0..).zip(["room.1", "room.2", "room.1.x", "room"]) {
        assert_eq!(here.publish(subject, number).await.unwrap(), 2);
    }

    for (subscription, expected) in &mut subscriptions {
        let got = drain(subscription, SECOND).await;
        assert_eq!(got, messages(expected.clone()), "{subscription:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn subscribers_take_no_messages_or_jobs_of_their_channel() {
    for is_keyed in [false, true] {
        let Cluster { a, b, c, .. } = &Cluster::start().await;
        let (here, there) = (open(a).await, open(b).await);
        let mut all = there.subscribe(">").unwrap();
        let mut opening = a.sender::<u64>("events");
        if is_keyed {
            opening = opening.keyed(|number| *number);
        }
        let sender = opening.await.unwrap();
        assert!(sender.try_send(0).is_err());

        let mut worker = c.worker::<u64>("events").await.unwrap();
        for number in 0..10 {
            soon("room", sender.send(number)).await.unwrap();
            let job = soon("the job", worker.recv()).await.unwrap().unwrap();
            assert_eq!(*job, number);
            job.done();
        }

        let headers = Headers::from_iter([(HEADER, "room")]);
        assert_eq!(sender.broadcast_with(headers, 0).await.unwrap(), 2);
        assert_eq!(drain(&mut all, SECOND).await, messages(0..1));
        drop(here);
    }
}

#[tokio::test(start_paused = true)]
async fn an_inbox_gets_its_reply_with_the_headers() {
    let (_network, a, b) = two().await;
    let events = open(&a).await;
    let mut inbox = events.inbox().unwrap();
    let mut other = events.inbox().unwrap();

    let headers = Headers::from_iter([("status", "done")]);
    open_publisher(&b)
        .await
        .publish_with(inbox.subject(), headers, 7)
        .await
        .unwrap();

    let reply = soon("the reply", inbox.next()).await.unwrap().unwrap();
    assert_eq!((reply.subject(), reply.publisher()), (inbox.subject(), b.id()));
    assert_eq!(reply.headers().get("status"), Some("done"));
    assert_eq!(reply.into_value(), 7);
    assert_eq!(other.try_recv().unwrap_err(), TryRecvError::Empty);
}

#[tokio::test(start_paused = true)]
async fn all_that_is_published_right_after_a_subscription_arrives() {
    let cluster = Cluster::start().await;
    let events = open(&cluster.a).await;
    let publishers = [open(&cluster.b).await, open_publisher(&cluster.c).await, events.clone()];
    let version = cluster.a.view().borrow().version;

    for (number, publisher) in (0..10_000).zip(publishers.iter().cycle()) {
        let subject = format!("room.{number}");
        let mut room = events.subscribe(&subject).unwrap();
        publisher.publish(&subject, number).await.unwrap();
        assert_eq!(*soon("the message", room.recv()).await.unwrap(), number);
    }
    assert_eq!(cluster.a.view().borrow().version, version);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_has_just_opened_misses_nothing_of_publishers_whose_views_lag() {
    let network = MemoryNetwork::new(1);
    network.set_faults(Faults { delay: SECOND / 1000..SECOND / 50, cut_every: 0 });
    let list = StaticMembership::new();
    let b = lagging_node(&network, &list, "b:1", 10 * SECOND).await;
    let c = lagging_node(&network, &list, "c:1", 10 * SECOND).await;
    let publishers = [open(&b).await, open_publisher(&c).await];

    for number in 0..40 {
        let subscriber = node(&network, &list, &format!("new:{}", number + 1)).await;
        let began = Instant::now();
        let mut all = open(&subscriber).await.subscribe(">").unwrap();
        assert!(began.elapsed() < SECOND);

        for publisher in &publishers {
            publisher.publish("room", number).await.unwrap();
        }
        assert_eq!(drain(&mut all, SECOND).await, [Got::Message(number); 2]);
        subscriber.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_waits_for_no_version_that_a_peer_has_named() {
    let (_network, a, _b) = two().await;
    let events = open(&a).await;
    let plain = a.sender::<u64>("events").await.unwrap();
    a.inner().shared.view_sync.on_required(Version(1000));

    let mut waiting = Box::pin(plain.broadcast(1));
    assert!(futures::poll!(&mut waiting).is_pending());
    let began = Instant::now();
    events.publish("room", 2).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_burst_beyond_the_capacity_arrives_in_its_own_process() {
    let (_network, a, _b) = two().await;
    let events = a.subjects::<String>("events").await.unwrap();

    let mut rooms = Vec::new();
    for number in 0..100 {
        rooms.push(events.subscribe(&format!("room.{number}")).unwrap());
    }
    for room in &rooms {
        events.publish(room.subject(), "x".repeat(500_000)).await.unwrap();
    }
    for room in &mut rooms {
        assert_eq!(soon("the message", room.recv()).await.unwrap().len(), 500_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_on_the_publishers_thread_keeps_up_with_a_long_burst() {
    let (_network, a, _b) = two().await;
    let events = open(&a).await;
    let mut all = events.subscribe(">").unwrap();

    let reader = tokio::spawn(async move { drain(&mut all, SECOND).await });
    publish(&events, "room", 0..150_000).await;
    assert!(reader.await.unwrap() == messages(0..150_000));
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_is_not_read_gets_one_gap_in_its_place() {
    let (_network, a, b) = two().await;
    let events = open(&a).await;
    let publisher = open_publisher(&b).await;
    let mut few = events.subscribe("room").unwrap().capacity(3);
    // A message has 20 bytes with its header.
    let mut small = events.subscribe("room").unwrap().capacity_bytes(110);
    let mut tiny = events.subscribe("room").unwrap().capacity_bytes(1);
    let mut roomy = events.subscribe("room").unwrap();

    publish(&publisher, "room", 0..1000).await;
    assert_eq!(drain(&mut roomy, SECOND).await, messages(0..1000));
    assert_eq!(*few.recv().await.unwrap(), 0);
    publish(&publisher, "room", 1000..1001).await;
    assert_eq!(drain(&mut roomy, SECOND).await, messages(1000..1001));

    let expected = [messages(1..3), vec![Got::Gap, Got::Message(1000)]].concat();
    assert_eq!(drain(&mut few, SECOND).await, expected);
    assert_eq!(drain(&mut small, SECOND).await, [messages(0..5), vec![Got::Gap]].concat());
    assert_eq!(drain(&mut tiny, SECOND).await, [Got::Message(0), Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_message_is_decoded_once_and_only_for_a_subscriber() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);
    #[derive(Debug)]
    struct Counted;

    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            DECODED.fetch_add(1, Relaxed);
            String::deserialize(deserializer).map(|_| Self)
        }
    }

    let (_network, a, b) = two().await;
    let events = a.subjects::<Counted>("events").await.unwrap();
    let mut rooms = ["room", "room", "*"].map(|pattern| events.subscribe(pattern).unwrap());

    // A value of another type from the same process is converted, which compares the types each time.
    for (node, decodings) in [(&b, 1), (&a, 2)] {
        let publisher = node.subjects::<String>("events").publish_only().await.unwrap();
        // The first message of a type is decoded once more, to compare the types.
        publisher.publish("other.room", String::new()).await.unwrap();
        publisher.publish("room", String::new()).await.unwrap();
        for room in &mut rooms {
            soon("the first message", room.recv()).await.unwrap();
        }

        DECODED.store(0, Relaxed);
        for size in [10, 200_000] {
            publisher.publish("other.room", "x".repeat(size)).await.unwrap();
            publisher.publish("room", "x".repeat(size)).await.unwrap();
            for room in &mut rooms {
                soon("the message", room.recv()).await.unwrap();
            }
        }
        assert_eq!(DECODED.load(Relaxed), 2 * decodings);
    }
}

#[tokio::test(start_paused = true)]
async fn bad_subjects_and_patterns_are_refused_with_their_reason() {
    let (_network, a, _b) = two().await;
    let events = open(&a).await;
    let long = "x".repeat(256);

    for (subject, expected) in [
        ("", "the subject has 0 bytes: expected 1 to 255"),
        (&long, "the subject has 256 bytes"),
        ("room.*", "only patterns may have"),
        ("room.>", "only patterns may have"),
        ("room..1", "an empty part"),
        ("room\n1", "a control character"),
    ] {
        let error = events.publish(subject, 7).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(error.into_inner(), 7);
    }
    for pattern in ["", &long, "room.>.1", "room*", "room.#", "room."] {
        let error = events.subscribe(pattern).unwrap_err();
        assert!(matches!(error, SubscribeError::Pattern { .. }), "{pattern}: {error}");
    }
    assert!(matches!(a.subjects::<u64>("events.*").await, Err(OpenError::Name(_))));

    // The longest name and the longest subject work.
    let longest = a.subjects::<u64>(&"ü".repeat(127)).await.unwrap();
    let mut all = longest.subscribe(&long[1..]).unwrap();
    longest.publish(&long[1..], 1).await.unwrap();
    assert_eq!(drain(&mut all, SECOND).await, [Got::Message(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_message_of_another_type_is_an_error_only_where_it_matches() {
    let (_network, a, b) = two().await;
    let events = open(&a).await;
    let mut matching = events.subscribe("room.*").unwrap();
    let mut other = events.subscribe("room.2").unwrap();

    for node in [&a, &b] {
        let texts = node.subjects::<(String, bool)>("events").publish_only().await.unwrap();
        let numbers = open_publisher(node).await;
        numbers.publish("room.2", 1).await.unwrap();
        texts.publish("room.1", ("one".into(), true)).await.unwrap();
        numbers.publish("room.2", 2).await.unwrap();

        let expected = [Got::Message(1), Got::Undecodable, Got::Message(2)];
        assert_eq!(drain(&mut matching, SECOND).await, expected);
        assert_eq!(drain(&mut other, SECOND).await, messages(1..3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_decoding_ends_no_subscription() {
    #[derive(Debug)]
    struct Even(u64);

    impl<'de> Deserialize<'de> for Even {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let number = u64::deserialize(deserializer)?;
            assert!(number.is_multiple_of(2), "a panic that the test expects");
            Ok(Self(number))
        }
    }

    let (_network, a, b) = two().await;
    let mut all = a.subjects::<Even>("events").await.unwrap().subscribe(">").unwrap();
    publish(&open_publisher(&b).await, "room", 2..5).await;

    assert_eq!(all.recv().await.unwrap().value().0, 2);
    assert_eq!(all.recv().await.unwrap_err(), RecvError::Undecodable { from: b.id() });
    assert_eq!(all.recv().await.unwrap().value().0, 4);
}

#[tokio::test(start_paused = true)]
async fn plain_senders_receivers_and_taps_share_the_channel() {
    let cluster = Cluster::start().await;
    let mut receiver = cluster.c.receiver::<u64>("events").await.unwrap();
    let mut tap = cluster.c.tap::<u64>("events").await.unwrap();
    let mut all = open(&cluster.a).await.subscribe(">").unwrap();

    open_publisher(&cluster.b).await.publish("room", 1).await.unwrap();
    for plain in [&mut receiver, &mut tap] {
        let delivery = soon("the copy", plain.recv_delivery()).await.unwrap().unwrap();
        assert_eq!((delivery.value, delivery.headers().get(HEADER)), (1, Some("room")));
    }

    let sender = cluster.c.sender::<u64>("events").await.unwrap();
    sender.broadcast(2).await.unwrap();
    for (subject, number) in [("room.*", 3), ("", 4), ("room\n", 5), ("room", 6)] {
        sender
            .broadcast_with(Headers::from_iter([(HEADER, subject)]), number)
            .await
            .unwrap();
    }
    assert_eq!(drain(&mut all, SECOND).await, [Got::Message(1), Got::Message(6)]);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_only_publishes_gets_nothing_and_has_no_row() {
    let (_network, a, b) = two().await;
    let publisher = open_publisher(&a).await;
    assert_eq!(publisher.subscribe(">").unwrap_err(), SubscribeError::PublishOnly);
    assert_eq!(publisher.inbox().unwrap_err(), SubscribeError::PublishOnly);

    assert_eq!(open(&b).await.publish("room", 1).await.unwrap(), 1);
    let metrics = a.metrics().namespaces;
    let rows: Vec<_> =
        metrics.iter().map(|(name, row)| (name.as_str(), row.receivers_here)).collect();
    assert_eq!(rows, [("events", 0)]);
}

#[tokio::test(start_paused = true)]
async fn handles_of_one_type_share_a_receiver() {
    let (_network, a, _b) = two().await;
    let (first, second) = tokio::join!(open(&a), open(&a));
    let third = open(&a).now_or_never().unwrap();
    assert_eq!(first.publish("other", 0).await.unwrap(), 1);

    let mut narrow = a.subjects::<u32>("events").await.unwrap().subscribe("room").unwrap();
    let mut room = second.subscribe("room").unwrap();
    drop((first, second));
    assert_eq!(third.publish("room", 1).await.unwrap(), 2);
    assert_eq!(drain(&mut room, SECOND).await, [Got::Message(1)]);
    assert_eq!(*narrow.try_recv().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_last_handle_takes_the_receiver_and_the_tasks_with_it() {
    let network = MemoryNetwork::new(1);
    let a = node(&network, &StaticMembership::new(), "a:1").await;
    // The first opening also starts a service, which stays.
    drop(open(&a).await);
    sleep(60 * SECOND).await;
    let tasks = a.tasks();

    let events = open(&a).await;
    let mut room = events.subscribe("room").unwrap();
    drop(events);
    open_publisher(&a).await.publish("room", 1).await.unwrap();
    assert_eq!(drain(&mut room, SECOND).await, [Got::Message(1)]);
    assert!(a.tasks() > tasks);

    drop(room);
    until("the name is closed", || a.tasks() == tasks && receivers_in_view(&a) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_opening_leaves_nothing_open() {
    let (network, a, b) = two().await;
    let _earlier = open_publisher(&b).await;
    network.partition(a.addr(), b.addr());

    timeout(SECOND, open(&a)).await.unwrap_err();
    until("only the other listing is left", || receivers_in_view(&a) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn subscriptions_end_behind_their_messages_when_the_node_stops() {
    for is_graceful in [true, false] {
        let (_network, a, _b) = two().await;
        let events = open(&a).await;
        let mut unread = events.subscribe("room").unwrap();
        let mut read = events.subscribe("room").unwrap();
        events.publish("room", 1).await.unwrap();
        read.recv().await.unwrap();
        let waiting = tokio::spawn(async move { read.recv().await.unwrap_err() });

        if is_graceful {
            a.clone().shutdown().await.unwrap();
        } else {
            a.abort();
        }

        assert_eq!(soon("the end", waiting).await.unwrap(), RecvError::NodeStopped);
        assert_eq!(*unread.next().await.unwrap().unwrap(), 1);
        assert_eq!(unread.next().await.unwrap().unwrap_err(), RecvError::NodeStopped);
        assert!(unread.next().await.is_none());
        assert_eq!(events.subscribe("room").unwrap_err(), SubscribeError::NodeStopped);
        assert_eq!(events.publish("room", 2).await, Err(PublishError::Send(SendError::Closed(2))));
        assert!(matches!(a.subjects::<u64>("events").await, Err(OpenError::NodeStopped)));
    }
}
