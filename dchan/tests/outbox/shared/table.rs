//! Changes of the default table, and waits for what a relay does to it.

use std::time::Duration;

use dchan_test_support::{PATIENCE, Wait};
use tokio_postgres::Client;

pub(crate) const WAIT: Wait = Wait::at_most(PATIENCE).every(Duration::from_millis(50));

/// The relay has locked a row, and waits for the founders.
pub(crate) const IS_PUSHING: &str = "EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE mode = 'RowShareLock' AND relation = 'dchan_outbox'::regclass AND clock_timestamp() - xact_start > '300 ms')";

/// Inserts the numbers from `first` to `last`, each with itself as its id. `column` is `queue` or `topic`.
pub(crate) async fn insert(database: &Client, column: &str, name: &str, first: i32, last: i32) {
    let statement = format!(
        "INSERT INTO dchan_outbox ({column}, job, id)
         SELECT $1, to_jsonb(n), lpad(to_hex(n), 32, '0')::uuid FROM generate_series($2::int, $3::int) AS n"
    );
    database.execute(&statement, &[&name, &first, &last]).await.unwrap();
}

/// Counts the rows without an error.
pub(crate) async fn count(database: &Client) -> i64 {
    let query = "SELECT count(*) FROM dchan_outbox WHERE error IS NULL";
    database.query_one(query, &[]).await.unwrap().get(0)
}

pub(crate) async fn until_left(database: &Client, rows: i64) {
    WAIT.until_async(&format!("{rows} rows are left"), async || count(database).await == rows)
        .await;
}

/// Waits until an expression of SQL is true.
pub(crate) async fn until_true(database: &Client, condition: &str) {
    let query = format!("SELECT {condition}");
    let is_true = async || database.query_one(&query, &[]).await.unwrap().get::<_, bool>(0);
    WAIT.until_async(condition, is_true).await;
}

pub(crate) async fn add_column(database: &Client, lock_timeout: &str) {
    let migration =
        format!("SET lock_timeout = '{lock_timeout}'; ALTER TABLE dchan_outbox ADD tenant text");
    database.batch_execute(&migration).await.unwrap();
}
