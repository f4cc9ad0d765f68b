//! The relay reads the variables and files of libpq.

use std::{fs, os::unix::fs::PermissionsExt};

use dchan::reexports::rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, date_time_ymd,
};

use super::{
    commands::{Commands, until_logged},
    shared::{
        certificates::{Authority, SERIAL, authority, serve_from},
        servers::{PASSWORD, Postgres},
        table::{count, insert, until_left},
    },
};

fn revocation_list(authority: &Authority, serial: u64) -> String {
    let revoked = RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(3000, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(authority).unwrap().pem().unwrap()
}

#[tokio::test]
async fn the_variables_and_files_that_forbid_a_connection_are_followed() {
    let Some((mut server, _)) = Postgres::start().await else {
        return;
    };
    let mut commands = Commands::start();
    let own = authority("own", 3000);
    server.write("data/postgresql.auto.conf", "ssl_max_protocol_version = 'TLSv1.2'");
    let database = serve_from(&mut server, &own).await;
    insert(&database, "queue", "q", 1, 1).await;

    let url = format!("{}?sslmode=require", server.url());
    let trusted = format!("{}?sslmode=require", server.admin_url());
    let relay = commands.relay(&trusted, &[("PGCHANNELBINDING", "require")]);
    until_logged(&relay, "PGCHANNELBINDING insists").await;
    let relay = commands.relay(&url, &[("PGSSLMINPROTOCOLVERSION", "TLSv1.3")]);
    until_logged(&relay, "ssl_min_protocol_version").await;

    let files = commands.in_home(".postgresql");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("root.crt"), authority("other", 3000).pem()).unwrap();
    until_logged(&commands.relay(&url, &[]), "name the server's authority").await;

    fs::write(files.join("root.crt"), own.pem()).unwrap();
    fs::write(files.join("0a1b2c3d.r0"), revocation_list(&own, SERIAL)).unwrap();
    let relay = commands.relay(&url, &[("PGSSLCRLDIR", files.to_str().unwrap())]);
    until_logged(&relay, "Revoked").await;

    fs::write(files.join("root.crl"), revocation_list(&own, SERIAL)).unwrap();
    let relay = commands.relay(&url, &[]);
    until_logged(&relay, "Revoked").await;
    assert_eq!(count(&database).await, 1);

    fs::write(files.join("root.crl"), revocation_list(&own, SERIAL + 1)).unwrap();
    until_logged(&relay, "the relay goes on").await;
    until_left(&database, 0).await;
}

#[tokio::test]
async fn the_password_file_is_read_at_each_connection() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let mut commands = Commands::start();
    insert(&database, "queue", "q", 1, 1).await;

    let file = commands.in_home(".pgpass");
    fs::write(&file, format!("# Ours\n127.0.0.1:{}:postgres:shop:{PASSWORD}\n", server.port))
        .unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let port = server.port.to_string();
    let variables = [
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", &port),
        ("PGUSER", "shop"),
        ("PGDATABASE", "postgres"),
    ];
    let relay = commands.relay("postgres://", &variables);
    until_logged(&relay, "chmod 600").await;

    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    until_left(&database, 0).await;

    database.batch_execute("ALTER ROLE shop PASSWORD 'new:one'").await.unwrap();
    server.disconnect("shop").await;
    insert(&database, "queue", "q", 2, 2).await;
    until_logged(&relay, "the password is from line 2 of").await;

    fs::write(&file, r"*:*:*:shop:new\:one").unwrap();
    until_left(&database, 0).await;
    assert!(!relay.stderr().contains(PASSWORD));
}

#[tokio::test]
async fn a_variable_that_would_move_the_relay_is_named_and_not_followed() {
    let Some((server, database)) = Postgres::start().await else {
        return;
    };
    let mut commands = Commands::start();
    insert(&database, "queue", "q", 1, 1).await;

    let relay = commands.relay(&server.url(), &[("PGOPTIONS", "-c search_path=other")]);
    until_logged(&relay, "the relay ignores PGOPTIONS").await;
    until_left(&database, 0).await;

    let without_database = server.url().trim_end_matches("/postgres").to_owned();
    let relay = commands.relay(&without_database, &[("PGDATABASE", "postgres")]);
    until_logged(&relay, "does not exist; unlike psql, the relay ignores PGDATABASE").await;
}
