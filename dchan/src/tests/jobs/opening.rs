//! Opening a queue takes a commit only if it changes something.

use futures::future::try_join_all;
use tokio::time::sleep;

use super::*;
use crate::{OpenJobs, QueueStatus};

const ROUND_TRIP: Duration = Duration::from_millis(20);

fn with_options(node: &Node) -> OpenJobs<u32> {
    node.jobs("q")
        .attempts(3)
        .retry_after(SECOND..=HOUR)
        .keep_outcomes(HOUR)
        .at_once(4)
        .rate_per_group(5, SECOND)
        .at_most(6)
        .subscribe("t")
}

async fn status(node: &Node) -> QueueStatus {
    node.queues().await.unwrap().pop().unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_opening_that_changes_nothing_writes_nothing() {
    let (cluster, queue) = start().await;
    with_options(&cluster.node(CLIENT)).await.unwrap();
    let leading = cluster.node(leader(&cluster, &queue).await);
    sleep(SECOND).await;

    let node = cluster.node(WORKER);
    let before = count_writes(&leading);
    with_options(&node).await.unwrap();
    with_options(&node).clear_limits().await.unwrap();
    try_join_all((0..1200).map(|_| node.jobs::<u32>("q").into_future()))
        .await
        .unwrap();
    assert_eq!(count_writes(&leading), before);
}

#[tokio::test(start_paused = true)]
async fn each_option_that_differs_is_committed_and_so_is_its_return() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let other = cluster.node(WORKER);
    with_options(&node).await.unwrap();
    let leading = cluster.node(leader(&cluster, &queue).await);
    sleep(SECOND).await;

    let changes = [
        other.jobs::<u32>("q").attempts(4),
        other.jobs("q").retry_after(SECOND..=SECOND),
        other.jobs("q").keep_outcomes(SECOND),
        other.jobs("q").at_once(5),
        other.jobs("q").rate_per_group(6, SECOND),
        other.jobs("q").clear_limits(),
        other.jobs("q").clear_limits().at_once(4),
        other.jobs("q").at_most(7),
        other.jobs("q").at_most(None),
        other.jobs("q").subscribe("t").may_miss(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let before = count_writes(&leading);
        change.await.unwrap();
        assert_eq!(count_writes(&leading), before + 1, "change {number}");

        with_options(&node).await.unwrap();
        assert_eq!(count_writes(&leading), before + 2, "the return from change {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_another_node_has_deleted_is_created_again() {
    let (cluster, _) = start().await;
    let node = cluster.node(CLIENT);
    with_options(&node).await.unwrap();
    let other = cluster.node(WORKER).jobs::<u32>("q").await.unwrap();

    other.delete().await.unwrap();
    with_options(&node).await.unwrap();
    let queue = status(&node).await;
    assert_eq!((queue.attempts, queue.at_most, queue.subscriptions), (3, Some(6), 1));

    other.delete().await.unwrap();
    node.jobs::<u32>("q").await.unwrap();
    assert_eq!(status(&node).await.at_most, None);
}

#[tokio::test(start_paused = true)]
async fn an_opening_that_was_given_up_does_not_undo_a_later_one() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let at = leader(&cluster, &queue).await;
    cluster.delay(ROUND_TRIP / 2 - Duration::from_micros(1)..ROUND_TRIP / 2);

    // With an entry always in flight, a command waits for the next one, and a query overtakes it.
    let near = cluster.node(at).jobs::<u32>("q").attempts(3).await.unwrap();
    let pushing = cluster.spawn(at, async move { while near.push(0).await.is_ok() {} });
    for step in 1..16 {
        let given_up = node.jobs::<u32>("q").attempts(5);
        let _is_late = timeout(ROUND_TRIP / 4 * step, given_up).await;
        node.jobs::<u32>("q").attempts(3).await.unwrap();

        sleep(ROUND_TRIP * 3).await;
        assert_eq!(status(&node).await.attempts, 3, "step {step}");
    }

    pushing.abort();
    sleep(SECOND).await;
    let before = count_writes(&cluster.node(at));
    node.jobs::<u32>("q").attempts(3).await.unwrap();
    assert_eq!(count_writes(&cluster.node(at)), before);
}
