//! What a job was made from survives a crash of the database.

use super::{WAIT, count, ids, metrics, servers::Postgres, start_node, until_left};

/// Lets the rehearsal of a deletion pass, and holds up the real one. A sequence is not rolled back.
const HOLD_UP_DELETION: &str = "
    CREATE SEQUENCE deletions;
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
        IF nextval('deletions') > 1 THEN PERFORM pg_advisory_xact_lock(1); END IF;
        RETURN OLD;
    END$$;
    CREATE TRIGGER wait BEFORE DELETE ON dchan_outbox FOR EACH ROW EXECUTE FUNCTION wait();
    SELECT pg_advisory_lock(1)";

#[tokio::test]
async fn a_row_is_on_disk_before_its_push() {
    crash_after_the_push("DEFAULT").await;
}

#[tokio::test]
async fn an_assigned_id_is_on_disk_before_its_push() {
    crash_after_the_push("'00000000-0000-0000-0000-000000000000'").await;
}

async fn crash_after_the_push(id: &str) {
    let Some((mut server, database)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;

    // Nothing but the relay flushes the log in time.
    for statement in [
        "ALTER SYSTEM SET wal_writer_delay = '10s'",
        "SELECT pg_reload_conf()",
        "ALTER ROLE shop SET synchronous_commit = off",
        HOLD_UP_DELETION,
        "SET synchronous_commit = off",
        &format!("INSERT INTO dchan_outbox (queue, job, id) VALUES ('q', '1', {id})"),
    ] {
        database.batch_execute(statement).await.unwrap();
    }

    let relay = tokio::spawn(node.outbox(server.url()).run());
    WAIT.until_async("the row is pushed", async || ids(&node, "q").await.len() == 1)
        .await;
    relay.abort();
    server.crash();

    let database = server.resume().await;
    assert_eq!(count(&database).await, 1);

    tokio::spawn(node.outbox(server.url()).run());
    until_left(&database, 0).await;
    assert_eq!(ids(&node, "q").await.len(), 1);
    WAIT.until("the row is a duplicate", || metrics(&node).duplicates == 1).await;
}
