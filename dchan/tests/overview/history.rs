//! The last hour of the replicated queues.

use std::time::Duration;

use dchan::{
    overview::{CopyState, Snapshot},
    testing::Cluster,
};
use tokio::time::sleep;

use super::{channel, until};

/// The jobs that were done and that have failed, if all three copies are in step.
fn outcomes(snapshot: &Snapshot) -> Option<[f64; 2]> {
    let in_step = snapshot.copies.iter().filter(|copy| copy.state == CopyState::InStep);
    if in_step.count() < 3 {
        return None;
    }

    let row = channel(snapshot, "q")?;
    Some([row.past_done?.iter().sum(), row.past_failed?.iter().sum()])
}

#[tokio::test(start_paused = true)]
async fn the_last_hour_outlasts_a_restart_of_each_founder() {
    let cluster = Cluster::start(4).founders(3).await;
    let node = cluster.node(3);
    let queue = node.jobs::<u32>("q").await.unwrap();
    let mut worker = node.worker::<u32>("q").await.unwrap();
    queue.push(0).await.unwrap();
    worker.recv().await.unwrap().unwrap().refuse("no");

    for founder in 0..3 {
        queue.push(1).await.unwrap();
        worker.recv().await.unwrap().unwrap().done();
        // In virtual time, this is longer than the interval at which founders fetch the history.
        sleep(Duration::from_secs(15)).await;

        cluster.kill(founder).await;
        cluster.restart(founder).await;
        let expected = [founder as f64 + 1.0, 1.0];
        until(&mut node.overview(), |seen| outcomes(seen).filter(|found| *found == expected)).await;
    }
}
