//! `dchan outbox`.

mod commands;
mod libpq;
mod log;
#[path = "../../../tests/outbox/shared/mod.rs"]
#[allow(dead_code, reason = "the tests of the library use the rest")]
mod shared;

use std::{net::TcpListener, process::Stdio};

use dchan::Outbox;

use self::{
    commands::Commands,
    shared::{
        servers::{PASSWORD, Postgres},
        table::{IS_PUSHING, add_column, insert, until_left, until_true},
    },
};
use crate::{
    process::until,
    replicated::{json, ok, one, run},
};

#[tokio::test]
async fn a_relay_that_is_killed_between_its_push_and_its_deletion_adds_no_job_twice() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let (cluster, _node) = one();
    let args = ["outbox", "--url", &server.url()];

    // The relay rehearses the deletion of the five rows before it pushes them. A sequence outlasts that rollback.
    let hold_up_deletions = "
        CREATE SEQUENCE deletions;
        GRANT USAGE ON SEQUENCE deletions TO PUBLIC;
        CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('deletions') > 5 THEN PERFORM pg_advisory_xact_lock(1); END IF;
            RETURN OLD;
        END $$;
        CREATE TRIGGER wait BEFORE DELETE ON dchan_outbox FOR EACH ROW EXECUTE FUNCTION wait();
        SELECT pg_advisory_lock(1)";
    database.batch_execute(hold_up_deletions).await.unwrap();
    insert(&database, "queue", "q", 1, 5).await;

    let mut first = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    until("the rows are pushed", || json(&cluster, "jobs --json")[0]["waiting"] == 5);
    first.kill();
    ok(&cluster, "jobs q --discard waiting", "");
    database.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();

    let mut second = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    until_left(&database, 0).await;
    assert_eq!(json(&cluster, "jobs --json")[0]["waiting"], 0);
    assert_eq!(json(&cluster, "top --json")["outboxes"][0]["duplicates"], 5);

    second.signal("-TERM");
    second.ends_with(0);
}

#[tokio::test]
async fn a_frozen_relay_loses_its_locks_within_seconds() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let mut commands = Commands::start();
    let relay = commands.relay(&server.url(), &[]);
    insert(&database, "queue", "q", 1, 1).await;
    until_left(&database, 0).await;

    commands.founder.signal("-STOP");
    insert(&database, "queue", "q", 2, 2).await;
    until_true(&database, IS_PUSHING).await;
    relay.signal("-STOP");
    commands.founder.signal("-CONT");
    add_column(&database, "15s").await;

    relay.signal("-CONT");
    until_left(&database, 0).await;
}

#[test]
fn a_relay_is_ready_and_stops_although_its_database_never_answers() {
    let (cluster, _node) = one();
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://shop:secret@{}/shop", database.local_addr().unwrap());

    let mut command = cluster.program();
    command.args(["outbox", "--peers", &cluster.founder, "--poll", "1s"]);
    command.env("DCHAN_OUTBOX_URL", url);
    let mut relay = cluster.spawn_with(&mut command, Stdio::null(), Stdio::null()).ready();
    relay.signal("-TERM");
    relay.ends_with(0);
}

#[test]
fn the_schema_and_wrong_options_need_no_cluster() {
    let cluster = crate::process::Cluster::of::<1>();
    assert_eq!(ok(&cluster, "outbox --schema --table a.b", "").out, Outbox::schema("a.b").unwrap());

    for (args, expected) in [
        ("outbox".into(), "DCHAN_OUTBOX_URL"),
        ("outbox --schema --table a.".into(), "SCHEMA.TABLE"),
        (format!("outbox --url mysql://shop:{PASSWORD}@127.0.0.1"), "postgres://"),
        (format!("outbox postgres://shop:{PASSWORD}@127.0.0.1"), "unexpected argument"),
    ] {
        let ended = run(&cluster, &args, "");
        assert!(ended.code == 2 && ended.err.contains(expected), "{ended:?}");
        assert!(!ended.err.contains(PASSWORD), "{ended:?}");
    }
}
