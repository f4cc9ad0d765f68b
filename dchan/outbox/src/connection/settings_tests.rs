use std::{fs, time::Duration};

use tokio_postgres::config::{ChannelBinding, SslMode};

use super::{Environment, Settings, password::Passwords, tls::Verification};

/// Makes an environment from `NAME=VALUE;NAME=VALUE`.
fn environment(variables: &str) -> Environment {
    let mut environment = Environment::default();
    for (name, value) in variables.split(';').filter_map(|pair| pair.split_once('=')) {
        environment.variables.insert(name.into(), value.into());
    }
    environment
}

#[track_caller]
fn parse(url: &str, variables: &str) -> Settings {
    Settings::parse(url, &environment(variables)).unwrap()
}

#[track_caller]
fn refusal(url: &str, variables: &str) -> String {
    Settings::parse(url, &environment(variables)).err().expect(url)
}

/// Returns `USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE OPTIONS`.
fn target(settings: &Settings) -> String {
    let mut servers = Vec::new();
    for server in &settings.servers {
        servers.push(format!("{}:{}", server.host, server.port));
    }
    let password = match &settings.passwords {
        Passwords::Given(password) => String::from_utf8_lossy(&password.bytes),
        _ => "".into(),
    };

    let config = &settings.config;
    let user = config.get_user().unwrap();
    let database = config.get_dbname().unwrap();
    let options = config.get_options().unwrap_or_default();
    format!("{user}:{password}@{}/{database} {options}", servers.join(","))
        .trim_end()
        .into()
}

#[test]
fn the_urls_of_libpq_and_sqlx_mean_the_same() {
    for (url, expected) in [
        ("postgresql+asyncpg://ann:a%40b@db/shop\r\n", "ann:a@b@db:5432/shop"),
        ("postgres://ann@unused:1/shop?host=/run/db&port=2", "ann:@/run/db:2/shop"),
        ("postgres://ann@%2Frun%2Fdb/shop?port=2", "ann:@/run/db:2/shop"),
        ("postgres://ann@a:1,[::1],[::2]:3", "ann:@a:1,::1:5432,::2:3/ann"),
        ("postgres:///shop?host=a,b&port=1&user=ann", "ann:@a:1,b:1/shop"),
        ("postgres://db/shop?user=ann@host", "ann@host:@db:5432/shop"),
        ("postgres://db:1?password=a@b&user=ann", "ann:a@b@db:1/ann"),
        ("postgres://ann:a?b=c@db/shop", "ann:a?b=c@db:5432/shop"),
        ("postgres://ann@host:a@b@db/shop", "ann@host:a@b@db:5432/shop"),
        ("postgres://ann@db/a?dbname=b&sslrootcert=&sslcert=&sslkey=", "ann:@db:5432/b"),
        ("postgres://ann@db?options=-c+a%3D1", "ann:@db:5432/ann -c a=1"),
        ("postgres://ann@db?options=-c%20a%3DUTC+1", "ann:@db:5432/ann -c a=UTC+1"),
        (
            "postgres://ann@db?options[a]=1%202&search_path=b",
            r"ann:@db:5432/ann -c a=1\ 2 -c search_path=b",
        ),
        ("postgres://ann@db?keepalives_count=5&pool_max_conns=9&supa=x", "ann:@db:5432/ann"),
        (r"host = db  user=ann password='a \'b://' dbname=c\ d", "ann:a 'b://@db:5432/c d"),
    ] {
        assert_eq!(target(&parse(url, "")), expected);
    }

    let config = parse("postgres://ann@db?tcp_user_timeout=1500", "PGCONNECT_TIMEOUT=2").config;
    assert_eq!(config.get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
    assert_eq!(config.get_connect_timeout(), Some(&Duration::from_secs(2)));
}

#[test]
fn variables_move_only_a_relay_whose_url_has_no_host() {
    let variables = "PGHOST=other\r;PGPORT=\"2\";PGUSER=bob;PGDATABASE=bills;PGOPTIONS=-c a=1;PGPASSWORD=word\r";

    for (url, expected) in [
        ("postgres://", "bob:word@other:2/bills -c a=1"),
        ("postgres://ann:own@/shop?port=3&options=", "ann:own@other:3/shop"),
        ("postgres://unused?host=db", "bob:word@db:2/bills -c a=1"),
        ("host=db", "bob:word@db:2/bills -c a=1"),
    ] {
        let settings = parse(url, variables);
        assert_eq!(target(&settings), expected);
        assert_eq!(settings.warning(), None);
    }

    let settings = parse("postgres://ann@db", variables);
    assert_eq!(target(&settings), "ann:word@db:5432/ann");
    assert!(settings.warning().unwrap().contains("PGDATABASE and PGOPTIONS and PGPORT,"));
    assert_eq!(parse("postgres://ann@db", "PGPORT=5432;PGDATABASE=ann").warning(), None);
}

#[test]
fn no_mode_is_weaker_than_that_of_libpq() {
    use SslMode::{Disable, Prefer, Require};

    for (query, variables, mode, verification) in [
        ("", "", Prefer, Verification::None),
        ("ssl=true", "PGSSLMODE=prefer", Require, Verification::None),
        ("sslmode=disable&ssl=true", "", Require, Verification::None),
        ("ssl=true&sslmode=disable", "", Disable, Verification::None),
        ("requiressl=1", "", Require, Verification::None),
        ("", "PGREQUIRESSL=1", Require, Verification::None),
        ("ssl-mode=REQUIRE&ssl-ca=ca.pem", "", Require, Verification::Chain),
        ("sslmode=no-verify", "", Require, Verification::None),
        ("ssl=require", "PGSSLMODE=verify-full", Require, Verification::None),
        ("sslmode=verify-full&ssl=true", "", Require, Verification::ChainAndName),
        ("sslaccept=strict&sslmode=require", "", Require, Verification::ChainAndName),
        ("", "PGSSLMODE= 'verify-full'\r", Require, Verification::ChainAndName),
        ("sslrootcert=system", "", Require, Verification::ChainAndName),
    ] {
        let tls = parse(&format!("postgres://ann@db/shop?{query}"), variables).tls;
        assert_eq!((tls.mode, tls.verification), (mode, verification), "{query} {variables}");
    }

    let bound = parse("postgres://ann@db?require_auth=scram-sha-256", "PGCHANNELBINDING=require");
    assert_eq!(bound.config.get_channel_binding(), ChannelBinding::Require);
}

#[test]
fn what_cannot_be_followed_is_refused_by_its_name() {
    for variable in [
        "PGCHANNELBINDING=always",
        "PGGSSENCMODE=require",
        "PGMINPROTOCOLVERSION=3.2",
        "PGPORT=1,2",
        "PGREQUIREAUTH=scram-sha-256",
        "PGSERVICE=missing",
        "PGSSLCERT=alone.pem",
        "PGSSLCERTMODE=require",
        "PGSSLMAXPROTOCOLVERSION=TLSv1.1",
        "PGSSLMODE=verify-ca",
        "PGSSLMODE=yes",
        "PGSSLNEGOTIATION=direct",
        #[cfg(unix)]
        "PGREQUIREPEER=postgres",
    ] {
        let error = refusal("postgres://ann@/shop?host=/run/db", variable);
        assert!(error.contains(variable.split('=').next().unwrap()), "{error}");
    }

    for (query, expected) in [
        ("sslmode=", "`sslmode`"),
        ("target_session_attrs=standby", "the primary"),
        ("sslidentity=client.p12", "`sslkey`"),
        ("schema=tenant", "SCHEMA.TABLE"),
        ("TimeZone=UTC", "\"TimeZone\" is unknown to the relay: remove it"),
    ] {
        let error = refusal(&format!("postgres://ann@db?{query}"), "");
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_service_comes_between_the_url_and_the_variables() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("services");
    let text =
        "[other]\nport=1\n[shop]\r\n# Ours\nhost=db\nport=2\nsslmode=require\n[last]\nuser=eve\n";
    fs::write(&file, text).unwrap();
    let variables = format!("PGSERVICEFILE={};PGPORT=3;PGUSER=ann", file.display());

    assert_eq!(target(&parse("service=shop host=own", &variables)), "ann:@own:2/ann");

    let settings = parse("postgres://bob@own", &format!("{variables};PGSERVICE=shop"));
    assert_eq!(target(&settings), "bob:@own:5432/bob");
    assert_eq!(settings.tls.mode, SslMode::Require);
    assert!(settings.warning().unwrap().contains("`port` of the service in PGSERVICE"));
}

#[test]
fn no_error_has_the_password() {
    for url in [
        "",
        "mysql://ann:secret@db",
        "ann:secret@db/shop?sslmode=require",
        "host=db password=a secret=b",
        "host=db password='secret",
        "postgres://ann:1/secret@db",
        "postgres://ann:1/a?secret=b@db",
        "postgres://ann:secret/shop",
        "postgres://ann@db?secret",
        "postgres://ann@db/shop&password=secret",
        "postgres://ann@db?password=a&secret=",
        "postgres://ann@db?sslmode=secret",
        "postgres://ann:secret@db?sslmode=verify-ca",
    ] {
        let error = refusal(url, "");
        assert!(!error.contains("secret"), "{error}");
    }
}
