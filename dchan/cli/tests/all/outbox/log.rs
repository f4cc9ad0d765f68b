//! What a relay logs.

use std::fs;

use super::{
    commands::{Commands, until_logged},
    shared::{
        servers::Postgres,
        table::{WAIT, insert, until_left, until_true},
    },
};

#[tokio::test]
async fn the_log_never_ends_with_good_news_while_the_relay_is_stopped() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let mut commands = Commands::start();
    // With `prefer`, each attempt would log in twice.
    let relay = commands.relay(&format!("{}?sslmode=disable", server.url()), &[]);

    // That is more often than the log takes lines of one kind.
    for round in 1..=7 {
        insert(&database, "queue", "q", round, round).await;
        until_left(&database, 0).await;
        until_true(
            &database,
            "EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'shop' AND state = 'idle')",
        )
        .await;
        if round == 7 {
            database.batch_execute("ALTER ROLE shop NOLOGIN").await.unwrap();
        }
        server.disconnect("shop").await;
    }

    // By its second login, the relay has had its chance to log the first.
    let refusal = "is not permitted to log in";
    let server_log = || fs::read_to_string(server.path("postgres.log")).unwrap();
    WAIT.until("two logins have failed", || server_log().matches(refusal).count() >= 2)
        .await;

    let log = relay.stderr();
    assert!(log.contains("terminating connection due to administrator command"), "{log}");
    assert!(log.rfind("the relay goes on") < log.rfind(refusal), "{log}");
}

#[tokio::test]
async fn the_log_tells_of_rounded_numbers_and_of_rows_that_add_no_job() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let rows = "INSERT INTO dchan_outbox (queue, job, id, unique_key) VALUES
         ('q', '[1234567890.12345678]', repeat('1', 32)::uuid, 'key'),
         ('q', '2', repeat('1', 32)::uuid, NULL),
         ('q', '3', DEFAULT, 'key')";
    database.batch_execute(rows).await.unwrap();

    let mut commands = Commands::start();
    let relay = commands.relay(&server.url(), &[]);

    for expected in ["were rounded", "their `id` was taken", "their `unique_key` or `id` was taken"]
    {
        until_logged(&relay, expected).await;
    }
}
