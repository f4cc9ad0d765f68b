//! A tap gets copies of what is sent to a channel, and changes nothing for its receivers.

use tokio::time::timeout;

use super::{
    jobs::{next, soon},
    *,
};
use crate::TryRecvError;

/// Waits until the sender's node sends copies to so many taps.
pub(super) async fn tapped<T>(sender: &Sender<T>, taps: usize) {
    let router = soon("a tap", sender.router().wait_for_tap()).await;
    soon("taps", router.wait_for_receivers(taps)).await;
}

#[tokio::test(start_paused = true)]
async fn a_tap_sees_what_all_nodes_send_and_takes_nothing() {
    let (_network, a, b) = two().await;
    let senders = [a.sender::<u64>("n").await.unwrap(), b.sender::<u64>("n").await.unwrap()];
    let mut worker = b.worker::<u64>("n").at_once(100).await.unwrap();
    let mut receiver = a.receiver::<u64>("n").await.unwrap();
    let mut taps = [a.tap::<u64>("n").await.unwrap(), b.tap::<u64>("n").await.unwrap()];
    tapped(&senders[0], 2).await;
    tapped(&senders[1], 2).await;
    for (n, sender) in (0..40).zip(senders.iter().cycle()) {
        soon("send", sender.send(n)).await.unwrap();
    }
    assert_eq!(soon("a broadcast", senders[0].broadcast(40)).await.unwrap(), 1);
    for tap in &mut taps {
        let mut seen = Vec::new();
        for _ in 0..=40 {
            seen.push(soon("a copy", tap.recv()).await.unwrap().unwrap());
        }
        let of = |node: u64| seen.iter().copied().filter(move |n| n % 2 == node);
        assert!(of(0).is_sorted() && of(1).is_sorted(), "{seen:?}");
        seen.sort_unstable();
        assert_eq!(seen, (0..=40).collect::<Vec<_>>());
        assert_eq!(tap.try_recv(), Err(TryRecvError::Empty));
    }
    let mut taken = Vec::new();
    while let Ok(Ok(Some(n))) = timeout(Duration::from_secs(1), receiver.recv()).await {
        taken.push(n);
    }
    while taken.len() <= 40 {
        let job = next(&mut worker).await;
        taken.push(*job);
        job.done();
    }
    taken.sort_unstable();
    assert_eq!(taken, (0..=40).collect::<Vec<_>>());
    // Without taps, no copies are sent.
    drop(taps);
    for sender in &senders {
        while sender.router().is_tapped() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    drop((senders, worker, receiver));
    soon("shutdown", a.shutdown()).await.unwrap();
    soon("shutdown", b.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_full_tap_holds_up_nobody() {
    for is_local in [true, false] {
        let (_network, a, b) = two().await;
        let mut receiver = a.receiver::<u64>("n").await.unwrap();
        let at = if is_local { &a } else { &b };
        let mut tap = at.tap::<u64>("n").capacity(3).await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        tapped(&sender, 1).await;
        for n in 0..3000 {
            let permit = soon("room", sender.reserve()).await.unwrap();
            permit.header("padding", "x".repeat(3000)).send(n).unwrap();
            assert_eq!(soon("a message", receiver.recv()).await.unwrap(), Some(n));
        }
        soon("flush", sender.flush()).await.unwrap();
        let mut seen = 0;
        while let Ok(copy) = timeout(Duration::from_secs(1), tap.recv()).await {
            assert_eq!(copy.unwrap(), Some(seen));
            seen += 1;
        }
        // Some waited in the sender's process, if that is another one.
        assert!(if is_local { seen == 3 } else { (3..1500).contains(&seen) }, "{seen}");
        soon("send", sender.send(3000)).await.unwrap();
        let next = soon("a copy", tap.recv_delivery()).await.unwrap().unwrap();
        assert_eq!((next.value, next.missed), (3000, 3000 - seen));
    }
}

/// Otherwise the receiver of a private channel would wait for the tap to drop its sender.
#[tokio::test(start_paused = true)]
async fn private_senders_in_tapped_messages_are_closed() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<Sender<u64>>("n").await.unwrap();
    let mut tap = b.tap::<Sender<u64>>("n").await.unwrap();
    let sender = a.sender::<Sender<u64>>("n").await.unwrap();
    tapped(&sender, 1).await;
    let (answers, mut answered) = a.channel::<u64>();
    answered.close_when_done();
    soon("send", sender.send(answers)).await.unwrap();
    let seen = soon("a copy", tap.recv()).await.unwrap().unwrap();
    assert!(seen.is_closed());
    assert!(seen.send(1).await.is_err());
    let taken = soon("the message", receiver.recv()).await.unwrap().unwrap();
    soon("an answer", taken.send(2)).await.unwrap();
    assert_eq!(soon("the answer", answered.recv()).await.unwrap(), Some(2));
    drop(taken);
    assert_eq!(soon("the end", answered.recv()).await.unwrap(), None);
    drop(seen);
}

/// Copies go into the lane to a new tap before that has answered.
#[tokio::test(start_paused = true)]
async fn a_tap_on_a_busy_channel_reads_from_its_first_message_on() {
    let (network, a, b) = two().await;
    let delay = Duration::from_millis(50);
    network.set_faults(crate::Faults { delay: delay..delay, ..Default::default() });
    let _receiver = a.receiver::<(u64, String)>("n").await.unwrap();
    let sender = a.sender::<(u64, String)>("n").await.unwrap();
    let mut tap = b.tap::<(u64, String)>("n").await.unwrap();
    let copies = soon("a tap", sender.router().wait_for_tap()).await;
    for n in 0..100 {
        let headers = crate::Headers::from_iter([("shop", "eu")]);
        soon("send", sender.send_with(headers, (n, "tea".into()))).await.unwrap();
    }
    assert_eq!(copies.ledger().accepted, 100);
    for n in 0..100 {
        let copy = soon("a copy", tap.recv_delivery()).await.unwrap().unwrap();
        assert_eq!((copy.value.0, copy.headers().get("shop")), (n, Some("eu")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_tap_whose_name_other_nodes_could_not_decode_is_refused() {
    let (_network, a, _b) = two().await;
    a.tap::<u64>(&"n".repeat(250)).await.unwrap();

    let refused = a.tap::<u64>(&"n".repeat(251)).await;
    assert!(matches!(refused, Err(crate::OpenError::Name(_))));
}
