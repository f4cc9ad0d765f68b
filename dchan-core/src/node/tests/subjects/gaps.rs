//! A subscription is told of each publisher that may have published without reaching it (rule `subject-gaps`).

use futures::future::join_all;
use tokio::task::JoinHandle;

use super::{
    super::{
        cluster::{kill, remove},
        lagging::{node_that_cannot_refresh, node_with_slow_removals},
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

/// Starts a task that reads promptly, so that the subscription's buffer merges no gaps.
fn read(mut subscription: Subscription<u64>) -> JoinHandle<Vec<Got>> {
    tokio::spawn(async move { drain(&mut subscription, 2 * LONG).await })
}

/// Starts a task that publishes ten of the numbers a second.
fn publish_slowly(events: Subjects<u64>, numbers: Range<u64>) {
    tokio::spawn(async move {
        for number in numbers {
            events.publish("room", number).await.unwrap();
            sleep(SECOND / 10).await;
        }
    });
}

fn count_gaps(got: &[Got]) -> usize {
    got.iter().filter(|got| **got == Got::Gap).count()
}

/// Checks that a publisher's last number has arrived, and that there is a gap wherever others are missing.
fn assert_holes_have_gaps(got: &[Got], numbers: Range<u64>) {
    let mut next = numbers.start;
    let mut follows_gap = false;
    for &got in got {
        match got {
            Got::Gap => follows_gap = true,
            Got::Message(number) if numbers.contains(&number) => {
                assert!(number == next || (number > next && follows_gap), "{next}, but {number}");
                next = number + 1;
                follows_gap = false;
            }
            Got::Message(_) | Got::Undecodable => {}
        }
    }
    assert_eq!(next, numbers.end);
}

/// Cuts `a` off from the other nodes, which remove it from the view. It is back soon after the end.
async fn cut_off_a(Cluster { network, list, a, b, c }: &Cluster, time: Duration) {
    network.partition(a.addr(), b.addr());
    network.partition(a.addr(), c.addr());

    // All nodes of the test share one view, but a node that is cut off learns of its removal only at the end.
    sleep(time - SECOND).await;
    let entry = remove(list, a);
    sleep(SECOND).await;

    network.heal_all();
    rejoin(list, a, entry);
}

async fn cluster_with_delays() -> Cluster {
    let cluster = Cluster::start().await;
    cluster
        .network
        .set_faults(Faults { delay: SECOND / 1000..SECOND / 50, cut_every: 0 });
    cluster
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
async fn an_opening_that_is_cancelled_or_meets_a_shutdown_causes_no_gap() {
    for shuts_down in [false, true] {
        for millis in (0..100).step_by(5) {
            let Cluster { a, b, .. } = &cluster_with_delays().await;
            let mut all = open(a).await.subscribe(">").unwrap();

            let opening = b.subjects::<u64>("events").into_future();
            let time = Duration::from_millis(millis);
            if shuts_down {
                let _opening = tokio::spawn(opening);
                sleep(time).await;
                b.clone().shutdown().await.unwrap();
            } else {
                drop(timeout(time, opening).await);
            }
            assert_eq!(drain(&mut all, LONG).await, [], "{shuts_down} after {time:?}");
        }
    }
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

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_subscriber_is_one_gap_for_each_publisher_at_most() {
    for publishers in [1, 2] {
        let cluster = cluster_with_delays().await;
        let reader = read(open(&cluster.a).await.subscribe(">").unwrap());
        let all = [(&cluster.b, 0..300), (&cluster.c, 1000..1300)];
        for (node, numbers) in &all[..publishers] {
            publish_slowly(open_publisher(node).await, numbers.clone());
        }

        sleep(2 * SECOND).await;
        cut_off_a(&cluster, 13 * SECOND).await;

        let got = reader.await.unwrap();
        assert!((1..=publishers).contains(&count_gaps(&got)), "{got:?}");
        for (_, numbers) in &all[..publishers] {
            assert_holes_have_gaps(&got, numbers.clone());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_subscriber_is_one_gap_if_the_publishers_are_quiet_after_it() {
    let cluster = cluster_with_delays().await;
    let reader = read(open(&cluster.a).await.subscribe(">").unwrap());
    let publishers = [open(&cluster.b).await, open_publisher(&cluster.c).await];
    publish_slowly(publishers[0].clone(), 0..140);
    publish_slowly(publishers[1].clone(), 1000..1140);

    sleep(2 * SECOND).await;
    cut_off_a(&cluster, 13 * SECOND).await;

    let got = reader.await.unwrap();
    assert_eq!((count_gaps(&got), got.last()), (1, Some(&Got::Gap)), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_a_publisher_is_one_gap_at_most() {
    for seconds in [13, 20, 28] {
        let cluster = cluster_with_delays().await;
        let reader = read(open(&cluster.b).await.subscribe(">").unwrap());
        publish_slowly(open(&cluster.a).await, 0..600);
        publish_slowly(open(&cluster.c).await, 1000..1600);

        sleep(2 * SECOND).await;
        cut_off_a(&cluster, seconds * SECOND).await;

        let got = reader.await.unwrap();
        assert!(count_gaps(&got) <= 1, "{seconds} s: {got:?}");
        assert_holes_have_gaps(&got, 0..600);
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_one_gap_also_if_the_lease_is_most_of_the_lane_timeout() {
    for is_port_closed in [true, false] {
        let cluster = Cluster::start_with([|config| config.times.lane = 8 * SECOND; 3]).await;
        let Cluster { network, list, a, b, .. } = &cluster;
        let reader = read(open(a).await.subscribe(">").unwrap());
        let publisher = open(b).await;
        publish(&publisher, "room", 0..1).await;
        sleep(SECOND).await;

        if !is_port_closed {
            network.partition(a.addr(), b.addr());
        }
        kill(b).await;
        sleep(7 * SECOND).await;
        remove(list, b);
        assert_eq!(reader.await.unwrap(), [Got::Message(0), Got::Gap], "{is_port_closed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_is_lost_and_goes_on_causes_a_gap_then_and_one_when_it_is_back() {
    let Cluster { network, a, b, .. } = &cluster_with_delays().await;
    let mut all = open(a).await.subscribe(">").unwrap();
    let publisher = open_publisher(b).await;
    publish(&publisher, "room", 0..1).await;
    assert_eq!(drain(&mut all, SECOND).await, messages(0..1));

    network.partition(a.addr(), b.addr());
    publish_slowly(publisher, 1..1500);
    assert_eq!(drain(&mut all, LONG).await, [Got::Gap]);

    network.heal_all();
    let got = drain(&mut all, LONG).await;
    assert_eq!((count_gaps(&got), got[0]), (1, Got::Gap), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_publisher_whose_messages_return_before_its_listing_causes_no_further_gap() {
    let Cluster { network, list, a, b, .. } = &cluster_with_delays().await;
    let reader = read(open(a).await.subscribe(">").unwrap());
    publish_slowly(open_publisher(b).await, 0..900);
    sleep(SECOND).await;

    network.partition(a.addr(), b.addr());
    sleep(10 * SECOND).await;
    let entry = remove(list, b);
    sleep(LONG).await;

    network.heal_all();
    sleep(10 * SECOND).await;
    rejoin(list, b, entry);

    let got = reader.await.unwrap();
    assert_eq!(count_gaps(&got), 2, "{got:?}");
    assert_holes_have_gaps(&got, 0..900);
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_not_held_back_for_long_by_a_publisher_that_never_replies() {
    let Cluster { network, list, a, b, c } = &Cluster::start().await;
    network.partition(a.addr(), b.addr());
    network.partition(a.addr(), c.addr());
    let _publishers = [open_publisher(b).await, open_publisher(c).await];
    let mut all = open(a).await.subscribe(">").unwrap();

    kill(b).await;
    remove(list, b);
    assert_eq!(drain(&mut all, 4 * SECOND).await, [Got::Gap]);
}

#[tokio::test(start_paused = true)]
async fn a_gap_that_is_held_back_comes_before_the_end_of_the_subscription() {
    let Cluster { network, list, a, b, .. } = &Cluster::start().await;
    network.partition(a.addr(), b.addr());
    let _publisher = open_publisher(b).await;
    let mut all = open(a).await.subscribe(">").unwrap();

    remove(list, b);
    sleep(SECOND / 100).await;
    a.abort();
    assert_eq!(all.recv().await.unwrap_err(), RecvError::Gap);
    assert_eq!(all.recv().await.unwrap_err(), RecvError::NodeStopped);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_closed_and_opened_again_opens_at_once_and_causes_no_gap() {
    for removal_delay in [SECOND / 10, 5 * SECOND] {
        let Cluster { network, list, a, .. } = &cluster_with_delays().await;
        let slow = node_with_slow_removals(network, list, "slow:1", removal_delay).await;
        let reader = read(open(a).await.subscribe(">").unwrap());

        for number in 0..24 {
            let began = Instant::now();
            open(&slow).await.publish("room", number).await.unwrap();
            assert!(began.elapsed() < SECOND / 2, "{number}: {:?}", began.elapsed());
        }
        assert_eq!(reader.await.unwrap(), messages(0..24));
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_has_closed_the_name_and_is_still_listed_causes_no_wait_and_no_gap() {
    let Cluster { network, list, a, .. } = &cluster_with_delays().await;
    let slow = node_with_slow_removals(network, list, "slow:1", 5 * SECOND).await;
    drop(open(&slow).await);
    sleep(SECOND).await;

    let began = Instant::now();
    let mut all = open(a).await.subscribe(">").unwrap();
    assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
    assert_eq!(drain(&mut all, LONG).await, []);
}

#[tokio::test(start_paused = true)]
async fn names_that_are_opened_again_delay_no_other_name() {
    let Cluster { network, list, a, .. } = &cluster_with_delays().await;
    let slow = node_with_slow_removals(network, list, "slow:1", 5 * SECOND).await;
    let _events = open(a).await;

    // These are more than the greetings that a node handles at a time.
    let names: Vec<_> = (0..100).map(|number| format!("name-{number}")).collect();
    let open_all = async |node: &Node| {
        join_all(names.iter().map(async |name| node.subjects::<u64>(name).await.unwrap())).await
    };
    let _open = open_all(a).await;
    drop(open_all(&slow).await);

    let other_name = async {
        sleep(SECOND / 2).await;
        let began = Instant::now();
        open(&slow).await;
        began.elapsed()
    };
    let (_reopened, waited) = tokio::join!(open_all(&slow), other_name);
    assert!(waited < SECOND / 2, "{waited:?}");
}
