//! What is acknowledged with copies is stored with them, and they are deleted only when their job is over.

use std::{fs, time::Duration};

use dchan_core::{JobId, NodeId};
use dchan_local_queue::internal::{Answer, Forget};
use futures::{StreamExt, future::join_all, stream};

use super::nodes::{WAIT, copy_dir, counts, kill, name, work};
use crate::{Node, PushError, QueueChange, testing::Cluster};

/// The copies that a node has of the queue `q` of `home`.
async fn copies(holder: &Node, home: u64) -> Vec<JobId> {
    match holder
        .local_queues()
        .copies()
        .unwrap()
        .list(&name("q"), NodeId(home), None)
        .await
    {
        Answer::Copies { kept, .. } => kept,
        _ => panic!("another answer"),
    }
}

async fn push(node: &Node, jobs: std::ops::Range<u32>) {
    let queue = node.local_queue::<u32>("q").copies(2).await.unwrap();
    join_all(jobs.map(async |job| queue.push(job).await.unwrap())).await;
}

#[tokio::test]
async fn a_home_whose_queue_is_gone_gets_its_jobs_back() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder, _other) =
        (cluster.keeper(1).await, cluster.keeper(2).await, cluster.keeper(3).await);
    push(&home, 0..20).await;
    kill(home).await;
    fs::rename(cluster.dir(1).join("queues/q"), cluster.dir(1).join("aside")).unwrap();
    // Nobody pushes, so only the holders know of the queue.
    let _home = cluster.keeper(1).await;
    assert_eq!(work(&holder, 20).await, (0..20).collect());
    WAIT.until_async("the copies are gone", async || copies(&holder, 1).await.is_empty())
        .await;
    let is_removed = || !cluster.dir(2).join("queue-copies").join(NodeId(1).to_string()).exists();
    WAIT.until("their store is removed", is_removed).await;
}

#[tokio::test]
async fn a_home_that_is_restored_from_a_backup_gets_the_later_jobs_back() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder, _other) =
        (cluster.keeper(1).await, cluster.keeper(2).await, cluster.keeper(3).await);
    let (queue, backup) = (cluster.dir(1).join("queues/q"), cluster.dir(1).join("backup"));
    push(&home, 0..10).await;
    kill(home).await;
    copy_dir(&queue, &backup);
    let home = cluster.keeper(1).await;
    push(&home, 10..20).await;
    kill(home).await;
    fs::remove_dir_all(&queue).unwrap();
    fs::rename(backup, queue).unwrap();
    let home = cluster.keeper(1).await;
    push(&home, 20..40).await;
    WAIT.until("all are back", || counts(&home, "q").waiting == 40).await;
    let first = work(&holder, 1).await;
    WAIT.until_async("the others have their copies", async || copies(&holder, 1).await.len() == 39)
        .await;
    assert_eq!(&first | &work(&holder, 39).await, (0..40).collect());
}

#[tokio::test]
async fn copies_of_jobs_that_were_done_while_their_holder_was_down_bring_nothing_back() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.keeper(1).await, cluster.keeper(2).await);
    push(&home, 0..10).await;
    holder.shutdown().await.unwrap();
    work(&home, 10).await;
    home.shutdown().await.unwrap();
    let (holder, home) = (cluster.keeper(2).await, cluster.keeper(1).await);
    WAIT.until_async("the copies are gone", async || copies(&holder, 1).await.is_empty())
        .await;
    push(&home, 10..11).await;
    assert_eq!(work(&home, 1).await, [10].into());
}

#[tokio::test]
async fn a_job_has_its_copy_if_an_earlier_one_had_its_key_or_its_id() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.with_disk(1).await, cluster.keeper(2).await);
    let queue = home.local_queue::<u32>("q").copies(1).await.unwrap();
    let (stored, kept) =
        (home.local_queues().find(queue.name()).unwrap(), holder.local_queues().copies().unwrap());
    for (job, id) in [(1, 1), (2, 2), (3, 2)] {
        // The holder hears of the earlier job's end only after the push.
        let (earlier, as_of) = (copies(&holder, 1).await, stored.next_mark());
        stored.store.finish(&earlier.iter().map(|job| job.0).collect::<Vec<_>>());
        queue.push(job).id(JobId(id)).unique("key").await.unwrap();
        let (queue, as_of) = (name("q"), vec![as_of; earlier.len()]);
        kept.forget(Forget { queue, home: NodeId(1), jobs: earlier, is_taken_over: false, as_of })
            .await;
        assert_eq!(copies(&holder, 1).await, [JobId(id)]);
    }
    kill(home).await;
    cluster.remove(NodeId(1));
    WAIT.until("it is taken over", || counts(&holder, "q").waiting == 1).await;
    let taken = holder.local_queue::<u32>("q").await.unwrap();
    assert_eq!(taken.jobs(crate::JobState::Waiting, None, 9)[0].unique.as_deref(), Some("key"));
    assert_eq!(taken.read(JobId(2)), Some(3));
}

#[tokio::test]
async fn a_push_is_not_acknowledged_for_a_job_that_is_withdrawn() {
    let (_root, cluster) = Cluster::empty().await;
    let home = cluster.with_disk(1).await;
    let queue = home.local_queue::<u32>("q").copies(1).await.unwrap();
    let push = |job| queue.push(job).unique("key").into_future();
    let (first, second) = (tokio::spawn(push(1)), tokio::spawn(push(2)));
    assert!(matches!(first.await.unwrap(), Err(PushError::NoKeeper { .. })));
    let holder = cluster.keeper(2).await;
    let id = second.await.unwrap().unwrap();
    assert_eq!((queue.read(id), copies(&holder, 1).await), (Some(2), vec![id]));
}

#[tokio::test]
async fn an_acknowledged_job_stays_if_a_repeat_of_its_push_finds_no_holder() {
    let (_root, cluster) = Cluster::empty().await;
    let (home, holder) = (cluster.with_disk(1).await, cluster.keeper(2).await);
    let queue = home.local_queue::<u32>("q").copies(1).await.unwrap();
    let push = || queue.push(1).id(JobId(7)).after(Duration::from_secs(3600));
    push().await.unwrap();
    holder.shutdown().await.unwrap();
    assert!(matches!(push().with_outcome().await, Err(PushError::Unconfirmed { .. })));
    assert_eq!(queue.counts().delayed, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_leave_room_for_their_copies_and_a_deleted_queue_leaves_none() {
    let (_root, cluster) = Cluster::empty().await;
    let keepers: Vec<Node> = stream::iter(1..=3).then(|id| cluster.keeper(id)).collect().await;
    let web = cluster.without_disk(9).await;
    push(&web, 0..600).await;
    let stored = keepers.iter().map(|keeper| counts(keeper, "q").waiting);
    assert_eq!(stored.sum::<usize>(), 600);
    assert!(
        web.change_queue(&name("q"), QueueChange::Pause)
            .await
            .iter()
            .all(|(_, made)| made.is_ok())
    );
    let at_first = counts(&keepers[0], "q").waiting;
    assert_eq!(copies(&keepers[1], 1).await.len(), at_first);
    assert_eq!(web.queues_at(NodeId(1)).delete(&name("q")).await, Ok(at_first));
    assert_eq!([copies(&keepers[1], 1).await, copies(&keepers[2], 1).await], [[]; 2]);
}

#[tokio::test]
async fn a_queue_that_is_deleted_while_a_holder_is_down_does_not_come_back() {
    for is_used_again in [false, true] {
        let (_root, cluster) = Cluster::empty().await;
        let (home, holder, web) =
            (cluster.keeper(1).await, cluster.keeper(2).await, cluster.without_disk(9).await);
        push(&home, 0..10).await;
        holder.shutdown().await.unwrap();
        // Its program has opened the queue.
        home.shutdown().await.unwrap();
        let home = cluster.keeper(1).await;
        assert_eq!(web.queues_at(home.id()).delete(&name("q")).await, Ok(10));
        let holder = cluster.keeper(2).await;
        let again = u32::from(is_used_again);
        if is_used_again {
            push(&home, 10..11).await;
        }
        let are_gone = async || copies(&holder, 1).await.len() == again as usize;
        WAIT.until_async("the old copies are gone", are_gone).await;
        assert_eq!(counts(&home, "q").waiting, again as usize);
        assert_eq!(cluster.dir(1).join("queues/q").exists(), is_used_again);
    }
}
