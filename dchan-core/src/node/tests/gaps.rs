//! A receiver misses broadcasts only for a cause, and learns of each gap.

use bytes::Bytes;
use dchan_test_support::soon;
use tokio::time::{Instant, sleep, timeout};

use super::{
    cluster::{kill, remove},
    *,
};
use crate::{Change, Faults};

const SECOND: Duration = Duration::from_secs(1);

/// A number, and some content.
type Numbered = (u64, Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Got {
    Message(u64),
    Gap,
}

async fn subscribe(node: &Node) -> Receiver<Numbered> {
    node.receiver("n").may_miss().report_gaps().await.unwrap()
}

async fn publish(sender: &Sender<Numbered>, numbers: std::ops::Range<u64>, bytes: usize) {
    let content = Bytes::from(vec![1; bytes]);
    for number in numbers {
        soon("a broadcast", sender.broadcast((number, content.clone()))).await.unwrap();
    }
}

/// Takes messages and gaps until nothing has come for `quiet`.
async fn drain(receiver: &mut Receiver<Numbered>, quiet: Duration) -> Vec<Got> {
    let mut got = Vec::new();
    while let Ok(next) = timeout(quiet, receiver.recv()).await {
        match next {
            Ok(Some((number, _))) => got.push(Got::Message(number)),
            Err(RecvError::Gap) => got.push(Got::Gap),
            other => panic!("{other:?}"),
        }
    }
    got
}

fn messages(numbers: std::ops::Range<u64>) -> Vec<Got> {
    numbers.map(Got::Message).collect()
}

/// Checks that there is a gap at each hole in the numbers below `end`, and nowhere else. Returns the number of holes.
fn holes(got: &[Got], end: u64) -> usize {
    let mut holes = 0;
    let mut expected = 0;
    let mut is_after_gap = false;
    for got in got.iter().chain([&Got::Message(end)]) {
        let Got::Message(number) = *got else {
            is_after_gap = true;
            continue;
        };
        assert!(number >= expected, "{number} comes after {expected}");
        assert_eq!(number > expected, is_after_gap, "a gap between {expected} and {number}");
        holes += usize::from(is_after_gap);
        expected = number + 1;
        is_after_gap = false;
    }
    holes
}

#[tokio::test(start_paused = true)]
async fn bursts_of_light_publishers_arrive_whole() {
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let subscriber = node(&network, &list, "s:1").await;
    let mut receiver = subscribe(&subscriber).await;
    let delay = Duration::from_millis(10)..Duration::from_millis(10);
    network.set_faults(Faults { delay, ..Faults::default() });

    let mut publishers = Vec::new();
    for number in 0..3 {
        let node = node(&network, &list, &format!("p{number}:1")).await;
        publishers.push((node.sender("n").await.unwrap(), node));
    }

    // The first burst of each publisher begins before its lane is answered.
    for (count, bytes) in [(300, 1000), (3, 100_000), (4000, 1000), (20_000, 0), (2, 2_000_000)] {
        for (sender, _) in &publishers {
            publish(sender, 0..count, bytes).await;
            let got = drain(&mut receiver, SECOND).await;
            assert!(got == messages(0..count), "{} of {count} with {bytes} bytes", got.len());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_subscriber_holds_up_no_new_publisher_and_catches_up() {
    let (network, a, b) = two().await;
    let mut receiver = subscribe(&b).await;
    network.black_hole(b.addr(), a.addr());

    let sender = timeout(SECOND, a.sender("n")).await.expect("the opening waits").unwrap();
    let began = Instant::now();
    publish(&sender, 0..100, 1000).await;
    assert!(began.elapsed() < SECOND / 10, "{:?}", began.elapsed());

    sleep(8 * SECOND).await;
    network.heal_all();
    assert_eq!(drain(&mut receiver, 20 * SECOND).await, messages(0..100));
}

#[tokio::test(start_paused = true)]
async fn silent_subscribers_take_a_quarter_of_the_memory_and_nothing_from_a_live_one() {
    const RETAINED: u64 = 16 << 20;
    let network = MemoryNetwork::new(1);
    let list = StaticMembership::new();
    let publisher = node_with(&network, &list, "p:1", |it| it.limits.retained = RETAINED).await;
    let mut subscribers = Vec::new();
    for number in 0..9 {
        let node = node(&network, &list, &format!("s{number}:1")).await;
        if number > 0 {
            network.partition(node.addr(), publisher.addr());
        }
        subscribers.push((subscribe(&node).await, node));
    }

    let sender = publisher.sender("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    for first in (0..5000).step_by(50) {
        publish(&sender, first..first + 50, 1000).await;
        let got = drain(&mut subscribers[0].0, SECOND / 100).await;
        assert_eq!(got, messages(first..first + 50));
    }

    // Each lane reserves up to two blocks ahead.
    let reserved = publisher.metrics().retained.bytes;
    assert!((RETAINED / 5..RETAINED / 4 + 9 * (128 << 10)).contains(&reserved), "{reserved}");

    network.heal_all();
    for (receiver, _) in &mut subscribers[1..] {
        assert_eq!(holes(&drain(receiver, 10 * SECOND).await, 5000), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_comes_once_in_its_place_and_without_a_later_broadcast() {
    for is_local in [false, true] {
        let (_network, a, b) = two().await;
        let mut receiver = subscribe(if is_local { &a } else { &b }).await;
        let sender = a.sender("n").await.unwrap();

        publish(&sender, 0..300, 50_000).await;
        let got = drain(&mut receiver, SECOND).await;
        assert_eq!(holes(&got, 300), 1);
        assert_eq!(got.iter().filter(|got| **got == Got::Gap).count(), 1);
        assert_eq!(receiver.take_missed(), 301 - got.len() as u64);

        publish(&sender, 300..310, 0).await;
        assert_eq!(drain(&mut receiver, SECOND).await, messages(300..310));
    }
}

#[tokio::test(start_paused = true)]
async fn each_way_of_receiving_stops_at_the_gaps_of_a_slow_subscriber() {
    const COUNT: u64 = 2000;
    for (is_local, settles_on_next) in [(false, false), (true, false), (false, true), (true, true)]
    {
        let (_network, a, b) = two().await;
        let at = if is_local { &a } else { &b };
        let mut opening = at.receiver::<Numbered>("n").capacity(50).may_miss().report_gaps();
        if settles_on_next {
            opening = opening.settle_on_next();
        }
        let mut receiver = opening.await.unwrap();
        let sender = a.sender("n").await.unwrap();

        let mut got = Vec::new();
        for first in (0..COUNT).step_by(100) {
            publish(&sender, first..first + 100, 20_000).await;
            sleep(SECOND / 10).await;

            let mut batch = Vec::new();
            let result = if first % 200 == 0 {
                receiver.recv_many(&mut batch, 40).await.map(drop)
            } else {
                receiver.recv_delivery().await.map(|next| batch.push(next.unwrap().value))
            };
            got.extend(batch.iter().map(|(number, _)| Got::Message(*number)));
            if let Err(error) = result {
                assert_eq!(error, RecvError::Gap);
                got.push(Got::Gap);
            }
        }

        got.extend(drain(&mut receiver, SECOND).await);
        assert!(holes(&got, COUNT) > 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_ends_leaves_a_gap_only_if_it_has_left_out_its_last_broadcasts() {
    for (count, expected) in [(10, 0), (300, 1)] {
        let (_network, a, b) = two().await;
        let mut receiver = subscribe(&b).await;
        let sender = a.sender("n").await.unwrap();
        publish(&sender, 0..count, 50_000).await;

        let (stopped, got) = tokio::join!(a.shutdown(), drain(&mut receiver, 60 * SECOND));
        stopped.unwrap();
        assert_eq!(holes(&got, count), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_is_lost_leaves_a_gap_behind_its_messages() {
    let (network, a, b) = two().await;
    let mut receiver = subscribe(&b).await;
    let sender = a.sender("n").await.unwrap();
    publish(&sender, 0..3, 0).await;
    sleep(SECOND).await;

    network.partition(a.addr(), b.addr());
    publish(&sender, 3..5, 0).await;
    kill(&a).await;
    sleep(40 * SECOND).await;
    assert_eq!(drain(&mut receiver, SECOND).await, [messages(0..3), vec![Got::Gap]].concat());
}

#[tokio::test(start_paused = true)]
async fn the_first_broadcasts_of_a_publisher_that_was_cut_off_for_long_are_a_gap() {
    let (network, a, b) = two().await;
    let mut receiver = b.receiver::<Numbered>("n").report_gaps().await.unwrap();
    network.partition(a.addr(), b.addr());
    let sender = a.sender("n").await.unwrap();
    for number in 0..5 {
        sender.broadcast((number, Bytes::new())).await.unwrap();
    }

    sleep(100 * SECOND).await;
    network.heal_all();
    assert_eq!(drain(&mut receiver, 20 * SECOND).await, [Got::Gap]);
    assert_eq!(receiver.take_missed(), 5);
}

#[tokio::test(start_paused = true)]
async fn the_time_out_of_the_view_is_a_gap_and_counted_where_a_sender_was_known() {
    for has_sender_before in [true, false] {
        let Cluster { list, a, b, .. } = &Cluster::start().await;
        let mut receiver = b.receiver::<Numbered>("n").report_gaps().await.unwrap();
        let _early = if has_sender_before {
            Some(a.sender::<Numbered>("n").await.unwrap())
        } else {
            None
        };
        sleep(SECOND).await;

        let entry = remove(list, b);
        sleep(SECOND).await;
        drain(&mut receiver, SECOND).await;
        let sender = a.sender("n").await.unwrap();
        publish(&sender, 0..5, 0).await;
        drop(sender);
        sleep(SECOND).await;

        list.change(&[Change::Node { id: b.id(), entry }]);
        assert_eq!(holes(&drain(&mut receiver, 5 * SECOND).await, 5), 1);
        assert_eq!(receiver.take_missed(), if has_sender_before { 5 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_subscriber_has_no_gap_for_earlier_broadcasts_or_senders_that_come_and_go() {
    let (_network, a, b) = two().await;
    let early = a.sender("n").await.unwrap();
    publish(&early, 0..5, 0).await;

    let mut receiver = subscribe(&b).await;
    early.wait_for_receivers(1).await.unwrap();
    early.close().await.unwrap();
    for number in 5..50 {
        let sender = a.sender("n").await.unwrap();
        publish(&sender, number..number + 1, 0).await;
        drop(sender);
        assert_eq!(drain(&mut receiver, SECOND).await, [Got::Message(number)]);
    }
    assert_eq!(receiver.take_missed(), 0);
}
