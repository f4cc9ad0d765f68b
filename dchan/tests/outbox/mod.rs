//! The outbox, against a real PostgreSQL.

mod commands;
mod connections;
mod deletions;
mod drain;
mod durability;
mod failover;
mod libpq;
mod migrations;
mod reports;
mod rows;
pub(crate) mod servers;
mod values;

use std::time::Duration;

use dchan::{JobState, Node, Outbox, core::OutboxMetrics, overview::Trouble, testing::Cluster};
use dchan_test_support::{PATIENCE, Wait};
use tokio_postgres::Client;

use self::servers::PASSWORD;

const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(50));

async fn start_node() -> (Cluster, Node) {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    (cluster, node)
}

/// Inserts the numbers from `first` to `last`, each with itself as its id. `column` is `queue` or `topic`.
pub(crate) async fn insert(database: &Client, column: &str, name: &str, first: i32, last: i32) {
    let statement = format!(
        "INSERT INTO dchan_outbox ({column}, job, id)
         SELECT $1, to_jsonb(n), lpad(to_hex(n), 32, '0')::uuid FROM generate_series($2::int, $3::int) AS n"
    );
    database.execute(&statement, &[&name, &first, &last]).await.unwrap();
}

/// Counts the rows without an error.
async fn count(database: &Client) -> i64 {
    let query = "SELECT count(*) FROM dchan_outbox WHERE error IS NULL";
    database.query_one(query, &[]).await.unwrap().get(0)
}

pub(crate) async fn until_left(database: &Client, rows: i64) {
    WAIT.until_async(&format!("{rows} rows are left"), async || count(database).await == rows)
        .await;
}

/// Waits until an expression of SQL is true.
async fn until_true(database: &Client, condition: &str) {
    let query = format!("SELECT {condition}");
    let is_true = async || database.query_one(&query, &[]).await.unwrap().get::<_, bool>(0);
    WAIT.until_async(condition, is_true).await;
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
