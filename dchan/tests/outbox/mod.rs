//! The outbox, against a real PostgreSQL.

mod connections;
mod deletions;
mod drain;
mod durability;
mod failover;
mod libpq;
mod migrations;
mod reports;
mod rows;
mod shared;
mod values;

use dchan::{JobState, Node, Outbox, core::OutboxMetrics, overview::Trouble, testing::Cluster};

use self::shared::{
    servers::{self, PASSWORD},
    table::{WAIT, count, insert, until_left, until_true},
};

async fn start_node() -> (Cluster, Node) {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    (cluster, node)
}

/// Returns the ids of the waiting jobs, in their order.
async fn ids(node: &Node, queue: &str) -> Vec<u128> {
    let queue = node.jobs::<()>(queue).await.unwrap();
    let jobs = queue.jobs(JobState::Waiting, None, usize::MAX).await.unwrap();
    jobs.iter().map(|job| job.id.0).collect()
}

fn metrics(node: &Node) -> OutboxMetrics {
    node.metrics().outboxes.pop().unwrap_or_default()
}

async fn trouble(node: &Node, kind: &str) -> Trouble {
    let finding = async || {
        node.overview()
            .next()
            .await
            .troubles
            .into_iter()
            .find(|trouble| trouble.kind == kind)
    };
    WAIT.until_async(kind, finding).await
}

/// Runs a relay until a future has completed.
async fn with_relay<T>(outbox: Outbox, until: impl Future<Output = T>) -> T {
    tokio::select! {
        ended = outbox.run() => panic!("the relay has ended with {ended:?}"),
        result = until => result,
    }
}

async fn assert_fault(node: &Node, outbox: Outbox, expected: &str) {
    let fault = with_relay(outbox, trouble(node, "outbox-fault")).await;
    assert!(fault.why.contains(expected), "{fault:?}");
    assert!(!format!("{fault:?}").contains(PASSWORD), "{fault:?}");
}
