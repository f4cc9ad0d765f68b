//! The relay gives way to migrations, and so to the inserts that wait behind them.

use std::time::Duration;

use dchan::{Outbox, testing::Cluster};

use super::{
    ids, insert,
    servers::Postgres,
    shared::table::{IS_PUSHING, add_column},
    start_node, until_left, until_true,
};

#[tokio::test]
async fn a_migration_that_strengthens_its_lock_meets_no_deadlock() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let relay = node.outbox(server.url()).poll(Duration::from_secs(1));
    insert(&database, "queue", "q", 1, 1).await;
    tokio::spawn(relay.run());
    until_left(&database, 0).await;

    insert(&database, "queue", "q", 2, 2).await;
    let migration = server.connect().await;
    migration
        .batch_execute("BEGIN; CREATE INDEX ON dchan_outbox (created_at)")
        .await
        .unwrap();
    until_true(&database, "EXISTS (SELECT FROM pg_locks WHERE NOT granted)").await;

    // The lock must be free at once, and not only when the relay has given up waiting.
    let statements = "SET lock_timeout = '100ms'; ALTER TABLE dchan_outbox ADD tenant text; COMMIT";
    migration.batch_execute(statements).await.unwrap();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await, [1, 2]);
}

#[tokio::test]
async fn a_relay_that_waits_for_the_founders_lets_a_migration_pass() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(1);
    tokio::spawn(node.outbox(server.url()).run());
    insert(&database, "queue", "q", 1, 1).await;
    until_left(&database, 0).await;

    cluster.partition(0, 1);
    insert(&database, "queue", "q", 2, 4).await;
    until_true(&database, IS_PUSHING).await;
    add_column(&database, "4s").await;

    cluster.heal_all();
    until_left(&database, 0).await;
    assert_eq!(ids(&cluster.node(0), "q").await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn the_schema_changes_no_table_that_exists() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let of_0_6 = include_str!("../../../tests/stored/outbox-0.6.0.sql");
    database.batch_execute(&of_0_6.replace("dchan_outbox", "old")).await.unwrap();

    // Nor does it wait for the application's transactions.
    let application = server.connect().await;
    application
        .batch_execute("BEGIN; LOCK dchan_outbox, old IN ROW EXCLUSIVE MODE")
        .await
        .unwrap();
    database.batch_execute("SET lock_timeout = '5s'").await.unwrap();

    for table in [Outbox::TABLE, "old"] {
        database.batch_execute(&Outbox::schema(table).unwrap()).await.unwrap();
        let query = "SELECT count(*) FROM pg_indexes WHERE tablename = $1";
        assert_eq!(database.query_one(query, &[&table]).await.unwrap().get::<_, i64>(0), 2);
    }
}
