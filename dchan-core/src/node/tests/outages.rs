//! The delivery guarantees of a channel whose receiver is cut off or killed, with the default times.

use tokio::time::{sleep, timeout};

use super::{
    cluster::{kill, remove},
    jobs::soon,
    *,
};
use crate::{Change, Headers};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn an_outage_below_30_s_loses_nothing_and_a_longer_one_repeats_nothing() {
    // The time counts from the end of the connection, which the nodes notice at once or only by its silence.
    for (seconds, is_cut, is_lost) in [(29, false, false), (29, true, false), (35, false, true)] {
        let (network, a, b) = two().await;
        let mut receiver = b.receiver::<u64>("n").await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        sender.send(0).await.unwrap();
        assert_eq!(receiver.recv().await.unwrap(), Some(0));

        // The first message is taken but not acknowledged, and the second does not arrive.
        network.partition(a.addr(), b.addr());
        sender.send(1).await.unwrap();
        if is_cut {
            network.cut_all();
        }
        sleep(seconds * SECOND).await;
        network.heal_all();
        soon("room", sender.send(2)).await.unwrap();

        let expected: &[u64] = if is_lost { &[2] } else { &[1, 2] };
        for number in expected {
            let received = soon("a message", receiver.recv()).await.unwrap();
            assert_eq!(received, Some(*number), "{seconds} s, cut: {is_cut}");
        }
        assert_eq!(soon("flush", sender.flush()).await.is_err(), is_lost);
        assert_eq!(sender.ledger().unknown, if is_lost { 2 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn what_an_aborted_node_has_not_taken_is_redelivered_in_order_with_its_headers() {
    let Cluster { a, b, c, .. } = &Cluster::start().await;
    let mut first = b.receiver::<u64>("n").settle_on_next().await.unwrap();
    let sender = a.sender::<u64>("n").at_least_once().await.unwrap();
    let headers = Headers::from_iter([("shop", "eu")]);
    for number in 0..4 {
        sender.send_with(headers.clone(), number).await.unwrap();
    }

    // Asking for the second message takes only the first.
    first.recv().await.unwrap();
    first.recv().await.unwrap();
    dchan_test_support::until("one is taken", || sender.ledger().taken == 1).await;
    b.abort();

    let mut second = c.receiver::<u64>("n").await.unwrap();
    for number in 1..4 {
        let delivery = soon("a message", second.recv_delivery()).await.unwrap().unwrap();
        assert_eq!((delivery.value, delivery.redelivered), (number, true));
        assert_eq!(delivery.headers(), &headers);
    }
    soon("flush", sender.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_silent_subscriber_holds_up_broadcasts_from_a_full_buffer_until_it_leaves_the_view() {
    let Cluster { network, list, a, b, c } = &Cluster::start().await;
    let _healthy = b.receiver::<u64>("n").await.unwrap();
    let _silent = c.receiver::<u64>("n").capacity(20).await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    network.partition(a.addr(), c.addr());
    kill(c).await;

    let broadcasting = async {
        for number in 0..100 {
            assert_eq!(sender.broadcast(number).await.unwrap(), 2);
        }
    };
    timeout(10 * SECOND, broadcasting).await.unwrap_err();
    let sent = sender.ledger().accepted / 2;
    assert!((10..=21).contains(&sent), "{sent}");

    remove(list, c);
    assert_eq!(timeout(SECOND, sender.broadcast(0)).await.unwrap().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_partition_below_30_s_loses_nothing_although_a_node_has_left_the_view() {
    for is_sender_removed in [false, true] {
        let Cluster { network, list, a, b, .. } = &Cluster::start().await;
        let mut receiver = b.receiver::<u64>("n").await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        sender.send(0).await.unwrap();
        assert_eq!(receiver.recv().await.unwrap(), Some(0));

        network.partition(a.addr(), b.addr());
        sender.send(1).await.unwrap();
        sleep(10 * SECOND).await;
        let removed = if is_sender_removed { a } else { b };
        let mut entry = remove(list, removed);

        sleep(19 * SECOND).await;
        network.heal_all();
        entry.incarnation.0 += 1;
        list.change(&[Change::Node { id: removed.id(), entry }]);

        soon("room", sender.send(2)).await.unwrap();
        for number in [1, 2] {
            let received = soon("a message", receiver.recv()).await.unwrap();
            assert_eq!(received, Some(number), "sender removed: {is_sender_removed}");
        }
        soon("flush", sender.flush()).await.unwrap();
    }
}
