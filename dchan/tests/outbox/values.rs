//! Columns that an application leaves unset, and values that do not reach a job.

use std::time::Duration;

use dchan::JobState;
use dchan_test_support::soon;
use tokio_postgres::Client;

use super::{ids, insert, metrics, servers::Postgres, start_node, trouble, until_left};

/// Inserts the numbers up to 20 as a Go program does that sets only the job and where it goes.
async fn insert_with_zeros(database: &Client, queue: &str, topic: &str, error: Option<&str>) {
    let statement = "INSERT INTO dchan_outbox
             (queue, topic, error, job, id, run_at, priority, group_name, unique_key, attempts, headers, created_at)
         SELECT $1, $2, $3, to_jsonb(n), repeat('0', 32)::uuid, '0001-01-01', '', '', '', 0, 'null', '0001-01-01'
         FROM generate_series(1, 20) AS n";
    database.execute(statement, &[&queue, &topic, &error]).await.unwrap();
}

#[tokio::test]
async fn zero_values_are_unset_in_the_table_of_0_6() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    database.batch_execute("DROP TABLE dchan_outbox").await.unwrap();
    database
        .batch_execute(include_str!("../../../tests/stored/outbox-0.6.0.sql"))
        .await
        .unwrap();
    database
        .batch_execute("GRANT SELECT, UPDATE, DELETE ON dchan_outbox TO shop")
        .await
        .unwrap();

    insert_with_zeros(&database, "q", "", Some("")).await;
    insert_with_zeros(&database, "", "t", None).await;
    insert(&database, "queue", "q", 21, 22).await;
    insert(&database, "topic", "t", 21, 22).await;
    for _ in 0..3 {
        tokio::spawn(node.outbox(server.url()).run());
    }

    assert!(trouble(&node, "outbox-waits").await.what.contains("topic t"));
    assert!(metrics(&node).oldest < Duration::from_secs(3600));
    node.jobs::<u32>("subscriber").subscribe("t").await.unwrap();
    until_left(&database, 0).await;

    for name in ["q", "subscriber"] {
        let queue = node.jobs::<u32>(name).await.unwrap();
        let jobs = queue.jobs(JobState::Waiting, None, 99).await.unwrap();
        assert_eq!(jobs.len(), 22);
        assert!(jobs.iter().all(|job| job.group.is_none() && job.unique.is_none()));

        let mut worker = node.worker::<u32>(name).at_once(1).await.unwrap();
        for expected in 1..=22 {
            let job = soon("the job", worker.recv()).await.unwrap().unwrap();
            assert_eq!(*job, expected);
            job.done();
        }
    }
}

#[tokio::test]
async fn rows_get_their_ids_through_a_view() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    database
        .batch_execute("CREATE VIEW renamed AS TABLE dchan_outbox")
        .await
        .unwrap();
    insert_with_zeros(&database, "q", "", None).await;

    tokio::spawn(node.outbox(server.admin_url()).table("renamed").run());
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await.len(), 20);
}

#[tokio::test]
async fn the_table_of_0_7_is_relayed() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    for statement in [
        "DROP TABLE dchan_outbox",
        include_str!("../../../tests/stored/outbox-0.7.0.sql"),
        "GRANT SELECT, UPDATE, DELETE ON dchan_outbox TO shop",
        "INSERT INTO dchan_outbox (queue, unique_key, until_begun, job) VALUES ('q', 'k', true, '7')",
    ] {
        database.batch_execute(statement).await.unwrap();
    }

    tokio::spawn(node.outbox(server.url()).run());
    until_left(&database, 0).await;
    let mut worker = node.worker::<u32>("q").await.unwrap();
    assert_eq!(*soon("the job", worker.recv()).await.unwrap().unwrap(), 7);
}

#[tokio::test]
async fn until_begun_holds_as_soon_as_the_table_has_its_column() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let alter = async |change: &str| {
        database
            .batch_execute(&format!("ALTER TABLE dchan_outbox {change}"))
            .await
            .unwrap();
    };
    let relay = async |jobs: &str| {
        let statement = format!(
            "INSERT INTO dchan_outbox (queue, unique_key, job) SELECT 'q', 'k', to_jsonb(unnest(ARRAY[{jobs}]))"
        );
        database.batch_execute(&statement).await.unwrap();
        until_left(&database, 0).await;
    };

    alter("DROP COLUMN until_begun").await;
    tokio::spawn(node.outbox(server.url()).run());
    let mut worker = node.worker::<u32>("q").await.unwrap();
    relay("1").await;
    let running = soon("the first job", worker.recv()).await.unwrap().unwrap();
    relay("2").await;

    alter("ADD COLUMN until_begun boolean DEFAULT true").await;
    relay("3, 4").await;
    relay("5").await;
    insert(&database, "queue", "q", 6, 6).await;

    running.done();
    for expected in [3, 6] {
        let job = soon("a later job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(*job, expected);
        job.done();
    }
}
