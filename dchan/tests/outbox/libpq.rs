//! The relay takes the servers that libpq takes.

use super::{
    assert_fault, insert,
    servers::Postgres,
    shared::certificates::{authority, serve_from},
    start_node, until_left, with_relay,
};

const VERSION_1: &str = include_str!("version-1.pem");

#[tokio::test]
async fn a_certificate_that_cannot_be_verified_gets_advice_that_helps() {
    let Some((mut server, _)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    let url = server.url().replace("127.0.0.1", "localhost");
    let roots = format!("hostaddr=127.0.0.1&sslrootcert={}", server.path("ca.pem").display());
    let verify_full = format!("{url}?{roots}&sslmode=verify-full");
    let verify_ca = format!("{url}?{roots}&sslmode=verify-ca");

    let expired = authority("expired", 2020);
    server.write("ca.pem", &expired.pem());
    serve_from(&mut server, &expired).await;
    assert_fault(&node, node.outbox(&verify_ca), "have expired").await;

    let own = authority("own", 3000);
    server.write("ca.pem", &own.pem());
    let database = serve_from(&mut server, &own).await;
    assert_fault(&node, node.outbox(&verify_full), "write `sslmode=verify-ca`").await;
    insert(&database, "queue", "q", 1, 1).await;
    with_relay(node.outbox(&verify_ca), until_left(&database, 0)).await;

    server.write("data/server.crt", VERSION_1);
    server.write("data/server.key", VERSION_1);
    server.write("data/postgresql.auto.conf", "ssl_max_protocol_version = 'TLSv1.2'");
    let database = server.restart().await;
    assert_fault(&node, node.outbox(&verify_ca), "name that certificate itself").await;

    server.write("ca.pem", VERSION_1);
    for url in [verify_ca, format!("{}?sslmode=require", server.url())] {
        insert(&database, "queue", "q", 2, 2).await;
        with_relay(node.outbox(url), until_left(&database, 0)).await;
    }
}

#[tokio::test]
async fn plain_text_is_used_only_where_libpq_uses_it() {
    let Some((mut server, _)) = Postgres::start().await else {
        return;
    };
    let (_cluster, node) = start_node().await;
    server.write("data/pg_hba.conf", "hostnossl all all all trust\nlocal all all trust\n");
    let database = server.restart().await;

    let required = format!("{}?sslmode=require", server.url());
    assert_fault(&node, node.outbox(&required), "pg_hba.conf").await;

    // Nothing listens at the URL's own host.
    let socket = format!(
        "postgres://shop@%2Fnowhere:1/postgres?host={}&port={}&sslmode=verify-full&sslrootcert=missing",
        server.path("").display(),
        server.port
    );
    for url in [server.url(), socket] {
        insert(&database, "queue", "q", 1, 1).await;
        with_relay(node.outbox(url), until_left(&database, 0)).await;
    }
}
