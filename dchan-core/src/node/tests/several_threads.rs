//! Promises that rest on fast paths without a common lock, with many small sends and slow receivers on several threads.

use dchan_test_support::until;
use futures::future::try_join_all;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};

use super::{jobs::soon, *};

const TASKS: usize = 4;
const EACH: u64 = 500;

/// The sending task, and the number of the message among those of that task.
type Numbered = (usize, u64);

/// Spawns tasks that send their numbers, each by all the ways to send.
fn send_from_tasks(sender: &Sender<Numbered>) -> Vec<JoinHandle<()>> {
    (0..TASKS)
        .map(|task| tokio::spawn(send_numbers(sender.clone(), task)))
        .collect()
}

async fn send_numbers(sender: Sender<Numbered>, task: usize) {
    for number in 0..EACH {
        let message = (task, number);
        let is_sent = match number % 7 {
            0 => sender.try_send(message).is_ok(),
            1 => sender.reserve().await.unwrap().send(message).is_ok(),
            2 => sender.try_reserve().is_ok_and(|permit| permit.send(message).is_ok()),
            3 => sender.send_timeout(message, Duration::ZERO).await.is_ok(),
            4 => sender.send_tracked(message).await.is_ok(),
            _ => false,
        };
        if !is_sent {
            sender.send(message).await.unwrap();
        }
    }
}

fn assert_all_in_order(received: &[Numbered]) {
    let mut next = [0; TASKS];
    for &(task, number) in received {
        assert_eq!(number, next[task], "task {task}");
        next[task] += 1;
    }
    assert_eq!(next, [EACH; TASKS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_ways_to_send_keep_the_order_and_the_capacity() {
    const CAPACITY: usize = 16;
    let (_network, a, b) = two().await;
    for (name, from) in [("local", &a), ("remote", &b)] {
        let mut receiver = a.receiver(name).capacity(CAPACITY).await.unwrap();
        receiver.close_when_done();
        let sending = send_from_tasks(&from.sender(name).await.unwrap());

        let receiving = spawn_blocking(move || {
            let mut received = Vec::new();
            while receiver.blocking_recv_many(&mut received, 5).unwrap() > 0 {
                assert!(receiver.len() <= CAPACITY);
            }
            received
        });
        assert_all_in_order(&soon("the end", receiving).await.unwrap());
        try_join_all(sending).await.unwrap();
    }
}

/// Opens one receiver after another. Each takes a few batches, and hands half of the last one back.
async fn come_and_go(node: Node, log: Arc<Mutex<Vec<Numbered>>>) {
    loop {
        let mut receiver = node.receiver("n").capacity(32).settle_on_next().await.unwrap();
        let mut batch = Vec::new();
        for _ in 0..4 {
            // A key may move only after the next call, so the log has the order in which messages are processed.
            log.lock().append(&mut batch);
            receiver.recv_many(&mut batch, 10).await.unwrap();
            yield_now().await;
        }

        let untaken = batch.split_off(batch.len() / 2);
        log.lock().append(&mut batch);
        assert!(receiver.hand_back_with(untaken).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_key_keeps_its_order_while_receivers_hand_messages_back() {
    let cluster = Cluster::start().await;
    let log = Arc::new(Mutex::new(Vec::new()));
    let receiving =
        cluster.nodes().map(|node| tokio::spawn(come_and_go(node.clone(), log.clone())));

    let sender = cluster.a.sender::<Numbered>("n").keyed(|message| message.0).await.unwrap();
    soon("all sends", try_join_all(send_from_tasks(&sender))).await.unwrap();
    soon("the flush", sender.flush()).await.unwrap();
    assert_all_in_order(&log.lock());
    assert!(sender.ledger().balances());

    for task in receiving {
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
    }
}

/// Reads until the last value, and checks that each gap is counted.
async fn follow(mut receiver: Receiver<u64>, last: u64) {
    let mut previous = receiver.recv_delivery().await.unwrap().unwrap().value;
    while previous < last {
        yield_now().await;
        let delivery = receiver.recv_delivery().await.unwrap().unwrap();
        assert_eq!(delivery.value, previous + delivery.missed + 1);
        previous = delivery.value;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn receivers_that_may_miss_count_each_gap_and_get_the_last_value() {
    const LAST: u64 = 2000;
    let (_network, a, b) = two().await;
    let sender = a.sender::<u64>("n").keep_last().await.unwrap();

    let mut following = Vec::new();
    for value in 0..=LAST {
        if value % 1000 == 0 {
            for node in [&a, &b] {
                let receiver = node.receiver("n").capacity(8).may_miss().await.unwrap();
                following.push(tokio::spawn(follow(receiver, LAST)));
            }
        }
        sender.broadcast(value).await.unwrap();
    }
    soon("the last value", try_join_all(following)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_slow_tap_sees_or_counts_each_message() {
    let (_network, a, b) = two().await;
    let _receiver = a.receiver::<Numbered>("n").await.unwrap();
    let taps = [
        a.tap::<Numbered>("n").capacity(100).await.unwrap(),
        b.tap::<Numbered>("n").capacity(100).await.unwrap(),
    ];
    let sender = a.sender("n").await.unwrap();
    sender.router().wait_for_tap().await.wait_for_receivers(2).await;
    soon("all sends", try_join_all(send_from_tasks(&sender))).await.unwrap();

    for mut tap in taps {
        let mut known = 0;
        until("all are seen or counted", || {
            while tap.try_recv().is_ok() {
                known += 1;
            }
            known += tap.take_missed();
            known == TASKS as u64 * EACH
        })
        .await;
    }
}
