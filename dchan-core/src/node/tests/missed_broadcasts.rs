//! A receiver is told exactly how many broadcasts it has missed.

use fastrand::Rng;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{jobs::soon, *};

/// Takes broadcasts, which are numbered without gaps, and checks that each tells what is missing. Ends when none has come
/// for two minutes. Returns the last number, and how many were missed.
fn counting(mut receiver: Receiver<u64>, mut rng: Rng, slow: bool) -> JoinHandle<(u64, u64)> {
    tokio::spawn(async move {
        let (mut last, mut all_missed) = (None, 0);
        let is_plain = !receiver.id().says_may_miss();
        let mut is_after_gap = false;
        while let Ok(next) = timeout(Duration::from_secs(120), receiver.recv_delivery()).await {
            if next == Err(RecvError::Gap) {
                is_after_gap = true;
                continue;
            }
            let Some(crate::Delivery { value, missed, .. }) = next.unwrap() else {
                break;
            };
            assert_eq!(std::mem::take(&mut is_after_gap), is_plain && missed > 0, "before {value}");
            if let Some(last) = last {
                assert_eq!(value, last + missed + 1, "{missed} missed");
            }
            (last, all_missed) = (Some(value), all_missed + missed);
            if slow && rng.u8(0..10) == 0 {
                sleep(Duration::from_millis(rng.u64(0..50))).await;
            }
        }
        (last.unwrap_or_default(), all_missed)
    })
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_may_miss_some_holds_up_nobody_and_counts_them() {
    for seed in 0..5 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let cluster = Cluster::start().await;
        let (mut steady, mut lossy) = (Vec::new(), Vec::new());
        for node in cluster.nodes() {
            let receiver = node.receiver::<u64>("n").capacity(20).await.unwrap();
            steady.push(counting(receiver, rng.fork(), false));
            let receiver = node.receiver::<u64>("n").capacity(2).may_miss().await.unwrap();
            lossy.push(counting(receiver, rng.fork(), true));
        }
        let sender = cluster.a.sender::<u64>("n").await.unwrap();
        sender.wait_for_receivers(6).await.unwrap();
        for n in 1..=9000 {
            assert!(soon("a broadcast", sender.broadcast_with(padding(), n)).await.unwrap() >= 3);
            if rng.u8(0..50) == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        // All have room again, and learn what was missing.
        sleep(Duration::from_secs(60)).await;
        assert_eq!(soon("a broadcast", sender.broadcast(9001)).await.unwrap(), 6);
        for task in steady {
            assert_eq!(task.await.unwrap(), (9001, 0));
        }
        for task in lossy {
            let (last, missed) = task.await.unwrap();
            assert!(last == 9001 && missed > 100, "{last} {missed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_was_cut_off_is_told_what_it_has_missed() {
    let cluster = Cluster::start().await;
    let (sender, mut receivers) = cluster.open(100).await;
    let far = counting(receivers.pop().unwrap(), Rng::with_seed(1), false);
    let near: Vec<_> =
        receivers.into_iter().map(|it| counting(it, Rng::with_seed(1), false)).collect();
    for n in 1..=1000 {
        match n {
            300 => cluster.network.partition(cluster.a.addr(), cluster.c.addr()),
            700 => cluster.network.heal_all(),
            _ => {}
        }
        timeout(Duration::from_secs(90), sender.broadcast(n))
            .await
            .expect("it hangs")
            .unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let (last, missed) = far.await.unwrap();
    assert!(last == 1000 && missed > 100, "{last} {missed}");
    for task in near {
        assert_eq!(task.await.unwrap(), (1000, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_tap_counts_what_it_has_missed() {
    let (_network, a, b) = two().await;
    let _taken = counting(a.receiver("n").await.unwrap(), Rng::with_seed(1), false);
    let tap = b.tap::<u64>("n").capacity(10).await.unwrap();
    let tap = counting(tap, Rng::with_seed(2), true);
    let sender = a.sender::<u64>("n").await.unwrap();
    while sender.router().tap().is_none_or(|router| !router.has_lanes()) {
        sleep(Duration::from_millis(1)).await;
    }
    sender.router().tap().unwrap().wait_for_receivers(1).await;
    for n in 1..=9000 {
        soon("a broadcast", sender.broadcast_with(padding(), n)).await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    soon("a broadcast", sender.broadcast(9001)).await.unwrap();
    let (last, missed) = tap.await.unwrap();
    assert!(last == 9001 && missed > 100, "{last} {missed}");
}

/// Takes messages until none has come for five seconds. Returns their number.
async fn drain(receiver: &mut Receiver<u64>) -> u64 {
    let mut taken = 0;
    while let Ok(next) = timeout(Duration::from_secs(5), receiver.recv()).await {
        taken += u64::from(next.unwrap().is_some());
    }
    taken
}

#[tokio::test(start_paused = true)]
async fn the_last_missed_broadcasts_are_counted_without_a_further_message() {
    const BURST: u64 = 3000;
    for (is_local, is_tap) in [(false, false), (true, false), (false, true), (true, true)] {
        let (_network, a, b) = two().await;
        let at = if is_local { &a } else { &b };
        let opening = if is_tap {
            at.tap::<u64>("n")
        } else {
            at.receiver("n").may_miss()
        };
        let mut receiver = opening.capacity(4).await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        for _ in 0..2 {
            for n in 0..BURST {
                soon("a broadcast", sender.broadcast_with(padding(), n)).await.unwrap();
            }
            let (taken, missed) = (drain(&mut receiver).await, receiver.take_missed());
            assert!(taken + missed == BURST && missed > 0, "{taken} taken, {missed} missed");
        }
        soon("a broadcast", sender.broadcast(0)).await.unwrap();
        let next = soon("a message", receiver.recv_delivery()).await.unwrap().unwrap();
        assert_eq!(next.missed, 0, "none is counted twice");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_no_copy_that_may_be_missed_but_for_other_messages() {
    for is_local in [false, true] {
        let (_network, a, b) = two().await;
        let at = if is_local { &a } else { &b };
        let sender = a.sender::<u64>("n").keep_last().await.unwrap();
        soon("a broadcast", sender.broadcast(0)).await.unwrap();
        let mut receiver = at.receiver::<u64>("n").capacity(10).may_miss().await.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        soon("a broadcast", sender.broadcast(1)).await.unwrap();
        soon("flush", sender.flush()).await.unwrap();

        soon("room", sender.send(2)).await.unwrap();
        soon("a broadcast", sender.broadcast(3)).await.unwrap();
        let mut flush = std::pin::pin!(sender.flush());
        for expected in 0..=2 {
            assert!(
                timeout(Duration::from_secs(5), &mut flush).await.is_err(),
                "before {expected}"
            );
            assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(expected)));
        }
        soon("flush", flush).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_loses_nothing_to_a_receiver_of_its_own_that_has_stopped_reading() {
    let (_network, a, _b) = two().await;
    let mut receiver = a.receiver::<u64>("n").may_miss().await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    for n in 0..10 {
        soon("a broadcast", sender.broadcast(n)).await.unwrap();
    }
    assert_eq!(receiver.recv().await, Ok(Some(0)));

    let stopped = timeout(Duration::from_secs(2), a.shutdown()).await;
    stopped.expect("the shutdown waits").unwrap();
    assert_eq!(sender.ledger().dropped.left, 9);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_only_briefly_for_copies_that_may_be_missed() {
    for is_tap in [false, true] {
        let (_network, a, b) = two().await;
        let opening = if is_tap {
            b.tap::<u64>("n")
        } else {
            b.receiver("n").may_miss()
        };
        let mut receiver = opening.capacity(4).await.unwrap();
        let sender = a.sender::<u64>("n").await.unwrap();
        for n in 0..100 {
            soon("a broadcast", sender.broadcast(n)).await.unwrap();
        }
        let stopped = timeout(Duration::from_secs(2), a.shutdown()).await;
        stopped.expect("the shutdown waits").unwrap();
        assert_eq!(drain(&mut receiver).await, 4, "what has arrived is delivered");
    }
}
