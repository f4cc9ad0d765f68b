//! The methods that return at once.

use dchan_test_support::until;
use tokio::time::timeout;

use super::{jobs::soon, *};
use crate::{SendError, TrySendError};

#[tokio::test(start_paused = true)]
async fn a_permit_is_there_at_once_or_the_error_says_why_not() {
    let (_network, a, b) = two().await;
    for (name, from) in [("remote", &b), ("local", &a)] {
        let sender = from.sender::<u64>(name).await.unwrap();
        assert_eq!(sender.try_reserve().unwrap_err(), TrySendError::NoReceiver(()));

        let mut receiver = a.receiver::<u64>(name).capacity(1).await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        let permit = sender.try_reserve().unwrap();
        assert_eq!(sender.try_send(0), Err(TrySendError::Full(0)));
        assert!(matches!(sender.clone().try_reserve_owned(), Err(TrySendError::Full(_))));

        drop(permit);
        let sender = sender.try_reserve_owned().unwrap().send(1).unwrap();
        assert_eq!(soon("the message", receiver.recv()).await, Ok(Some(1)));
        until("there is room again", || sender.try_reserve().is_ok()).await;

        from.clone().shutdown().await.unwrap();
        assert_eq!(sender.try_reserve().unwrap_err(), TrySendError::Never(SendError::Closed(())));
    }
}

/// The manual lists this among the differences from tokio.
#[tokio::test(start_paused = true)]
async fn a_permit_does_not_keep_a_closed_receiver_open() {
    let (_network, a, b) = two().await;
    for (name, from) in [("remote", &b), ("local", &a)] {
        let mut closing = a.receiver::<u64>(name).await.unwrap();
        let sender = from.sender::<u64>(name).await.unwrap();
        let refused = soon("a permit", sender.reserve()).await.unwrap();
        let rerouted = soon("a permit", sender.reserve()).await.unwrap();

        closing.close();
        assert_eq!(soon("the end", closing.recv()).await, Ok(None));
        until("there is no receiver", || {
            sender.try_reserve().is_err_and(|error| error == TrySendError::NoReceiver(()))
        })
        .await;
        assert_eq!(refused.send(1), Err(TrySendError::NoReceiver(1)));

        let mut next = a.receiver::<u64>(name).await.unwrap();
        until("there is room", || sender.try_reserve().is_ok()).await;
        rerouted.send(2).unwrap();
        assert_eq!(soon("the message", next.recv()).await, Ok(Some(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn permits_of_a_keyed_sender_keep_the_order_and_run_out() {
    let (_network, a, b) = two().await;
    let mut receiver = a.receiver::<u64>("n").capacity(2).await.unwrap();
    let sender = b.sender::<u64>("n").keyed(|_| 0).await.unwrap();

    let mut sent = 0;
    while let Ok(permit) = sender.try_reserve() {
        permit.send(sent).unwrap();
        sent += 1;
        assert!(sent < 10);
    }
    assert!(sent >= 2);
    for number in 0..sent {
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(number)));
    }
}

/// Room that another node holds must come to a sender that never waits for it.
#[tokio::test(start_paused = true)]
async fn senders_that_only_try_get_their_turn() {
    let cluster = Cluster::start().await;
    let mut worker = cluster.a.worker::<u64>("jobs").at_once(1).await.unwrap();
    let mut receiver = cluster.a.receiver::<u64>("n").capacity(1).await.unwrap();
    let mut senders = Vec::new();
    for node in cluster.nodes() {
        senders.push([node.sender::<u64>("n").await.unwrap(), node.sender("jobs").await.unwrap()]);
    }

    for (turn, [messages, jobs]) in senders.iter().cycle().take(9).enumerate() {
        println!("turn {turn}");
        until("there is room", || messages.try_send(1).is_ok()).await;
        assert_eq!(soon("the message", receiver.recv()).await, Ok(Some(1)));

        until("there is a slot", || jobs.try_send(1).is_ok()).await;
        soon("the job", worker.recv()).await.unwrap().unwrap().done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_from_try_recv_restarts_the_timeout() {
    let (_network, a, _b) = two().await;
    let (sender, mut receiver) = a.channel::<u64>();
    receiver.item_within(Duration::from_secs(3));

    for number in 0..2 {
        timeout(Duration::from_secs(2), receiver.recv()).await.unwrap_err();
        sender.send(number).await.unwrap();
        assert_eq!(receiver.try_recv(), Ok(number));
    }
}
