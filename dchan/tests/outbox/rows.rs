//! What becomes of rows.

use std::time::Duration;

use dchan::{Job, JobId, JobState, Outbox, Priority};
use dchan_test_support::soon;
use serde::Deserialize;

use super::{
    WAIT, count, ids, insert, metrics, servers::Postgres, start_node, trouble, until_left,
};

#[derive(Deserialize)]
struct Mail {
    to: String,
    cc: Option<String>,
    parts: Vec<(u8, f64, Priority)>,
}

#[tokio::test]
async fn exactly_the_committed_rows_become_jobs() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let relay = tokio::spawn(node.outbox(server.url()).run());

    let late = server.connect().await;
    late.batch_execute("BEGIN").await.unwrap();
    insert(&late, "queue", "q", 1, 2).await;
    database.batch_execute("BEGIN").await.unwrap();
    insert(&database, "queue", "q", 3, 4).await;
    database.batch_execute("ROLLBACK").await.unwrap();
    insert(&database, "queue", "q", 5, 6).await;
    until_left(&database, 0).await;
    late.batch_execute("COMMIT").await.unwrap();
    until_left(&database, 0).await;

    // A restore brings back a row that was pushed, and the numbers begin again.
    database.batch_execute("TRUNCATE dchan_outbox RESTART IDENTITY").await.unwrap();
    insert(&database, "queue", "q", 6, 7).await;
    until_left(&database, 0).await;

    assert_eq!(ids(&node, "q").await, [5, 6, 1, 2, 7]);
    WAIT.until("the rows are counted", || metrics(&node).relayed == 5).await;
    assert_eq!(metrics(&node).duplicates, 1);

    node.shutdown().await.unwrap();
    soon("the end of the relay", relay).await.unwrap().unwrap();
}

#[tokio::test]
async fn each_column_reaches_the_job_and_texts_stay_text() {
    const TEXT: &str = "Käse \"'; DROP TABLE x; -- $1 {table} \\";
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;

    let table = format!("public.{TEXT}");
    database.batch_execute(&Outbox::schema(&table).unwrap()).await.unwrap();
    let statement = format!(
        "INSERT INTO \"{}\" (queue, job, run_at, priority, group_name, unique_key, attempts, headers)
         SELECT $1, jsonb_build_object('to', $1::text, 'cc', null, 'parts', '[[7, 1, \"Low\"]]'::jsonb),
                now() + '1 hour', 'high', $1, $1, 1, jsonb_build_object($1, $1, 'unset', null)
         FROM generate_series(1, 2)",
        TEXT.replace('"', "\"\"")
    );
    database.execute(&statement, &[&TEXT]).await.unwrap();
    tokio::spawn(node.outbox(server.admin_url()).table(&table).run());
    WAIT.until("the second row is a duplicate", || metrics(&node).duplicates == 1)
        .await;

    let queue = node.jobs::<()>(TEXT).await.unwrap();
    let [listed] = &queue.jobs(JobState::Delayed, None, 9).await.unwrap()[..] else {
        panic!()
    };
    assert_eq!(listed.priority, Priority::High);
    assert_eq!(listed.group.as_deref(), Some(TEXT));
    assert_eq!(listed.unique.as_deref(), Some(TEXT));

    queue.retry(listed.id).await.unwrap();
    let mut worker = node.worker::<Mail>(TEXT).await.unwrap();
    let job = soon("the job", worker.recv()).await.unwrap().unwrap();
    assert_eq!(job.to, TEXT);
    assert_eq!(job.cc, None);
    assert_eq!(job.parts, [(7, 1.0, Priority::Low)]);
    assert_eq!(job.headers().get(TEXT), Some(TEXT));
    assert_eq!(job.headers().get("unset"), None);

    job.fail("its only attempt");
    WAIT.until_async("the job has failed", async || queue.counts().await.unwrap().failed == 1)
        .await;
}

#[tokio::test]
async fn bad_rows_get_their_errors_and_large_ones_keep_their_places() {
    const BAD: [(&str, &str, &str); 16] = [
        ("job", "'1'", "exactly one"),
        ("queue, topic, job", "'q', 't', '1'", "exactly one"),
        ("queue, job", "repeat('q', 9000), '1'", "`queue`"),
        ("topic, job", "'a..b', '1'", "topic"),
        ("topic, job, attempts", "'t', '1', 2", "neither"),
        ("topic, job", "'t', to_jsonb(repeat('x', 300000))", "expected at most 262144"),
        ("queue, job", "'q', '1e999'", "integer of 1000 digits"),
        ("queue, job, attempts", "'q', '1', -1", "`attempts`"),
        ("queue, job", "'q', '[[25000000000000000001]]'", "integer of 20 digits"),
        ("queue, job", "'q', (repeat('[', 121) || repeat(']', 121))::jsonb", "120 levels"),
        ("queue, job", r#"'q', '{"$serde_json::private::RawValue": "[1]"}'"#, "is reserved"),
        ("queue, job, run_at", "'q', '1', 'infinity'", "`run_at`"),
        ("queue, job, headers", "'q', '1', '{\"dchan.topic\": \"t\"}'", "reserved"),
        ("queue, job, unique_key", "'q', '1', 'undefined'", "key"),
        ("queue, job, unique_key", "'q', '1', ' '", "key"),
        ("queue, job, priority", "'q', '1', 'urgent'", "`priority`"),
    ];
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;

    for (columns, values, _) in BAD {
        database
            .batch_execute(&format!("INSERT INTO dchan_outbox ({columns}) VALUES ({values})"))
            .await
            .unwrap();
    }
    insert(&database, "queue", "q", 1, 3).await;
    let enlarge = "UPDATE dchan_outbox SET job = to_jsonb(repeat('x', 5000000)) WHERE job = '2'";
    database.batch_execute(enlarge).await.unwrap();

    tokio::spawn(node.outbox(server.url()).run());
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await, [1, 2, 3]);

    let errors = database
        .query("SELECT error FROM dchan_outbox ORDER BY number", &[])
        .await
        .unwrap();
    assert_eq!(errors.len(), BAD.len());
    for (row, (_, _, expected)) in errors.iter().zip(BAD) {
        let error: &str = row.get(0);
        assert!(error.contains(expected), "{error}");
    }
    assert!(trouble(&node, "outbox-errors").await.why.contains("exactly one"));

    database
        .batch_execute("UPDATE dchan_outbox SET priority = NULL, error = NULL")
        .await
        .unwrap();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await.len(), 4);
}

#[tokio::test]
async fn refused_rows_wait_in_their_order_and_hold_up_no_others() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    node.jobs::<u32>("full").at_most(2).await.unwrap();

    insert(&database, "queue", "full", 1, 1500).await;
    insert(&database, "topic", "order.placed", 1, 3).await;
    insert(&database, "queue", "other", 1, 2).await;
    tokio::spawn(node.outbox(server.url()).run());
    until_left(&database, 1501).await;

    let waiting = trouble(&node, "outbox-waits").await;
    assert!(waiting.what.contains("queue full and topic order.placed"), "{waiting:?}");
    assert!(waiting.why.contains("bound"), "{waiting:?}");
    assert!(metrics(&node).oldest > Duration::ZERO);
    assert_eq!(node.overview().next().await.topics, [], "no event is counted as lost");

    node.jobs::<u32>("full").at_most(2000).await.unwrap();
    node.jobs::<u32>("stock").subscribe("order.*").await.unwrap();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "full").await, Vec::from_iter(1..=1500));
    assert_eq!(ids(&node, "stock").await, [1, 2, 3].map(|id| JobId(id).child("order.placed").0));
}

#[tokio::test]
async fn a_failed_job_neither_swallows_a_row_with_its_key_nor_fills_the_queue() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let queue = node.jobs::<u32>("q").at_most(1).await.unwrap();
    let mut worker = node.worker::<u32>("q").await.unwrap();
    tokio::spawn(node.outbox(server.url()).run());

    for number in 1..=2 {
        let statement = format!(
            "INSERT INTO dchan_outbox (queue, unique_key, attempts, job) VALUES ('q', 'k', 1, '{number}')"
        );
        database.batch_execute(&statement).await.unwrap();
        let job = soon("the job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(*job, number);

        job.fail("its only attempt");
        let has_failed = async || queue.counts().await.unwrap().failed == number as usize;
        WAIT.until_async("the job has failed", has_failed).await;
    }
}

#[tokio::test]
async fn no_row_overtakes_one_that_only_its_own_id_keeps_waiting() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;

    // A cancelled job keeps its id until its worker has stopped it.
    let queue = node.jobs::<u32>("q").await.unwrap();
    queue.push(0).id(JobId(1)).await.unwrap();
    let mut worker = node.worker::<u32>("q").at_once(1).await.unwrap();
    let cancelled: Job<u32> = soon("the job", worker.recv()).await.unwrap().unwrap();
    queue.cancel(JobId(1)).await.unwrap();
    queue.pause().await.unwrap();

    insert(&database, "queue", "q", 1, 3).await;
    tokio::spawn(node.outbox(server.url()).run());
    WAIT.until("the queue is held", || !metrics(&node).held.is_empty()).await;
    assert_eq!(count(&database).await, 3);

    cancelled.done();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await, [1, 2, 3]);
}

#[tokio::test]
async fn a_row_that_is_being_changed_holds_up_only_those_behind_it() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    insert(&database, "queue", "q", 1, 4).await;
    insert(&database, "queue", "other", 5, 5).await;

    let operator = server.connect().await;
    operator
        .batch_execute("BEGIN; DELETE FROM dchan_outbox WHERE job = '2'")
        .await
        .unwrap();
    tokio::spawn(node.outbox(server.url()).run());
    until_left(&database, 3).await;
    assert!(trouble(&node, "outbox-waits").await.why.contains("locked"));

    operator.batch_execute("COMMIT").await.unwrap();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await, [1, 3, 4]);
}
