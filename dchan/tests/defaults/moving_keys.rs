//! The keys of a receiver that is killed move as soon as all else does.

use std::time::Duration;

use dchan::testing::Cluster;
use dchan_test_support::soon;
use tokio::time::{Instant, sleep};

const KEYS: u32 = 20;
const VICTIM: usize = 2;

#[tokio::test(start_paused = true)]
async fn a_keyed_sender_goes_on_soon_after_one_of_its_receivers_is_killed() {
    // The victim dies with messages that it has not taken, or long before the first message.
    for (is_busy, pause) in [(true, 0), (false, 0), (false, 3)] {
        let cluster = Cluster::start(3).founders(1).await;
        let mut survivor = cluster.node(1).receiver::<u32>("n").await.unwrap();
        let _victim = cluster.node(VICTIM).receiver::<u32>("n").await.unwrap();
        let sender = cluster.node(0).sender::<u32>("n").keyed(|n| n % KEYS).await.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        if is_busy {
            for number in 0..KEYS {
                sender.send(number).await.unwrap();
            }
        }
        sleep(Duration::from_secs(1)).await;

        cluster.kill(VICTIM).await;
        let killed = Instant::now();
        sleep(Duration::from_secs(pause)).await;
        for number in KEYS..10 * KEYS {
            sender.send(number).await.unwrap();
        }

        // Each key goes on at the survivor, in order.
        let mut last = [None; KEYS as usize];
        while last.iter().any(|number| *number < Some(9 * KEYS)) {
            let number = soon("a message", survivor.recv()).await.unwrap().unwrap();
            assert!(last[(number % KEYS) as usize].replace(number) < Some(number));
        }
        assert!(killed.elapsed() < Duration::from_secs(4), "{:?}", killed.elapsed());

        // What was sent to the victim before its end was known is lost, and reported.
        assert_eq!(sender.flush().await.is_err(), pause == 0);
    }
}
