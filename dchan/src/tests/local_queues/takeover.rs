//! A takeover that fails does not flood the log, and one that succeeds leaves no jobs stranded.

use dchan_core::NodeId;
use futures::future::join_all;

use super::nodes::{WAIT, kill, name};
use crate::testing::Cluster;

#[tokio::test]
async fn jobs_that_cannot_be_taken_over_are_counted_instead_of_logged() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.keeper(1).await, cluster.keeper(2).await);
    let queue = home.local_queue::<u32>("q").copies(1).await.unwrap();
    join_all((0..100).map(async |job| queue.push(job).await.unwrap())).await;
    let _opened = holder.local_queue::<u32>("q").await.unwrap();
    let own = holder.local_queues().find(&name("q")).unwrap();
    // A closed store refuses every job, as a full disk does.
    own.store.close().await;
    kill(home).await;
    cluster.remove(NodeId(1));
    let suppressed = WAIT.until("a takeover fails", || own.log.take_suppressed().pop()).await;
    assert_eq!(suppressed, ("takeover of a job", 95));
    assert_eq!(holder.metrics().queue_activity[&name("q")].pushes_failed, 100);
}

#[tokio::test]
async fn jobs_that_were_taken_over_are_no_longer_stranded() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.keeper(1).await, cluster.keeper(2).await);
    for (queue, copies) in [("copied", 1), ("plain", 0)] {
        home.local_queue::<u32>(queue)
            .copies(copies)
            .await
            .unwrap()
            .push(1)
            .await
            .unwrap();
    }
    home.shutdown().await.unwrap();
    let stranded = async || -> Vec<_> {
        holder
            .stranded_jobs()
            .await
            .unwrap()
            .into_iter()
            .map(|jobs| jobs.queue)
            .collect()
    };
    WAIT.until_async("only one queue is left", async || stranded().await == [name("plain")])
        .await;
    assert_eq!(holder.metrics().queues[&name("copied")].waiting, 1);
}

#[tokio::test]
async fn a_takeover_leaves_the_survivor_its_own_number_of_copies() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.keeper(1).await, cluster.keeper(2).await);
    home.local_queue::<u32>("q").copies(1).await.unwrap().push(1).await.unwrap();
    let _opened = holder.local_queue::<u32>("q").copies(0).await.unwrap();
    let own = holder.local_queues().find(&name("q")).unwrap();
    let before = own.settings();
    kill(home).await;
    cluster.remove(NodeId(1));
    WAIT.until("it has the job", || holder.metrics().queues[&name("q")].waiting == 1)
        .await;
    assert_eq!(own.settings(), before);
}
