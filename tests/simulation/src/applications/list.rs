//! A list goes into one ordered group of a bounded queue, and waits for room or is repeated until it fits. Its rows run once,
//! and in their order (`docs/jobs.md`).

use std::{sync::Arc, time::Duration};

use dchan::{JobId, Node, ReplicatedQueue, internal::queue_client};
use futures::future::try_join;
use tokio::time::sleep;

use super::{Verdict, on_client, patiently, supervise_with_failovers};
use crate::{
    program::describe,
    random::{chance, pick},
    world::World,
};

const QUEUE: &str = "rows";
const ROWS: usize = 80;

pub(super) async fn play(world: Arc<World>) -> Verdict {
    supervise_with_failovers(&world);
    on_client(&world, |node| async move {
        // Several bundles of the list are then in flight.
        queue_client(&node).shorten_bundles(pick(&[2, 5, 16]));

        let bound = pick(&[3, 10, 30]);
        let queue =
            patiently(|| node.jobs(QUEUE).at_most(bound).at_once_per_group(1).into_future()).await;
        try_join(push(&queue), work(&node)).await.map(drop)
    })
    .await
}

async fn push(queue: &ReplicatedQueue<usize>) -> Verdict {
    if chance(0.5) {
        // A failover is no reason for an error, so this list needs no ids.
        let pushed = queue.push_all(0..ROWS).group("g").wait_for_room().await;
        return pushed
            .map(drop)
            .map_err(|error| format!("a list that waits has failed: {error}"));
    }

    while let Err(error) = queue.push_all(0..ROWS).group("g").ids(JobId(1)).await {
        if error.added.len() + error.errors.len() + error.unsent.len() != ROWS {
            return Err(format!("a push does not account for all rows: {error}"));
        }
        sleep(Duration::from_millis(fastrand::u64(..300))).await;
    }
    Ok(())
}

async fn work(node: &Node) -> Verdict {
    let mut worker = patiently(|| node.worker::<usize>(QUEUE).into_future()).await;
    for row in 0..ROWS {
        let job = worker
            .recv()
            .await
            .map_err(|error| describe(&error))?
            .ok_or("the worker has closed")?;
        if *job != row {
            return Err(format!("row {} runs in the place of row {row}", *job));
        }

        sleep(Duration::from_millis(fastrand::u64(..200))).await;
        job.done();
    }
    Ok(())
}
