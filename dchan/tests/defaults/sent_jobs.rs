//! The attempts of messages that a sender gives to workers.

use std::{future::pending, time::Duration};

use dchan::{Job, ReceiptError, testing::Cluster};
use dchan_test_support::soon;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn attempts_need_no_further_option() {
    let cluster = Cluster::start(2).await;
    let mut worker = cluster.node(1).worker::<u32>("n").await.unwrap();
    let sender = cluster.node(0).sender::<u32>("n").attempts(3).await.unwrap();
    let mut receipt = sender.send_tracked(7).await.unwrap();

    for attempt in 1..=3 {
        let job = soon("an attempt", worker.recv()).await.unwrap().unwrap();
        assert_eq!(job.attempt(), attempt);
        job.fail("no paper");
    }
    assert_eq!(soon("the receipt", receipt.taken()).await, Err(ReceiptError::Failed));
}

/// Opens a worker that finishes no job, in a handler or in a loop. Shuts its node down a moment later.
async fn outlast_shutdown(cluster: &Cluster, at: usize, has_handler: bool) {
    let node = cluster.node(at);
    if has_handler {
        let handler = async |_: Job<u32>| pending::<std::io::Result<()>>().await;
        cluster.spawn(at, node.worker("n").run(handler));
        sleep(Duration::from_secs(1)).await;
        node.shutdown().await.unwrap();
    } else {
        let mut worker = node.worker::<u32>("n").await.unwrap();
        let _job = soon("a job", worker.recv()).await.unwrap().unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlasts_a_shutdown_keeps_its_attempt_unless_that_is_the_last() {
    for has_handler in [true, false] {
        let cluster = Cluster::start(4).founders(1).await;
        let sender = cluster.node(0).sender::<u32>("n").at_least_once().attempts(2).await.unwrap();
        let (receipt, ()) =
            tokio::join!(sender.send_tracked(7), outlast_shutdown(&cluster, 1, has_handler));

        let mut worker = cluster.node(2).worker::<u32>("n").await.unwrap();
        let job = soon("the job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(job.attempt(), 1);
        drop(worker);
        job.retry_in(Duration::ZERO);

        outlast_shutdown(&cluster, 3, has_handler).await;
        assert_eq!(soon("the receipt", receipt.unwrap().taken()).await, Err(ReceiptError::Failed));
    }
}
