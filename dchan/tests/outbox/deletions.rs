//! No row is pushed that cannot be deleted.

use super::{
    WAIT, count, ids, insert, metrics, servers::Postgres, start_node, trouble, until_left,
};

const FUNCTIONS: &str = "
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no audit'; END$$";

#[tokio::test]
async fn what_keeps_all_rows_is_a_fault_and_adds_no_job() {
    const OBSTACLES: [(&str, &str, &str); 6] = [
        (
            "CREATE TRIGGER t AFTER DELETE ON % FOR EACH ROW EXECUTE FUNCTION fail()",
            "DROP TRIGGER t ON %",
            "no audit",
        ),
        (
            "CREATE TRIGGER t BEFORE DELETE ON % FOR EACH ROW EXECUTE FUNCTION keep()",
            "DROP TRIGGER t ON %",
            "trigger",
        ),
        (
            "CREATE CONSTRAINT TRIGGER t AFTER DELETE ON % INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail()",
            "DROP TRIGGER t ON %",
            "no audit",
        ),
        ("REVOKE DELETE ON % FROM shop", "GRANT DELETE ON % TO shop", "permission denied"),
        (
            "ALTER TABLE % REPLICA IDENTITY NOTHING; CREATE PUBLICATION p FOR TABLE %",
            "DROP PUBLICATION p",
            "replica identity",
        ),
        ("CREATE RULE r AS ON DELETE TO % DO INSTEAD NOTHING", "DROP RULE r ON %", "rule"),
    ];
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    database.batch_execute(FUNCTIONS).await.unwrap();
    tokio::spawn(node.outbox(server.url()).run());

    for (at, (damage, repair, expected)) in OBSTACLES.into_iter().enumerate() {
        let queue = format!("q{at}");
        database.batch_execute(&damage.replace('%', "dchan_outbox")).await.unwrap();
        insert(&database, "queue", &queue, 1, 3).await;

        let fault = WAIT.until(damage, || metrics(&node).fault).await;
        assert!(fault.contains(expected), "{fault}");
        assert!(ids(&node, &queue).await.is_empty(), "{damage}");

        database.batch_execute(&repair.replace('%', "dchan_outbox")).await.unwrap();
        until_left(&database, 0).await;
        WAIT.until("the fault is over", || metrics(&node).fault.is_none()).await;
        assert_eq!(ids(&node, &queue).await, [1, 2, 3]);
    }
}

#[tokio::test]
async fn a_row_that_cannot_be_deleted_holds_up_only_those_behind_it() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    insert(&database, "queue", "a", 1, 5).await;
    insert(&database, "queue", "b", 6, 8).await;
    let reference = "CREATE TABLE notes (number bigint REFERENCES dchan_outbox INITIALLY DEFERRED);
         INSERT INTO notes VALUES (3)";
    database.batch_execute(reference).await.unwrap();

    tokio::spawn(node.outbox(server.url()).run());
    let waiting = trouble(&node, "outbox-waits").await;
    assert!(waiting.why.contains("number 3 cannot be deleted"), "{waiting:?}");
    assert_eq!(ids(&node, "a").await, [1, 2]);
    assert_eq!(ids(&node, "b").await, [6, 7, 8]);
    assert_eq!(metrics(&node).fault, None);

    database.batch_execute("DELETE FROM notes").await.unwrap();
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "a").await, [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn an_error_that_cannot_be_set_leaves_no_pushed_row_behind() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let bad_row = "ALTER TABLE dchan_outbox ADD CHECK (error IS NULL);
         INSERT INTO dchan_outbox (job) VALUES ('1')";
    database.batch_execute(bad_row).await.unwrap();
    insert(&database, "queue", "q", 1, 2).await;

    tokio::spawn(node.outbox(server.url()).run());
    assert!(trouble(&node, "outbox-fault").await.why.contains("check constraint"));
    assert!(ids(&node, "q").await.is_empty());
}

#[tokio::test]
async fn rows_that_share_a_number_are_not_deleted_together() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let unnumbered =
        "ALTER TABLE dchan_outbox DROP CONSTRAINT dchan_outbox_pkey, ALTER number DROP IDENTITY;
         ALTER TABLE dchan_outbox DROP CONSTRAINT dchan_outbox_destination_number_key;
         ALTER TABLE dchan_outbox ALTER number SET DEFAULT 0";
    database.batch_execute(unnumbered).await.unwrap();
    insert(&database, "queue", "q", 1, 3).await;

    tokio::spawn(node.outbox(server.url()).run());
    assert!(trouble(&node, "outbox-fault").await.why.contains("the number 0"));
    assert_eq!(count(&database).await, 3);
}
