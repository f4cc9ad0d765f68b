//! Whatever stops rows is shown, with its real cause.

use dchan::Outbox;

use super::{
    WAIT, assert_fault, ids, insert, metrics,
    servers::{PASSWORD, Postgres},
    start_node, trouble, until_left, until_true,
};

#[tokio::test]
async fn tables_of_one_name_in_two_schemas_are_two_outboxes() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let bills = format!(
        "CREATE USER bills PASSWORD '{PASSWORD}'; CREATE SCHEMA AUTHORIZATION bills; SET ROLE bills; {} RESET ROLE",
        Outbox::schema(Outbox::TABLE).unwrap()
    );
    database.batch_execute(&bills).await.unwrap();

    tokio::spawn(node.outbox(server.url()).run());
    tokio::spawn(node.outbox(server.url().replace("shop", "bills")).run());
    WAIT.until("there are two names", || node.metrics().outboxes.len() == 2).await;
    database.batch_execute("ALTER ROLE bills NOLOGIN").await.unwrap();
    server.disconnect("bills").await;

    let fault = trouble(&node, "outbox-fault").await;
    assert!(fault.what.ends_with("/postgres/bills.dchan_outbox is not relayed"), "{fault:?}");
    assert_eq!(metrics(&node).name, format!("127.0.0.1:{}/postgres/dchan_outbox", server.port));
}

#[tokio::test]
async fn rows_that_no_search_finds_are_a_fault() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let plain = "ALTER TABLE dchan_outbox ALTER destination DROP EXPRESSION,
                     DROP CONSTRAINT dchan_outbox_pkey, ALTER number DROP IDENTITY;
                 ALTER TABLE dchan_outbox ALTER number DROP NOT NULL";
    database.batch_execute(plain).await.unwrap();

    for (destination, expected) in [
        (None, "no `destination`"),
        (Some(""), "no `destination`"),
        (Some("queue q"), "no `number`"),
    ] {
        database.batch_execute("TRUNCATE dchan_outbox").await.unwrap();
        let row = "INSERT INTO dchan_outbox (queue, job, destination) VALUES ('q', '1', $1)";
        database.execute(row, &[&destination]).await.unwrap();
        assert_fault(&node, node.outbox(server.url()), expected).await;
    }
}

#[tokio::test]
async fn a_byte_that_is_no_character_stops_only_its_row() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;

    for encoding in ["SQL_ASCII", "WIN1252"] {
        let create =
            format!("CREATE DATABASE \"{encoding}\" ENCODING '{encoding}' TEMPLATE template0");
        database.batch_execute(&create).await.unwrap();
        let url = server.admin_url().replace("/postgres", &format!("/{encoding}"));
        let database = super::servers::connect(&url).await;
        database.batch_execute(&Outbox::schema(Outbox::TABLE).unwrap()).await.unwrap();

        let rows = format!(
            r#"INSERT INTO dchan_outbox (queue, job, group_name, error) VALUES
                   ('q', '0', NULL, E'\x81'), ('{encoding}', E'"\x81"', NULL, NULL), ('{encoding}', '0', E'\x81', NULL),
                   (E'\x81', '0', NULL, NULL), (E'\x81', '0', NULL, NULL), ('{encoding}', '"é"', NULL, NULL)"#
        );
        database.batch_execute(&rows).await.unwrap();
        insert(&database, "queue", encoding, 1, 3).await;

        let relay = tokio::spawn(node.outbox(url).run());
        until_left(&database, 0).await;
        assert_eq!(ids(&node, encoding).await[1..], [1, 2, 3]);
        until_true(&database, "(SELECT count(*) FROM dchan_outbox WHERE error LIKE '%0x81%') = 4")
            .await;
        WAIT.until("the errors are counted", || metrics(&node).failed == 5).await;

        relay.abort();
        relay.await.unwrap_err();
    }
}

#[tokio::test]
async fn a_fault_has_all_that_the_database_has_said() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let trigger = "
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            RAISE undefined_table USING MESSAGE = 'no audit', DETAIL = 'It is gone.', HINT = 'Ask Ann.';
        END$$;
        CREATE TRIGGER audit AFTER UPDATE ON dchan_outbox EXECUTE FUNCTION audit()";
    database.batch_execute(trigger).await.unwrap();
    let said = "no audit; detail: It is gone; hint: Ask Ann; context: PL/pgSQL function audit() line 2 at RAISE.";
    assert_fault(&node, node.outbox(server.url()), said).await;

    let read_only = "ALTER ROLE shop SET default_transaction_read_only = on";
    database.batch_execute(read_only).await.unwrap();
    assert_fault(&node, node.outbox(server.url()), "`default_transaction_read_only` is on").await;
}
