//! A plain receiver gets one gap for the broadcasts that an absence has cost it, and no error if it has missed none.

use std::time::Duration;

use dchan::{Receiver, RecvError, Sender, testing::Cluster};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
/// The node of the receiver. The others are founders.
const AWAY: usize = 3;
const GAP: Result<u32, RecvError> = Err(RecvError::Gap);

async fn start() -> (Cluster, Receiver<u32>) {
    let cluster = Cluster::start(4).founders(3).await;
    let receiver = cluster.node(AWAY).receiver("n").await.unwrap();
    (cluster, receiver)
}

async fn sender(cluster: &Cluster, at: usize) -> Sender<u32> {
    let sender = cluster.node(at).sender("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    sender
}

/// Runs `meanwhile` while the receiver is out of the view, and returns when it is back.
async fn absence(cluster: &Cluster, meanwhile: impl Future<Output = ()>) {
    sleep(SECOND).await;
    cluster.isolate(AWAY);
    sleep(15 * SECOND).await;
    meanwhile.await;
    cluster.reconnect(AWAY);
    sleep(20 * SECOND).await;
}

async fn broadcast(senders: &[Sender<u32>], number: u32) {
    for sender in senders {
        sender.broadcast(number).await.unwrap();
    }
}

/// Receives until nothing has come for a minute.
async fn drain(receiver: &mut Receiver<u32>) -> Vec<Result<u32, RecvError>> {
    let mut got = Vec::new();
    while let Ok(next) = timeout(60 * SECOND, receiver.recv()).await {
        got.push(next.map(Option::unwrap));
    }
    got
}

#[tokio::test(start_paused = true)]
async fn one_absence_is_one_gap_in_its_place_for_all_publishers() {
    let (cluster, mut receiver) = start().await;
    let senders = [sender(&cluster, 0).await, sender(&cluster, 1).await, sender(&cluster, 2).await];

    let publishing = async {
        broadcast(&senders, 1).await;
        absence(&cluster, broadcast(&senders, 2)).await;
        broadcast(&senders, 3).await;
        absence(&cluster, broadcast(&senders, 4)).await;
    };
    let ((), got) = tokio::join!(publishing, drain(&mut receiver));
    assert_eq!(got, [Ok(1), Ok(1), Ok(1), GAP, Ok(3), Ok(3), Ok(3), GAP]);
}

#[tokio::test(start_paused = true)]
async fn the_gap_comes_behind_the_broadcasts_that_a_slow_receiver_has_yet_to_take() {
    let (cluster, mut receiver) = start().await;
    let senders = [sender(&cluster, 0).await, sender(&cluster, 1).await];
    broadcast(&senders, 1).await;
    absence(&cluster, broadcast(&senders, 2)).await;
    assert_eq!(drain(&mut receiver).await, [Ok(1), Ok(1), GAP]);

    broadcast(&senders, 3).await;
    assert_eq!(drain(&mut receiver).await, [Ok(3), Ok(3)]);
}

#[tokio::test(start_paused = true)]
async fn a_publisher_that_has_come_and_gone_is_a_gap_after_earlier_broadcasts() {
    let (cluster, mut receiver) = start().await;
    broadcast(&[sender(&cluster, 0).await], 1).await;
    assert_eq!(drain(&mut receiver).await, [Ok(1)]);

    let passing = async { broadcast(&[cluster.node(1).sender("n").await.unwrap()], 2).await };
    absence(&cluster, passing).await;
    assert_eq!(drain(&mut receiver).await, [GAP]);
}

#[tokio::test(start_paused = true)]
async fn the_first_broadcasts_of_a_channel_are_a_gap_too() {
    let (cluster, mut receiver) = start().await;
    let senders = [sender(&cluster, 0).await, sender(&cluster, 1).await];
    absence(&cluster, broadcast(&senders, 1)).await;
    assert_eq!(drain(&mut receiver).await, [GAP]);
}

#[tokio::test(start_paused = true)]
async fn ordinary_messages_cause_no_gap() {
    let (cluster, mut receiver) = start().await;
    let sender = sender(&cluster, 0).await;
    sender.send(1).await.unwrap();
    absence(&cluster, async {}).await;
    assert_eq!(drain(&mut receiver).await, [Ok(1)]);

    sender.send(2).await.unwrap();
    assert_eq!(drain(&mut receiver).await, [Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn retained_values_cause_no_gap() {
    let (cluster, mut receiver) = start().await;
    let senders = [cluster.node(0).sender("n").keep_last().await.unwrap()];
    broadcast(&senders, 1).await;

    let changes = async {
        broadcast(&senders, 2).await;
        broadcast(&senders, 3).await;
    };
    absence(&cluster, changes).await;
    assert_eq!(drain(&mut receiver).await, [Ok(1), Ok(3)]);
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_may_miss_broadcasts_gets_no_gap() {
    let cluster = Cluster::start(4).founders(3).await;
    let mut receiver = cluster.node(AWAY).receiver("n").may_miss().await.unwrap();
    let senders = [sender(&cluster, 0).await];
    broadcast(&senders, 1).await;
    absence(&cluster, broadcast(&senders, 2)).await;

    assert_eq!(drain(&mut receiver).await, [Ok(1)]);
    assert_eq!(receiver.take_missed(), 1);
}
