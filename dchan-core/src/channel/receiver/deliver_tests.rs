use std::{future::poll_fn, panic::AssertUnwindSafe, pin::pin, task::Poll, time::Duration};

use futures::{FutureExt, StreamExt, future::join_all, poll};
use tokio::time::{sleep, timeout};

use crate::{
    MemoryNetwork, Node, Receiver, RecvError, Sender, StaticMembership,
    lane::{CopyMark, Meta},
    node::tests::{jobs::soon, node},
    router::Outgoing,
    wire::Flags,
};

async fn nodes<const N: usize>(names: [&str; N]) -> [Node; N] {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let start = |name| node(&network, &list, name);
    join_all(names.map(start)).await.try_into().ok().unwrap()
}

/// A channel on which five messages were sent.
async fn with_five(from: &Node, to: &Node) -> (Sender<u64>, Receiver<u64>) {
    let receiver = to.receiver("n").await.unwrap();
    let sender = from.sender("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    for number in 0..5 {
        sender.send(number).await.unwrap();
    }
    (sender, receiver)
}

/// Checks that the ledger counts all five messages as taken, and that the nodes stop.
async fn all_five_are_taken(from: &Node, sender: Sender<u64>, receivers: [Receiver<u64>; 2]) {
    sender.flush().await.unwrap();
    let ledger = sender.ledger();
    assert_eq!((ledger.accepted, ledger.taken, ledger.in_flight), (5, 5, 0));
    for receiver in receivers {
        receiver.hand_back().await;
    }
    drop(sender);
    while from.ledger("n").accepted > 0 {
        sleep(Duration::from_millis(1)).await;
    }
}

/// As if the node stopped on another thread during a `recv_many`.
#[tokio::test(start_paused = true)]
async fn what_is_handed_back_between_two_messages_of_a_call_goes_elsewhere() {
    let [a, b] = nodes(["a:1", "b:1"]).await;
    // A sender in this process, and one in another.
    for from in [&a, &b] {
        let (sender, mut first) = with_five(from, &a).await;
        assert_eq!(first.recv().await.unwrap(), Some(0));
        let mut second = b.receiver::<u64>("n").await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        first.raw.inbox.hand_back_all();
        let mut next = None::<u64>;
        first.raw.next_arrived(&mut next);
        assert_eq!(next, None);
        for number in 1..5 {
            assert_eq!(second.recv().await.unwrap(), Some(number));
        }
        all_five_are_taken(from, sender, [first, second]).await;
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// As if the node stopped on another thread while the receiver returns a message. A message that counts as taken must
/// be returned, even if everything was returned to the senders once more by then.
#[tokio::test(start_paused = true)]
async fn what_counted_as_taken_when_all_was_handed_back_is_returned() {
    let [a, b] = nodes(["a:1", "b:1"]).await;
    for from in [&a, &b] {
        let (sender, mut receiver) = with_five(from, &a).await;
        let inbox = receiver.raw.inbox.clone();
        while inbox.queued().messages < 5 {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(receiver.recv().await.unwrap(), Some(0));
        let mut other = b.receiver::<u64>("n").await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        // The receiver has announced the next message, and has not checked yet whether it may return it.
        let next = receiver.raw.returned + 1;
        assert!(inbox.begin_delivery(next));
        let may_deliver = |count| inbox.with(|core| core.may_deliver(count));
        assert!(may_deliver(next), "whoever hands everything back will count it");
        for _ in 0..2 {
            inbox.hand_back_all();
            assert!(may_deliver(next), "it was counted");
            assert!(!may_deliver(next + 1), "it goes elsewhere");
        }
        assert_eq!(receiver.recv().await.unwrap(), Some(1));
        assert!(matches!(receiver.recv().await, Err(RecvError::NodeStopped)));
        for number in 2..5 {
            let came = timeout(Duration::from_secs(60), other.recv()).await.expect("it comes here");
            assert_eq!(came.unwrap(), Some(number));
        }
        all_five_are_taken(from, sender, [receiver, other]).await;
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

/// A sender in this process may send more before the receiver polls again. The receiver does not wait for senders that
/// send single messages.
#[tokio::test(start_paused = true)]
async fn who_has_caught_up_with_a_sender_in_this_process_lets_it_get_ahead() {
    let [a] = nodes(["a:1"]).await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    let send = async |count| {
        for number in 0..count {
            sender.send(number).await.unwrap();
        }
    };
    for _ in 0..3 {
        send(1).await;
        assert!(matches!(poll!(pin!(receiver.recv())), Poll::Ready(Ok(Some(0)))), "a lone one");
    }
    send(3).await;
    assert_eq!(receiver.recv().await.unwrap(), Some(0));
    // The next batch arrives before the receiver has finished the first one, and is small.
    send(2).await;
    for number in 1..3 {
        assert_eq!(receiver.recv().await.unwrap(), Some(number));
    }
    let mut first = Box::pin(receiver.recv());
    assert!(poll!(&mut first).is_pending(), "the sender has its turn");
    assert!(matches!(poll!(&mut first), Poll::Ready(Ok(Some(0)))), "once");
    drop(first);
    assert!(matches!(poll!(pin!(receiver.recv())), Poll::Ready(Ok(Some(1)))), "of the same batch");
    let ledger = sender.ledger();
    assert_eq!((ledger.accepted, ledger.taken), (8, 8), "{ledger}");
    drop((receiver, sender));
    a.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_empty_queue_of_values_is_filled_again_unless_it_is_large() {
    let [a] = nodes(["a:1"]).await;
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let other = a.sender::<String>("n").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    let inbox = receiver.raw.inbox.clone();
    let has_spare = || inbox.with(|core| core.has_spare());
    for round in 0..3 {
        assert_eq!(has_spare(), round > 0);
        // A receiver of another type cannot use the queue, and leaves none.
        if round == 2 {
            other.send("text".into()).await.unwrap();
        } else {
            sender.send(1).await.unwrap();
        }
        assert!(!has_spare(), "it is in use");
        sender.send(2).await.unwrap();
        let first = receiver.recv().await;
        assert_eq!(first.is_err(), round == 2, "{first:?}");
        assert_eq!(receiver.recv().await.unwrap(), Some(2));
    }
    assert!(has_spare());
    for number in 0..1000 {
        sender.send(number).await.unwrap();
    }
    for number in 0..1000 {
        assert_eq!(receiver.recv().await.unwrap(), Some(number));
    }
    assert!(!has_spare(), "nobody knows whether so much is needed again");
    assert_eq!(sender.flush().await.unwrap_err().dropped, 1);
    let ledger = sender.ledger();
    assert_eq!((ledger.accepted, ledger.taken, ledger.dropped.decode), (1006, 1005, 1), "{ledger}");
    drop((receiver, sender, other));
    a.shutdown().await.unwrap();
}

/// Decoding a 2 panics.
#[derive(serde::Serialize)]
struct Fragile(u64);

impl<'de> serde::Deserialize<'de> for Fragile {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let number = u64::deserialize(from)?;
        assert_ne!(number, 2, "it panics");
        Ok(Self(number))
    }
}

/// As if several tasks shared the receiver, and one of them panicked.
#[tokio::test(start_paused = true)]
async fn a_message_whose_decoding_panics_is_told_as_undecodable_and_no_other_comes_twice() {
    let [a, b] = nodes(["a:1", "b:1"]).await;
    // The message that panics is the last of its batch, or is not.
    for (settle_on_next, last) in [(false, 4), (true, 4), (false, 2), (true, 2)] {
        let first = b.receiver::<Fragile>("n");
        let mut first = if settle_on_next { first.settle_on_next() } else { first }.await.unwrap();
        let sender = a.sender::<Fragile>("n").await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        for number in 0..=last {
            sender.send(Fragile(number)).await.unwrap();
        }
        while first.raw.inbox.queued().messages <= last {
            sleep(Duration::from_millis(1)).await;
        }
        let (mut got, mut panics) = (Vec::new(), 0);
        while got.len() + panics <= last as usize {
            let received = AssertUnwindSafe(first.recv_many(&mut got, 10)).catch_unwind().await;
            panics += usize::from(received.is_err());
        }
        assert!(got.iter().map(|message| message.0).eq((0..=last).filter(|number| *number != 2)));
        assert!(first.try_recv().is_err(), "all were taken");
        let flushed = timeout(Duration::from_secs(60), sender.flush()).await;
        assert_eq!(flushed.expect("all is settled").unwrap_err().dropped, 1);
        let mut second = b.receiver::<Fragile>("n").await.unwrap();
        first.hand_back().await;
        assert!(timeout(Duration::from_secs(1), second.recv()).await.is_err(), "nothing is left");
        let ledger = sender.ledger();
        assert_eq!((ledger.taken, ledger.dropped.decode, ledger.in_flight), (last, 1, 0));
        second.hand_back().await;
        drop(sender);
        while a.ledger("n").accepted > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    }
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn who_tries_meanwhile_keeps_nobody_who_waits_asleep() {
    let [a, b] = nodes(["a:1", "b:1"]).await;
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    let waiting = tokio::spawn(poll_fn(move |cx| match receiver.poll_next_unpin(cx) {
        Poll::Pending => receiver.try_recv().map_or(Poll::Pending, Poll::Ready),
        Poll::Ready(next) => Poll::Ready(next.unwrap().unwrap()),
    }));
    sleep(Duration::from_secs(1)).await;
    sender.send(7).await.unwrap();
    assert_eq!(timeout(Duration::from_secs(5), waiting).await.expect("it is woken").unwrap(), 7);
    sender.close().await.unwrap();
    a.shutdown().await.unwrap();
    b.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_message_is_handed_back_although_a_stale_broadcast_has_followed_it() {
    let [a, b] = nodes(["a:1", "b:1"]).await;
    let mut first = b.receiver::<u64>("n").settle_on_next().await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    sender.send(0).await.unwrap();
    assert_eq!(first.recv().await.unwrap(), Some(0));

    // The first of these may be sent at once. The others share a frame.
    let outdated =
        CopyMark { stream: 1, number: 1, retained_before: 0, time: Some(0), is_late: true };
    let marked = Meta { copy: Some(outdated), ..Meta::default() };
    for mut message in [
        Outgoing::new(1u64, Flags::default(), None),
        Outgoing::new(2, Flags::default(), None),
        Outgoing::new(3, Flags::COPY, Some(marked)),
    ] {
        assert!(sender.router().assign(&mut message).is_ok());
    }

    assert_eq!(first.recv().await.unwrap(), Some(1));
    let mut untaken = Vec::new();
    first.recv_many(&mut untaken, 10).await.unwrap();
    assert_eq!(untaken, [2]);
    assert_eq!(first.raw.unacked.len(), 2, "the call has met the broadcast");

    let mut second = b.receiver::<u64>("n").await.unwrap();
    assert!(first.hand_back_with(untaken).await.is_empty());
    assert_eq!(soon("the message", second.recv()).await.unwrap(), Some(2));
}
