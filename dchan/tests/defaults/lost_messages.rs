//! A shutdown reports each lost message that nothing else has reported.

use std::time::Duration;

use dchan::{DeadLetter, ReceiptError, Receiver, Sender, ShutdownError, testing::Cluster};
use tokio::time::sleep;

/// By then, a node has given up the messages that a killed receiver had.
const GIVEN_UP: Duration = Duration::from_secs(40);

/// Opens a sender on the first node, and a receiver that takes nothing on the second.
async fn open(cluster: &Cluster) -> (Sender<u32>, Receiver<u32>) {
    let receiver = cluster.node(1).receiver("orders").await.unwrap();
    let sender = cluster.node(0).sender("orders").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    (sender, receiver)
}

/// Kills the second node once it has what was sent, and waits until the first has given that up.
async fn kill_receiver(cluster: &Cluster) {
    sleep(Duration::from_secs(1)).await;
    cluster.kill(1).await;
    sleep(GIVEN_UP).await;
}

/// Shuts the first node down, and returns how many messages it reports as unknown and as dropped.
async fn reported(cluster: &Cluster) -> (u64, u64) {
    match cluster.node(0).shutdown().await {
        Ok(()) => (0, 0),
        Err(ShutdownError::Astray { unknown, dropped }) => (unknown, dropped),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_were_lost_long_before_are_reported_once() {
    for keeps_sender in [true, false] {
        let cluster = Cluster::start(2).await;
        let (sender, _receiver) = open(&cluster).await;
        for number in 0..100 {
            sender.send(number).await.unwrap();
        }
        let _kept = keeps_sender.then_some(sender);

        kill_receiver(&cluster).await;
        assert_eq!(reported(&cluster).await, (100, 0));
        assert!(!matches!(cluster.node(0).shutdown().await, Err(ShutdownError::Astray { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_reports_them_instead_unless_its_sender_was_opened_later() {
    for is_opened_later in [false, true] {
        let cluster = Cluster::start(2).await;
        let (sender, _receiver) = open(&cluster).await;
        sender.send(1).await.unwrap();
        kill_receiver(&cluster).await;

        if is_opened_later {
            let later = cluster.node(0).sender::<u32>("orders").await.unwrap();
            later.flush().await.unwrap();
            assert_eq!(reported(&cluster).await, (1, 0));
        } else {
            assert_eq!(sender.flush().await.unwrap_err().unknown, 1);
            assert_eq!(reported(&cluster).await, (0, 0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_receipt_reports_its_message_only_if_it_is_read() {
    let cluster = Cluster::start(2).await;
    let (sender, _receiver) = open(&cluster).await;
    let mut read = sender.send_tracked(1).await.unwrap();
    let _unread = sender.send_tracked(2).await.unwrap();
    drop(sender.send_tracked(3).await.unwrap());
    drop(sender);
    kill_receiver(&cluster).await;

    assert_eq!(read.taken().await, Err(ReceiptError::Unknown));
    assert_eq!(read.outcome(), Some(Err(ReceiptError::Unknown)));
    assert_eq!(reported(&cluster).await, (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_refused_job_is_reported_unless_it_has_a_dead_letter() {
    let cluster = Cluster::start(2).await;
    let mut letters = cluster.node(1).receiver::<DeadLetter<u32>>("failed").await.unwrap();
    let plain = cluster.node(0).sender::<u32>("plain").await.unwrap();
    let lettered = cluster.node(0).sender::<u32>("lettered").at_least_once();
    let lettered = lettered.dead_letters("failed").await.unwrap();

    for (sender, jobs) in [(&plain, 2), (&lettered, 3)] {
        let mut worker = cluster.node(1).worker::<u32>(sender.name().as_str()).await.unwrap();
        for number in 0..jobs {
            sender.send(number).await.unwrap();
            worker.recv().await.unwrap().unwrap().refuse("it is invalid");
        }
    }
    for _ in 0..3 {
        letters.recv().await.unwrap().unwrap();
    }

    sleep(Duration::from_secs(1)).await;
    assert_eq!(reported(&cluster).await, (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_private_channel_loses_what_a_killed_reader_had_but_not_what_a_reader_declines() {
    for is_killed in [true, false] {
        let cluster = Cluster::start(2).await;
        let mut requests = cluster.node(0).receiver::<Sender<u32>>("streams").await.unwrap();
        let (stream, reader) = cluster.node(1).channel::<u32>();
        let asking = cluster.node(1).sender("streams").await.unwrap();
        asking.send(stream).await.unwrap();

        let stream = requests.recv().await.unwrap().unwrap();
        stream.send(1).await.unwrap();
        if is_killed {
            kill_receiver(&cluster).await;
        } else {
            drop(reader);
        }

        stream.closed().await;
        assert_eq!(reported(&cluster).await, (u64::from(is_killed), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn broadcasts_subjects_and_calls_of_a_killed_process_are_no_loss() {
    let cluster = Cluster::start(2).await;
    let (sender, _receiver) = open(&cluster).await;
    let subscribed = cluster.node(1).subjects::<u32>("news").await.unwrap();
    let _subscription = subscribed.subscribe(">").unwrap();
    let publisher = cluster.node(0).subjects::<u32>("news").await.unwrap();
    let _server = cluster.node(1).serve("hangs", |()| std::future::pending::<()>()).await.unwrap();
    let client = cluster.node(0).client::<(), ()>("hangs").await.unwrap();

    sender.broadcast(1).await.unwrap();
    let call = tokio::spawn(client.call(()));
    sleep(Duration::from_secs(1)).await;
    cluster.isolate(1);
    publisher.publish("today", 1).await.unwrap();
    kill_receiver(&cluster).await;

    call.await.unwrap().unwrap_err();
    assert_eq!(sender.ledger().unknown, 1);
    assert_eq!(reported(&cluster).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_that_a_receiver_cannot_decode_is_no_loss() {
    let cluster = Cluster::start(2).await;
    let mut receivers = Vec::new();
    for at in 0..2 {
        receivers.push(cluster.node(at).receiver::<u32>("orders").await.unwrap());
    }
    let sender = cluster.node(0).sender::<String>("orders").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();

    sender.broadcast("seven".into()).await.unwrap();
    for receiver in &mut receivers {
        receiver.recv().await.unwrap_err();
    }

    sleep(Duration::from_secs(1)).await;
    assert_eq!(sender.ledger().dropped.decode, 2);
    assert_eq!(reported(&cluster).await, (0, 0));
}
