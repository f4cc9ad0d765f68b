//! Receivers that are killed or take nothing, and the broadcasts for the others.

use tokio::time::{Instant, sleep, timeout};

use super::{
    jobs::{kill, soon},
    *,
};

/// Takes all messages in the background.
fn keep_taking(mut receiver: Receiver<u64>) {
    tokio::spawn(async move { while let Ok(Some(_)) = receiver.recv().await {} });
}

#[tokio::test(start_paused = true)]
async fn a_killed_receiver_holds_up_broadcasts_for_less_than_two_seconds() {
    // The connections of the killed node end, or, as over QUIC, they stay. Either node may have dialled.
    for (tells, has_dialled) in [(true, false), (false, false), (true, true), (false, true)] {
        let cluster = Cluster::start().await;
        if has_dialled {
            keep_taking(cluster.a.receiver("other").await.unwrap());
            let other = cluster.c.sender::<u64>("other").await.unwrap();
            soon("room", other.send(0)).await.unwrap();
        }
        let (sender, receivers) = cluster.open(4).await;
        receivers.into_iter().for_each(keep_taking);
        assert_eq!(soon("a broadcast", sender.broadcast(0)).await.unwrap(), 3);
        sleep(Duration::from_secs(1)).await;
        if !tells {
            cluster.network.half_open(cluster.c.addr(), cluster.a.addr());
        }
        kill(&cluster.c).await;
        let (killed, mut copies) = (Instant::now(), 0);
        while killed.elapsed() < Duration::from_secs(40) {
            let sent = timeout(Duration::from_secs(2), sender.broadcast(1)).await;
            copies = sent.unwrap_or_else(|_| panic!("{tells} {has_dialled}: it waits")).unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(copies, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_was_never_dialled_is_left_out_if_it_is_killed_before_a_heartbeat() {
    let (_network, a, b) = two().await;
    keep_taking(a.receiver("other").await.unwrap());
    let other = b.sender::<u64>("other").await.unwrap();
    soon("room", other.send(0)).await.unwrap();
    let _receiver = b.receiver::<u64>("n").capacity(1).await.unwrap();
    let sender = a.sender::<u64>("n").await.unwrap();
    assert_eq!(soon("a broadcast", sender.broadcast(0)).await.unwrap(), 1);
    sleep(Duration::from_millis(10)).await;
    kill(&b).await;
    for n in 1..5 {
        timeout(Duration::from_secs(2), sender.broadcast(n))
            .await
            .expect("a failover")
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_names_the_receiver_that_holds_up_its_broadcasts() {
    for at in [0, 2] {
        let cluster = Cluster::start().await;
        let (sender, mut receivers) = cluster.open(4).await;
        let stuck = receivers.remove(at);
        receivers.into_iter().for_each(keep_taking);
        assert_eq!(cluster.a.stalled_broadcasts(), []);
        // The time counts across broadcasts that their caller gives up.
        let mut given_up = 0;
        while given_up < 10 {
            given_up +=
                u32::from(timeout(Duration::from_secs(1), sender.broadcast(0)).await.is_err());
        }
        let stalled = cluster.a.stalled_broadcasts();
        let [(channel, receiver, node, waited)] = &stalled[..] else {
            panic!("{stalled:?}")
        };
        assert_eq!(
            (channel, *receiver, *node),
            (sender.name(), stuck.id(), cluster.nodes()[at].id())
        );
        assert_eq!(waited.as_secs(), 10);
        keep_taking(stuck);
        soon("flush", sender.flush()).await.unwrap();
        assert_eq!(cluster.a.stalled_broadcasts(), []);
    }
}
