//! The relay finds the primary among the servers of its URL.

use std::{net::TcpListener, time::Duration};

use tokio::time;

use super::{
    WAIT, assert_fault, insert, metrics,
    servers::{PASSWORD, Postgres},
    start_node, until_left, until_true,
};

fn url(ports: &[u16]) -> String {
    let servers: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://shop:{PASSWORD}@{}/postgres", servers.join(","))
}

#[tokio::test]
async fn a_server_that_hangs_and_a_standby_are_passed_over() {
    let Some((primary, database)) = Postgres::start().await else {
        return;
    };
    let (mut standby, _) = Postgres::start().await.unwrap();
    standby.write("data/standby.signal", "");
    standby.restart().await;
    let (_cluster, node) = start_node().await;

    // The kernel accepts connections for it, as for a frozen process.
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let hung = hung.local_addr().unwrap().port();

    let without_primary = url(&[hung, standby.port]) + "?connect_timeout=2";
    let expected = format!("`connect_timeout` of 2s; at 127.0.0.1:{}, ", standby.port);
    assert_fault(&node, node.outbox(without_primary), &expected).await;

    insert(&database, "queue", "q", 1, 1).await;
    tokio::spawn(node.outbox(url(&[hung, standby.port, primary.port])).run());
    until_left(&database, 0).await;
}

#[tokio::test]
async fn a_former_primary_whose_commits_hang_is_tried_last() {
    let Some((mut former, old_database)) = Postgres::start().await else {
        return;
    };
    let (promoted, database) = Postgres::start().await.unwrap();
    let (_cluster, node) = start_node().await;
    insert(&old_database, "queue", "q", 1, 1).await;
    insert(&database, "queue", "q", 1, 1).await;
    former.write("data/postgresql.auto.conf", "synchronous_standby_names = 'promoted'");
    let old_database = former.restart().await;

    tokio::spawn(node.outbox(url(&[former.port, promoted.port])).run());
    until_true(&old_database, "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')")
        .await;
    time::pause();
    time::advance(Duration::from_secs(36)).await;
    time::resume();

    until_left(&database, 0).await;
    WAIT.until("the fault is over", || metrics(&node).fault.is_none()).await;
}
