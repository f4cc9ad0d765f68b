//! The order of one sender's messages on a channel that has both receivers and workers.

use std::time::Duration;

use dchan::testing::Cluster;
use tokio::{task::JoinSet, time::sleep};

/// A worker passes its slot on to another node as soon as no sender of its own node waits for it.
#[tokio::test(start_paused = true)]
async fn a_broadcast_does_not_overtake_a_send_with_a_timeout() {
    const RIVAL: u32 = 0;
    let cluster = Cluster::start(2).await;
    let mut receiver = cluster.node(0).receiver::<u32>("mixed").capacity(2).await.unwrap();
    let mut worker = cluster.node(0).worker::<u32>("mixed").await.unwrap();
    let sender = cluster.node(0).sender::<u32>("mixed").await.unwrap();
    let rival = cluster.node(1).sender::<u32>("mixed").await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { while rival.send(RIVAL).await.is_ok() {} });
    tasks.spawn(async move {
        while let Some(job) = worker.recv().await.unwrap() {
            sleep(Duration::from_millis(3)).await;
            job.done();
        }
    });
    let mut numbers = Vec::new();
    for number in 1..200 {
        sender.send_timeout(2 * number, Duration::from_secs(60)).await.unwrap();
        // The receiver is full by now, but a broadcast may exceed its credit by one message.
        if number % 5 == 0 {
            let receive = async {
                for _ in 0..10 {
                    numbers.extend(receiver.recv().await.unwrap());
                }
            };
            tokio::join!(sender.broadcast(2 * number + 1), receive).0.unwrap();
        }
    }
    numbers.retain(|number| *number != RIVAL);
    assert!(numbers.is_sorted(), "{numbers:?}");
    assert!(numbers.iter().any(|number| number % 2 == 1), "no broadcast has arrived");
}
