//! TLS, PgBouncer, and what a relay says when it cannot work.

use dchan::{Outbox, tls::Authority};

use super::{
    WAIT, assert_fault, count, ids, insert, metrics, servers::Postgres, start_node, until_left,
    with_relay,
};

#[tokio::test]
async fn each_mode_of_tls_verifies_what_it_promises() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    server.write("other.pem", Authority::new().unwrap().certificate_pem());
    let by_address = server.url();
    let by_name = by_address.replace("127.0.0.1", "localhost");
    let [right, wrong] =
        ["ca.pem", "other.pem"].map(|file| format!("sslrootcert={}", server.path(file).display()));

    for url in [
        format!("{by_address}?sslmode=disable"),
        format!("{by_address}?sslmode=require&channel_binding=require"),
        format!("{by_address}?sslmode=verify-ca&{right}"),
        format!("{by_name}?sslmode=verify-full&{right}"),
    ] {
        insert(&database, "queue", "q", 1, 1).await;
        with_relay(node.outbox(url), until_left(&database, 0)).await;
    }

    for (url, expected) in [
        (format!("{by_address}?sslmode=verify-full&{right}"), "not valid for name"),
        (format!("{by_name}?sslmode=verify-full&{wrong}"), "certificate"),
        (format!("{by_name}?sslmode=require&{wrong}"), "certificate"),
        (format!("{by_name}?sslmode=verify-full"), "certificate"),
        (format!("{by_name}?sslmode=verify-full&{right}.missing"), "cannot read `sslrootcert`"),
    ] {
        assert_fault(&node, node.outbox(url), expected).await;
    }
}

#[tokio::test]
async fn a_relay_that_cannot_work_names_the_cause_and_touches_no_row() {
    let Some((mut server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let url = server.url();
    insert(&database, "queue", "q", 1, 1).await;

    assert_fault(&node, node.outbox(url.replace('@', "0@")), "password authentication failed")
        .await;
    assert_fault(&node, node.outbox(&url).table("other"), "\"other\" does not exist").await;
    for (damage, repair, expected) in [
        ("ALTER TABLE % RENAME run_at TO at", "ALTER TABLE % RENAME at TO run_at", "run_at"),
        ("REVOKE DELETE ON % FROM shop", "GRANT DELETE ON % TO shop", "permission denied"),
        (
            "ALTER TABLE % ENABLE ROW LEVEL SECURITY",
            "ALTER TABLE % DISABLE ROW LEVEL SECURITY",
            "BYPASSRLS",
        ),
    ] {
        database.batch_execute(&damage.replace('%', Outbox::TABLE)).await.unwrap();
        assert_fault(&node, node.outbox(&url), expected).await;
        database.batch_execute(&repair.replace('%', Outbox::TABLE)).await.unwrap();
    }

    database.batch_execute("CHECKPOINT").await.unwrap();
    server.crash();
    assert_fault(&node, node.outbox(&url), "refused").await;

    server.write("data/standby.signal", "");
    let database = server.resume().await;
    assert_fault(&node, node.outbox(&url), "standby").await;
    assert_eq!(count(&database).await, 1);
    assert!(ids(&node, "q").await.is_empty());

    tokio::spawn(node.outbox(&url).run());
    WAIT.until("the relay has a fault", || metrics(&node).fault).await;
    database.batch_execute("SELECT pg_promote()").await.unwrap();
    until_left(&database, 0).await;
    WAIT.until("the fault is over", || metrics(&node).fault.is_none()).await;
}

#[tokio::test]
async fn three_relays_take_turns_through_pgbouncer() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let Some((_pooler, url)) = server.pooler() else {
        return;
    };
    let (_cluster, node) = start_node().await;
    for _ in 0..3 {
        tokio::spawn(node.outbox(&url).run());
    }

    for round in 0..5 {
        insert(&database, "queue", "q", 100 * round + 1, 100 * round + 100).await;
        until_left(&database, 0).await;
    }
    assert_eq!(ids(&node, "q").await, Vec::from_iter(1..=500));
    assert_eq!(metrics(&node).duplicates, 0);
}
