//! A connection that only subjects use costs little while nobody waits for it (rules `link-idle` and `link-alert`).

use super::{super::cluster::kill, *};

/// Long enough for a connection to become idle.
const REST: Duration = Duration::from_secs(10);
/// A silent peer is suspect after three short periods, each of which may be a sixteenth longer.
const ALERT_TIME: Duration = Duration::from_millis(800);

/// The frames that `from` has sent to `to`. A heartbeat and the credit that goes with it are one frame.
fn frames(from: &Node, to: &Node) -> u64 {
    from.metrics().peers[&to.id()].sent.frames
}

/// The frames in both directions during `time`.
async fn frames_in(time: Duration, a: &Node, b: &Node) -> u64 {
    let before = frames(a, b) + frames(b, a);
    sleep(time).await;
    frames(a, b) + frames(b, a) - before
}

fn is_suspect(node: &Node, seen_by: &Node) -> bool {
    seen_by.metrics().peers[&node.id()].suspect
}

async fn open_texts(node: &Node) -> Subjects<String> {
    node.subjects("texts").await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_lanes_of_subjects_leave_a_connection_idle_and_those_of_a_channel_do_not() {
    let (_network, a, b) = two().await;
    let _open = (open(&a).await, open(&b).await);
    sleep(REST).await;
    let idle = frames_in(20 * SECOND, &a, &b).await;
    assert!((18..=22).contains(&idle), "{idle} frames");

    let receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let busy = frames_in(20 * SECOND, &a, &b).await;
    assert!(busy >= 150, "{busy} frames");

    drop((sender, receiver));
    sleep(REST).await;
    let idle = frames_in(20 * SECOND, &a, &b).await;
    assert!((18..=22).contains(&idle), "{idle} frames");
}

#[tokio::test(start_paused = true)]
async fn a_connection_becomes_idle_and_stays_heard_whatever_its_delay() {
    for millis in [1, 60, 125, 200, 300] {
        let (network, a, b) = two().await;
        let delay = Duration::from_millis(millis);
        network.set_faults(Faults { delay: delay..delay, cut_every: 0 });
        let _open = (open(&a).await, open(&b).await);
        sleep(REST).await;

        // The alerts meet the periods of both nodes in many phases.
        for turn in 0..40 {
            let (node, other) = if turn % 2 == 0 { (&a, &b) } else { (&b, &a) };
            drop(node.inner().peers.peer(other.id(), None).keep_alert());
            for _ in 0..5 * turn {
                sleep(SECOND / 30).await;
                assert!(!is_suspect(&a, &b) && !is_suspect(&b, &a), "{millis} ms, turn {turn}");
            }
        }

        let idle = frames_in(20 * SECOND, &a, &b).await;
        assert!(idle <= 22, "{idle} frames with {millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_light_publisher_gets_no_frame_for_each_message() {
    const MESSAGES: u64 = 200;
    // With four messages a second, heartbeats suffice. With a hundred, every sixteenth message is answered.
    for (pause, most_answers) in [(SECOND / 4, 40), (SECOND / 100, 20)] {
        let Cluster { a, b, c, .. } = &Cluster::start().await;
        let subjects = [open_texts(a).await, open_texts(b).await, open_texts(c).await];
        let mut all = subjects[0].subscribe(">").unwrap();
        sleep(REST).await;

        let before = frames(a, b) + frames(a, c);
        for _ in 0..MESSAGES {
            for publisher in &subjects[1..] {
                publisher.publish("room", "x".repeat(1000)).await.unwrap();
                // A message that had to wait for credit would let the clock advance.
                let sent_at = Instant::now();
                all.recv().await.unwrap();
                assert_eq!(sent_at.elapsed(), Duration::ZERO);
            }
            sleep(pause).await;
        }
        let answers = (frames(a, b) + frames(a, c) - before) / 2;
        assert!(answers <= most_answers, "{answers} frames with pauses of {pause:?}");

        sleep(3 * SECOND).await;
        assert_eq!(b.ledger("texts").in_flight, 0, "a heartbeat acknowledges the rest");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closing_publisher_finds_a_silent_subscriber_suspect_in_the_usual_time() {
    for phase in 0..8 {
        let (network, a, b) = two().await;
        let _all = open(&b).await.subscribe(">").unwrap();
        let publisher = open_publisher(&a).await;
        sleep(REST + phase * SECOND / 4).await;

        network.partition(a.addr(), b.addr());
        publisher.publish("room", 0).await.unwrap();
        drop(publisher);
        sleep(ALERT_TIME).await;
        assert!(is_suspect(&b, &a), "phase {phase}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_with_much_in_flight_finds_a_silent_subscriber_suspect_in_the_usual_time() {
    let (network, a, b) = two().await;
    let _all = open(&b).await.subscribe(">").unwrap();
    let publisher = open_publisher(&a).await;
    sleep(REST).await;

    network.partition(a.addr(), b.addr());
    publish(&publisher, "room", 0..100).await;
    sleep(ALERT_TIME).await;
    assert!(is_suspect(&b, &a));
}

#[tokio::test(start_paused = true)]
async fn an_alert_lasts_until_the_peer_is_heard() {
    let (network, a, b) = two().await;
    let _open = (open(&a).await, open(&b).await);
    sleep(REST).await;

    network.partition(a.addr(), b.addr());
    drop(a.inner().peers.peer(b.id(), None).keep_alert());
    sleep(ALERT_TIME).await;
    assert!(is_suspect(&b, &a));
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_is_silent_for_five_seconds_has_no_gap() {
    for phase in 0..8 {
        let (network, a, b) = two().await;
        let mut all = open(&b).await.subscribe(">").unwrap();
        let publisher = open_publisher(&a).await;
        sleep(REST + phase * SECOND / 4).await;

        network.partition(a.addr(), b.addr());
        for number in 0..5 {
            publisher.publish("room", number).await.unwrap();
            sleep(SECOND).await;
        }
        network.heal_all();
        assert_eq!(drain(&mut all, 60 * SECOND).await, messages(0..5), "phase {phase}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_ends_unnoticed_causes_a_gap_within_eight_seconds() {
    for phase in 0..8 {
        let (network, a, b) = two().await;
        let _publisher = open(&a).await;
        let mut all = open(&b).await.subscribe(">").unwrap();
        sleep(REST + phase * SECOND / 4).await;

        // As over QUIC, where nothing closes the connection of a killed process.
        network.half_open(a.addr(), b.addr());
        kill(&a).await;
        let next = timeout(8 * SECOND, all.recv()).await;
        assert!(matches!(next, Ok(Err(RecvError::Gap))), "phase {phase}: {next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_light_publisher_writes_its_message_itself_and_leaves_a_burst_to_the_writer() {
    let (_network, a, b) = two().await;
    let mut all = open(&b).await.subscribe(">").unwrap();
    let publisher = open_publisher(&a).await;
    sleep(REST).await;
    publisher.publish("room", 0).await.unwrap();
    sleep(SECOND / 100).await;

    // No other task runs until the last assertion.
    let before = frames(&a, &b);
    for number in 1..5 {
        publisher.publish("room", number).now_or_never().unwrap().unwrap();
        assert_eq!(frames(&a, &b), before + 1, "after message {number}");
    }
    assert_eq!(drain(&mut all, SECOND).await, messages(0..5));
}
