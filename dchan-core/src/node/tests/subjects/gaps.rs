//! A subscription is told of each publisher that may have published without reaching it (rule `subject-gaps`).

use super::{
    super::{
        cluster::{kill, remove},
        lagging::node_that_cannot_refresh,
    },
    *,
};
use crate::{Change, Incarnation, NodeEntry};

/// Longer than any timeout after which a gap is reported.
const LONG: Duration = Duration::from_secs(60);

/// Adds a node to the view again, as its membership would.
fn rejoin(list: &Arc<StaticMembership>, node: &Node, mut entry: NodeEntry) {
    entry.incarnation = Incarnation(entry.incarnation.0 + 1);
    list.change(&[Change::Node { id: node.id(), entry }]);
}

/// Starts a node whose view stays as it is for a long time, unless it changes the view or asks for it.
async fn node_with_stale_view(cluster: &Cluster) -> Node {
    lagging_node(&cluster.network, &cluster.list, "stale:1", 20 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn publishers_that_come_and_go_cause_no_gap() {
    let cluster = Cluster::start().await;
    cluster
        .network
        .set_faults(Faults { delay: SECOND / 1000..SECOND / 50, cut_every: 0 });
    let lagging = lagging_node(&cluster.network, &cluster.list, "lagging:1", SECOND).await;
    let (prompt, late) = tokio::join!(open(&cluster.a), open(&lagging));
    let mut subscriptions = [prompt.subscribe(">").unwrap(), late.subscribe(">").unwrap()];

    for number in 0..20 {
        let address = format!("new:{}", number + 1);
        let publisher = node(&cluster.network, &cluster.list, &address).await;
        open_publisher(&publisher).await.publish("room", number).await.unwrap();
        publisher.shutdown().await.unwrap();
    }
    for number in 20..40 {
        open(&cluster.b).await.publish("room", number).await.unwrap();
    }

    for subscription in &mut subscriptions {
        assert_eq!(drain(subscription, LONG).await, messages(0..40));
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_closes_during_the_opening_causes_no_gap() {
    let (network, a, b) = two().await;
    network.set_faults(Faults { delay: SECOND / 10..SECOND / 10, cut_every: 0 });
    let publisher = open_publisher(&b).await;
    publisher.publish("room", 0).await.unwrap();

    let closing = async move {
        sleep(SECOND / 100).await;
        assert_eq!(publisher.publish("room", 1).await.unwrap(), 1);
    };
    let subscribing = async { open(&a).await.subscribe(">").unwrap() };
    let (mut all, ()) = tokio::join!(subscribing, closing);
    assert!(!drain(&mut all, LONG).await.contains(&Got::Gap));
}

#[tokio::test(start_paused = true)]
async fn an_opening_asks_no_node_without_the_name() {
    let cluster = Cluster::start().await;
    let _other_name = cluster.b.subjects::<u64>("other").await.unwrap();
    let _plain = cluster.c.receiver::<u64>("events").await.unwrap();
    cluster.network.partition(cluster.a.addr(), cluster.c.addr());

    let began = Instant::now();
    let mut all = open(&cluster.a).await.subscribe(">").unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(drain(&mut all, LONG).await, []);
    assert_eq!(cluster.network.connections(cluster.a.addr(), cluster.b.addr()), 0);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_publisher_that_has_not_confirmed_causes_a_gap_when_it_is_heard() {
    let cluster = Cluster::start().await;
    let stale = node_with_stale_view(&cluster).await;
    let publisher = open_publisher(&stale).await;
    cluster.network.partition(cluster.a.addr(), stale.addr());

    let began = Instant::now();
    let mut all = open(&cluster.a).await.subscribe(">").unwrap();
    assert_eq!(began.elapsed(), 2 * SECOND);
    assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);
    assert_eq!(drain(&mut all, SECOND).await, []);

    cluster.network.heal_all();
    assert_eq!(drain(&mut all, 10 * SECOND).await, [Got::Gap]);
    publish(&publisher, "room", 1..3).await;
    assert_eq!(drain(&mut all, LONG).await, messages(1..3));
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_never_reaches_a_subscriber_causes_a_gap_when_it_leaves() {
    for is_publisher_first in [true, false] {
        let Cluster { network, list, a, b, .. } = &Cluster::start().await;
        network.partition(a.addr(), b.addr());
        let (events, publisher) = if is_publisher_first {
            let publisher = open_publisher(b).await;
            (open(a).await, publisher)
        } else {
            (open(a).await, open_publisher(b).await)
        };

        let mut all = events.subscribe(">").unwrap();
        publisher.publish("room", 0).await.unwrap();
        assert_eq!(drain(&mut all, 5 * SECOND).await, []);
        kill(b).await;
        remove(list, b);
        assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_was_out_of_the_view_causes_a_gap_before_its_first_message() {
    let cluster = Cluster::start().await;
    let stale = node_with_stale_view(&cluster).await;
    let publisher = open_publisher(&stale).await;
    remove(&cluster.list, &stale);

    let mut all = open(&cluster.a).await.subscribe(">").unwrap();
    assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);
    // It learns of the subscriber before it is in the view again.
    sleep(21 * SECOND).await;
    publisher.publish("room", 1).await.unwrap();
    assert_eq!(drain(&mut all, SECOND).await, [Got::Gap, Got::Message(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_was_out_of_the_view_causes_a_gap_without_another_message() {
    let cluster = Cluster::start().await;
    let stale = node_with_stale_view(&cluster).await;
    let publisher = open_publisher(&stale).await;
    let entry = remove(&cluster.list, &stale);

    let mut all = open(&cluster.a).await.subscribe(">").unwrap();
    assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);
    rejoin(&cluster.list, &stale, entry);
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_ends_while_it_is_out_of_the_view_causes_a_gap() {
    for shuts_down in [true, false] {
        let cluster = Cluster::start().await;
        let stale = node_with_stale_view(&cluster).await;
        let publisher = open_publisher(&stale).await;
        remove(&cluster.list, &stale);

        let mut all = open(&cluster.a).await.subscribe(">").unwrap();
        assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);
        if shuts_down {
            stale.clone().shutdown().await.unwrap();
        }
        drop(publisher);
        assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_closes_while_it_is_cut_off_causes_a_gap_when_it_is_back() {
    let Cluster { network, list, a, .. } = &Cluster::start().await;
    let stale = node_that_cannot_refresh(network, list, "stale:1", 20 * SECOND).await;
    let publisher = open_publisher(&stale).await;
    network.partition(a.addr(), stale.addr());
    let entry = remove(list, &stale);

    let mut all = open(a).await.subscribe(">").unwrap();
    assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);
    drop(publisher);
    assert_eq!(drain(&mut all, LONG).await, []);

    rejoin(list, &stale, entry);
    network.heal_all();
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_was_out_of_the_view_has_the_publishers_confirm_again() {
    let cluster = Cluster::start().await;
    let events = open(&cluster.a).await;
    let entry = remove(&cluster.list, &cluster.a);
    let stale = node_with_stale_view(&cluster).await;
    let publisher = open_publisher(&stale).await;
    sleep(3 * SECOND).await;

    // The receiver reports its gap, but the publisher does not know yet that it is back.
    cluster.network.partition(cluster.a.addr(), stale.addr());
    rejoin(&cluster.list, &cluster.a, entry);
    sleep(2 * SECOND).await;
    let mut all = events.subscribe(">").unwrap();
    assert_eq!(publisher.publish("room", 0).await.unwrap(), 0);

    cluster.network.heal_all();
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_publisher_causes_a_gap_also_for_subscriptions_that_are_made_later() {
    let Cluster { network, list, a, b, .. } = &Cluster::start().await;
    let events = open(a).await;
    let publisher = open_publisher(b).await;
    network.partition(a.addr(), b.addr());
    sleep(LONG).await;

    let mut all = events.subscribe(">").unwrap();
    publisher.publish("room", 0).await.unwrap();
    kill(b).await;
    remove(list, b);
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_comes_and_goes_while_the_subscriber_stalls_causes_a_gap() {
    let cluster = Cluster::start().await;
    let stalling = lagging_node(&cluster.network, &cluster.list, "stalling:1", 6 * SECOND).await;
    let mut all = open(&stalling).await.subscribe(">").unwrap();
    sleep(LONG).await;

    cluster.network.partition(stalling.addr(), cluster.a.addr());
    open_publisher(&cluster.a).await.publish("room", 0).await.unwrap();
    cluster.a.clone().shutdown_within(SECOND).await.unwrap();
    tokio::time::advance(4 * SECOND).await;
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_is_cut_off_delays_nobody_and_learns_what_it_has_missed() {
    let Cluster { network, a, b, c, .. } = &Cluster::start().await;
    let mut near = open(a).await.subscribe(">").unwrap();
    let mut far = open(b).await.subscribe(">").unwrap();
    let publisher = open_publisher(c).await;
    network.partition(b.addr(), c.addr());

    let reader = tokio::spawn(async move { drain(&mut near, 10 * SECOND).await });
    let padding = Headers::from_iter([("padding", "x".repeat(8000))]);
    for number in 0..2000 {
        let began = Instant::now();
        publisher.publish_with("room", padding.clone(), number).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        sleep(SECOND / 1000).await;
    }
    network.heal_all();

    let got = drain(&mut far, LONG).await;
    assert_eq!(got, [messages(0..got.len() as u64 - 1), vec![Got::Gap]].concat());
    assert_eq!(reader.await.unwrap(), messages(0..2000));
}
